//! Lets watches share one in-memory copy of each long key or value that they read. The copy is freed when no
//! watch holds it any more.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;

use crate::mutex::lock;
use crate::mvcc::encoding::ChangeId;
use crate::mvcc::error::StateError;
use crate::mvcc::tables::Slice;
use crate::mvcc::value::StoredValue;

/// Watches share one copy of a key or value of at least this length. Shorter ones are not worth sharing,
/// because they are small compared with the events that a watch holds anyway.
pub(super) const SHARED_MIN_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    KeyOf(ChangeId),
    ValueOf(ChangeId),
}

#[derive(Default)]
pub(super) struct SharedBytes(Mutex<BTreeMap<Name, Weak<Vec<u8>>>>);

struct Owner(Arc<Vec<u8>>);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl SharedBytes {
    /// Returns `key`, which lies within `row`, as `Bytes`. `row` is the stored row of the change `at`. All
    /// watches get the same copy of a long key.
    pub(super) fn key(&self, at: ChangeId, row: &Slice, key: &[u8]) -> Bytes {
        if key.len() < SHARED_MIN_BYTES { row.part(key) } else { self.share(Name::KeyOf(at), key.into()) }
    }

    /// Returns `value`, which lies within `row`, uncompressed. `row` is the stored row of the change `at`.
    /// All watches get the same copy of a long value.
    pub(super) fn value(
        &self,
        at: ChangeId,
        row: &Slice,
        value: StoredValue<'_>,
    ) -> Result<Bytes, StateError> {
        match value.plain() {
            _ if value.len() < SHARED_MIN_BYTES => value.to_bytes(row),
            Some(plain) => Ok(self.share(Name::ValueOf(at), plain.into())),
            None => Ok(self.share(Name::ValueOf(at), value.to_vec()?.into())),
        }
    }

    fn share(&self, name: Name, part: Cow<'_, [u8]>) -> Bytes {
        // Hold the lock while copying, so that two readers cannot each make a copy. The memory budget is
        // charged for only one.
        let mut copies = lock(&self.0);
        let known = copies.get(&name).and_then(Weak::upgrade);
        // Compare the bytes before sharing the known copy: after a restore, the same change ID can refer to a
        // different row.
        let copy = known.filter(|known| known[..] == part[..]).unwrap_or_else(|| {
            let copy = Arc::new(part.into_owned());
            copies.retain(|_, copy| copy.strong_count() > 0);
            copies.insert(name, Arc::downgrade(&copy));
            copy
        });
        Bytes::from_owner(Owner(copy))
    }
}
