//! Keeps one copy of each long key or value that watches have read from the disk or expanded, while any of them holds it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;

use crate::mvcc::encoding::Change;
use crate::mvcc::error::StateError;
use crate::mvcc::tables::Slice;
use crate::mvcc::value::StoredValue;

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
        self.share(at, part.into())
    }

    /// The original bytes of the value in the row of a change.
    pub(super) fn value(&self, at: Change, row: &Slice, value: StoredValue<'_>) -> Result<Bytes, StateError> {
        match value.plain() {
            Some(plain) => Ok(self.part(at, row, plain)),
            None if value.len() < SHARED_MIN_BYTES => value.to_bytes(row),
            None => Ok(self.share(at, value.to_vec()?.into())),
        }
    }

    fn share(&self, at: Change, part: Cow<'_, [u8]>) -> Bytes {
        let name = (at, part.len());
        let known = self.copies().get(&name).and_then(Weak::upgrade);
        // The bytes are compared because a restore can put another row under the same change.
        let copy = known.filter(|known| known[..] == part[..]).unwrap_or_else(|| {
            let copy = Arc::new(part.into_owned());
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
