//! Copies the source etcd's changes to the destination cluster with ordinary transactions, which do not keep
//! the source's revision numbers. This is the fallback if the destination uses the Hiqlite backend or has a
//! member with an older build, or if the user lacks the permission to restore. The writer remembers every key
//! that it has written, to detect writes by other clients.

use std::collections::{BTreeSet, HashMap};

use aspen_client::KvClient;
use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{
    Compare, DeleteRangeRequest, Event, EventType, KeyRange, KeyValue, PutRequest, RequestOp, TxnRequest,
};
use bytes::Bytes;

use super::watch::kv;
use crate::error::CliError;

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
    /// client has changed one of the keys. After an error, it is safe to call this again with the same
    /// events.
    pub(super) async fn write(&mut self, client: &KvClient, mut events: &[Event]) -> Result<(), CliError> {
        while !events.is_empty() {
            let first = events.split_off(..count_for_one_write(events)).expect("it counts these events");
            let success = first.iter().map(operation).collect();
            let compare = first.iter().map(|event| self.unchanged_by_others(&kv(event).key)).collect();
            let reply = client.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
            if !reply.succeeded() {
                return Err(CliError::ChangedInBoth);
            }
            for event in first {
                let is_permanent = event.r#type() == EventType::Put && kv(event).lease == 0;
                // Copy the key's bytes, because a clone of `Bytes` would keep the buffer of the source's
                // whole response in memory.
                let key = Bytes::copy_from_slice(&kv(event).key);
                self.0.insert(key, Written { revision: reply.revision, is_permanent });
            }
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
        Compare::new(key.clone(), result, TargetUnion::ModRevision(operand))
    }
}

/// Returns how many events from the start of `events` fit into one transaction, and at least 1. A transaction
/// is limited in operations and bytes, and may change each key only once.
fn count_for_one_write(events: &[Event]) -> usize {
    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    let fitting = events.iter().map(kv).take(WRITE_MAX_OPS).take_while(|kv| {
        // The key counts twice, because the transaction has it in a comparison as well as in the operation.
        bytes += 2 * kv.key.len() + kv.value.len();
        bytes <= WRITE_MAX_BYTES && keys.insert(kv.key.clone())
    });
    fitting.count().max(1)
}

fn operation(event: &Event) -> RequestOp {
    let KeyValue { key, value, lease, .. } = kv(event).clone();
    match event.r#type() {
        EventType::Put => PutRequest { lease, ..PutRequest::new(key, value) }.into(),
        EventType::Delete => DeleteRangeRequest::from(KeyRange::key(key)).into(),
    }
}
