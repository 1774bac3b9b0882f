//! Copies the source etcd's changes to the destination cluster with ordinary transactions, which do not keep
//! the source's revision numbers. This is the fallback if the destination uses the Hiqlite backend or has a
//! member with an older build, or if the user lacks the permission to restore. The writer remembers every key
//! that it has written, to detect writes by other clients.

use std::collections::{BTreeSet, HashMap};

use aspen_client::KvClient;
use aspen_client::txn::{self, Txn};
use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, Event, EventType, KeyValue, RequestOp};
use bytes::Bytes;

use super::changed_in_both;
use super::watch::kv;
use crate::Error;

/// The limits of one transaction: the number of its operations, and the total bytes of its keys and values. A
/// single change that exceeds the byte limit gets a transaction of its own.
const WRITE_MAX_OPS: usize = 100;
const WRITE_MAX_BYTES: usize = 512 * 1024;

/// Writes imported changes with ordinary transactions. It remembers its last write to each key, so that it
/// can detect a change by another client instead of overwriting it.
#[derive(Default)]
pub(super) struct Writer(HashMap<Bytes, Written>);

#[derive(Clone, Copy, Default)]
struct Written {
    /// The revision of the write in the destination cluster.
    revision: i64,
    /// Whether the last write was a put without a lease. Such a key cannot expire, so it must still exist.
    is_permanent: bool,
}

impl Writer {
    /// Applies `events` to the destination cluster, in as many transactions as needed. Fails if another
    /// client has changed one of the keys. `events` loses those that were written, so that another
    /// call after an error sets no key back to an earlier value.
    pub(super) async fn write(&mut self, client: &KvClient, events: &mut &[Event]) -> Result<(), Error> {
        while !events.is_empty() {
            let (first, rest) = events.split_at(count_for_one_write(events));
            let guards = first.iter().map(|event| self.unchanged_by_others(&kv(event).key));
            let reply = client.txn(Txn::new().when(guards).then(first.iter().map(operation))).await?;
            if !reply.succeeded() {
                return Err(changed_in_both());
            }
            for event in first {
                let is_permanent = event.r#type() == EventType::Put && kv(event).lease == 0;
                // Copy the key's bytes, because a clone of `Bytes` would keep the buffer of the source's
                // whole response in memory.
                let key = Bytes::copy_from_slice(&kv(event).key);
                self.0.insert(key, Written { revision: reply.revision, is_permanent });
            }
            *events = rest;
        }
        Ok(())
    }

    /// Builds a transaction comparison that succeeds if no other client has written `key` since this import
    /// last did. The comparison also succeeds if the key does not exist, unless the import last put it
    /// without a lease.
    fn unchanged_by_others(&self, key: &Bytes) -> Compare {
        let Written { revision, is_permanent } = self.0.get(key).copied().unwrap_or_default();
        let (result, operand) =
            if is_permanent { (CompareResult::Equal, revision) } else { (CompareResult::Less, revision + 1) };
        Compare::owned(key.clone(), result, TargetUnion::ModRevision(operand))
    }
}

/// Returns how many events from the start of `events` fit into one transaction, and at least 1. A transaction
/// is limited in operations and bytes, and may change each key only once. It ends inside a revision only if
/// that revision fits into no transaction.
fn count_for_one_write(events: &[Event]) -> usize {
    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    let fitting = events.iter().map(kv).take(WRITE_MAX_OPS).take_while(|kv| {
        // The key counts twice, because the transaction has it in a comparison as well as in the operation.
        bytes += 2 * kv.key.len() + kv.value.len();
        bytes <= WRITE_MAX_BYTES && keys.insert(kv.key.clone())
    });
    let count = fitting.count().max(1);
    let Some(next) = events.get(count) else { return count };
    let last_whole =
        events[..count].iter().rposition(|event| kv(event).mod_revision != kv(next).mod_revision);
    last_whole.map_or(count, |index| index + 1)
}

fn operation(event: &Event) -> RequestOp {
    let KeyValue { key, value, lease, .. } = kv(event);
    match event.r#type() {
        EventType::Put => txn::put_with_lease(key, value, lease.cast_unsigned()),
        EventType::Delete => txn::delete(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts among events that are given as pairs of a revision and a key.
    fn count(of: impl IntoIterator<Item = (i64, u8)>) -> usize {
        let kv =
            |(mod_revision, key)| KeyValue { mod_revision, key: vec![key].into(), ..KeyValue::default() };
        let event = |pair| Event { kv: Some(kv(pair)), ..Event::default() };
        count_for_one_write(&of.into_iter().map(event).collect::<Vec<_>>())
    }

    #[test]
    fn a_transaction_ends_inside_a_revision_only_if_that_fits_into_none() {
        assert_eq!(count([(1, 1), (2, 2), (2, 3)]), 3);
        assert_eq!(count([(1, 1), (2, 2), (3, 1)]), 2);
        assert_eq!(count([(1, 1), (2, 2), (2, 1)]), 1);
        assert_eq!(count((0..120).map(|key| (i64::from(key / 60), key))), 60);
        assert_eq!(count((0..120).map(|key| (1, key))), WRITE_MAX_OPS);
    }
}
