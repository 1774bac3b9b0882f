//! Detects a transaction that puts the same key twice, or that both puts and deletes a key. etcd refuses such
//! transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::request_op::Request as OneOf;
use super::{KeyRange, KvError, RequestOp};

/// Which deletes conflict with a put of a key in their range.
#[derive(Clone, Copy)]
pub(super) enum Conflicting {
    AllDeletes,
    /// etcd's check overlooks a range without an end.
    BoundedDeletes,
}

/// The keys that a list of operations may put or delete.
#[derive(Default)]
pub(super) struct Written<'r> {
    puts: BTreeSet<&'r [u8]>,
    /// The deleted ranges, as a map from each range's first key to its end. The ranges do not overlap. An end
    /// of `None` means no upper limit.
    deletes: BTreeMap<Bytes, Option<Bytes>>,
}

impl<'r> Written<'r> {
    pub(super) fn by(ops: &'r [RequestOp], conflicting: Conflicting) -> Result<Self, KvError> {
        let mut all = Self::default();
        for op in ops {
            if let Some(OneOf::RequestDeleteRange(delete)) = &op.request {
                let range = delete.range();
                let is_bounded = !matches!(range.bounds().1, Bound::Unbounded);
                if is_bounded || matches!(conflicting, Conflicting::AllDeletes) {
                    all.delete_range(range);
                }
            }
        }
        for op in ops {
            let Some(OneOf::RequestTxn(txn)) = &op.request else { continue };
            let success = Self::by(&txn.success, conflicting)?;
            let failure = Self::by(&txn.failure, conflicting)?;
            // Take the union of the two branches' puts. Only one branch runs, so a key that both branches put
            // is not a duplicate.
            for key in success.puts.union(&failure.puts) {
                all.put(key)?;
            }
            for (start, end) in success.deletes.into_iter().chain(failure.deletes) {
                all.delete(start, end);
            }
        }
        for op in ops {
            if let Some(OneOf::RequestPut(put)) = &op.request {
                all.put(&put.key)?;
            }
        }
        Ok(all)
    }

    fn put(&mut self, key: &'r [u8]) -> Result<(), KvError> {
        if !self.puts.insert(key) || self.deleted_from(key).is_some() {
            return Err(KvError::DuplicateKey { key: String::from_utf8_lossy(key).into_owned() });
        }
        Ok(())
    }

    /// If `key` is in a deleted range, returns the first key of that range.
    fn deleted_from(&self, key: &[u8]) -> Option<&Bytes> {
        let (start, end) =
            self.deletes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        end.as_ref().is_none_or(|end| key < end).then_some(start)
    }

    fn delete_range(&mut self, range: KeyRange) {
        if !range.is_empty() {
            let end = range.end();
            self.delete(range.key, end);
        }
    }

    /// Records a deleted range, and merges it with any recorded ranges that it overlaps.
    fn delete(&mut self, start: Bytes, mut end: Option<Bytes>) {
        let start = self.deleted_from(&start).cloned().unwrap_or(start);
        while let Some((next, _)) = self.deletes.range(start.clone()..).next()
            && end.as_ref().is_none_or(|end| next < end)
        {
            let merged = self.deletes.remove(&next.clone()).flatten();
            end = end.zip(merged).map(|(end, merged)| end.max(merged));
        }
        self.deletes.insert(start, end);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn merged_ranges_hold_the_keys_of_the_ranges(
            ranges in prop::collection::vec(("[a-d]{1,2}", "[a-d]{0,2}|\0"), 0..6), key in "[a-d]{1,2}",
        ) {
            let ranges: Vec<_> =
                ranges.into_iter().map(|(key, end)| KeyRange { key: key.into(), range_end: end.into() }).collect();
            let mut written = Written::default();
            ranges.iter().for_each(|range| written.delete_range(range.clone()));
            let is_deleted = ranges.iter().any(|range| range.contains(key.as_bytes()));
            prop_assert_eq!(written.put(key.as_bytes()).is_err(), is_deleted);
        }
    }
}
