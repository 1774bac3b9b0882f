//! Keeps one copy of each long key or value that watches have read from the disk, for as long as any of them holds it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;

use crate::mvcc::encoding::Change;
use crate::mvcc::tables::Slice;

/// Length from which bytes are shared. Shorter ones add little to the piece that a watch holds anyway.
const SHARED_MIN_BYTES: usize = 64 * 1024;

/// The copies by their change and their length, which distinguishes a key from its value.
type Copies = BTreeMap<(Change, usize), Weak<Vec<u8>>>;

#[derive(Default)]
pub(super) struct SharedBytes(Mutex<Copies>);

struct Owner(Arc<Vec<u8>>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl SharedBytes {
    /// A part of the row of a change.
    pub(super) fn part(&self, at: Change, row: &Slice, part: &[u8]) -> Bytes {
        if part.len() < SHARED_MIN_BYTES || matches!(row, Slice::Memory(_)) {
            return row.part(part);
        }
        let name = (at, part.len());
        let known = self.copies().get(&name).and_then(Weak::upgrade);
        // The bytes are compared because a restore can put another row under the same change.
        let copy = known.filter(|known| **known == part).unwrap_or_else(|| {
            let copy = Arc::new(part.to_vec());
            let mut copies = self.copies();
            copies.retain(|_, copy| copy.strong_count() > 0);
            copies.insert(name, Arc::downgrade(&copy));
            copy
        });
        Bytes::from_owner(Owner(copy))
    }

    fn copies(&self) -> MutexGuard<'_, Copies> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}
