//! The wait queues behind locks and elections. Each client writes a key under the lock's or election's name.
//! The client with the oldest key holds the lock, or is the leader.
//!
//! etcd's client libraries implement the same queues themselves, so the keys here have the same format: the
//! name, a slash, and the lease ID in hexadecimal.

use std::time::Duration;

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{
    Compare, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest, Request, Revision, SortOrder,
    SortTarget, TxnRequest,
};
use aspen_raft::backend::KeyValueStore;
use aspen_service::replica::standing::Standing;
use aspen_store::mvcc::logged::LoggedRequest;
use aspen_store::state::watch::{Notification, Watched};
use bytes::Bytes;
use tonic::Status;

use super::method::run;
use super::{Caller, Node};
use crate::admission::open::{CALL_BYTES, Charge, Priority};
use crate::error::ApiError;

/// Pause between two attempts to delete the key of a client that has stopped waiting.
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A client's key in the queue of a lock or an election.
#[derive(Clone, Debug)]
pub(super) struct QueueEntry {
    pub(super) key: Bytes,
    /// The revision that created the key, which distinguishes it from a later key of the same name.
    pub(super) created: i64,
}

/// A guard that deletes a waiting client's queue key when it is dropped, if `is_due` is set. If a request
/// ended early and left its key behind, that key would block all later waiters.
struct KeyCleanup {
    node: Node,
    leave: TxnRequest,
    /// The waiting client, who is the author of the deletion.
    author: Bytes,
    /// Whether dropping this guard deletes the key.
    is_due: bool,
    /// The memory charge for the waiting client. If this guard deletes the key, the charge is held until the
    /// deletion is done, which can be after the call has ended.
    charge: Option<Charge>,
}

impl Drop for KeyCleanup {
    fn drop(&mut self) {
        if !self.is_due {
            return;
        }
        let node = self.node.clone();
        let leave =
            LoggedRequest::from(Request::new(std::mem::take(&mut self.leave))).by(self.author.clone());
        let charge = self.charge.take();
        tokio::spawn(async move {
            let _charge = charge;
            let Ok(service) = node.service() else { return };
            // Delete the key without a permission check, because the client may have lost its permissions
            // while it waited. Retrying is safe, because a second deletion changes nothing.
            while service.kv.write(leave.clone()).await.is_err() {
                tokio::select! {
                    () = node.api.stopping.cancelled() => return,
                    _ = service.replica.await_standing(|standing| standing == Standing::Removed) => return,
                    () = tokio::time::sleep(LEAVE_RETRY_INTERVAL) => {}
                }
            }
        });
    }
}

/// The range of the keys of all clients that hold or wait for the lock or election `name`.
pub(super) fn keys_of(name: &[u8]) -> KeyRange {
    KeyRange::owned_prefix([name, b"/"].concat().into())
}

pub(super) fn is_created_at(key: &Bytes, revision: i64) -> Compare {
    Compare::owned(key.clone(), CompareResult::Equal, TargetUnion::CreateRevision(revision))
}

/// Builds a transaction that deletes the key of `compare` if that comparison holds.
fn delete_if(compare: Compare) -> TxnRequest {
    let delete = DeleteRangeRequest::from(KeyRange::owned_key(compare.key.clone()));
    TxnRequest { compare: vec![compare], success: vec![delete.into()], failure: Vec::new() }
}

impl Node {
    /// Adds the client's key to the queue of the lock or election `name`, and waits until that key is the
    /// oldest. A client that is already queued with the same lease keeps its place. Permissions are checked
    /// again each time the queue is read, because users and roles may change during the wait.
    pub(super) async fn queue(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<QueueEntry, ApiError> {
        let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
        // Write the key in a separate task, which keeps running if the client disconnects. The put may still
        // succeed in that case, and the task's `KeyCleanup` then deletes the key again.
        let entering = tokio::spawn(self.clone().enter(caller.clone(), key, lease, value));
        let entered = entering.await.map_err(|error| Status::internal(error.to_string()))?;
        let (entry, mut cleanup) = entered?;
        loop {
            let last_two = RangeRequest {
                limit: 2,
                keys_only: true,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Create.into(),
                max_create_revision: entry.created,
                ..keys_of(name).into()
            };
            let read = |node: Node, caller, request| async move { node.read(&caller, request).await };
            let found = run(self, caller, last_two, read).await?;
            let seen = found.header.map_or(0, |header| header.revision).into();
            let mut last_two = found.kvs.into_iter();
            if last_two.next().is_none_or(|own| own.key != entry.key) {
                return Err(Status::unknown("etcdserver: requested lease not found").into());
            }
            let Some(before) = last_two.next() else {
                cleanup.is_due = false;
                return Ok(entry);
            };
            cleanup.is_due = true;
            self.await_deletion(before.key, seen).await?;
        }
    }

    /// Adds a client to a queue by writing its key. If the key exists already, the client keeps its place.
    ///
    /// If the outcome of the put is unknown, the key may stay in the queue, as in etcd. Deleting it would be
    /// unsafe, because an earlier call or a retry with the same lease may hold the lock through that same
    /// key.
    async fn enter(
        self,
        caller: Caller,
        key: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<(QueueEntry, KeyCleanup), ApiError> {
        let bytes = CALL_BYTES + 3 * key.len() + value.len();
        let charge = Some(self.open.charge(&caller.connection, Priority::Stream, bytes)?);
        let enter = PutRequest { lease, prev_kv: true, ..PutRequest::owned(key.clone(), value) };
        let put = |node: Node, caller: Caller, request| async move {
            node.put(&caller, request).await.map(|entered| (entered, caller.author()))
        };
        let (entered, author) = run(&self, &caller, enter, put).await?;
        let written = entered.header.map_or(0, |header| header.revision);
        let created = entered.prev_kv.as_ref().map_or(written, |kv| kv.create_revision);
        // Make the cleanup delete the key only if this put is still its last write. A later write means that
        // another request has taken the key over.
        let is_ours = Compare::owned(key.clone(), CompareResult::Equal, TargetUnion::ModRevision(written));
        // A key that existed before this put may already hold the lock, so it must not be cleaned up yet.
        // `queue` enables the cleanup once it sees that an older key holds the lock.
        let is_due = entered.prev_kv.is_none();
        let cleanup = KeyCleanup { node: self, leave: delete_if(is_ours), author, is_due, charge };
        Ok((QueueEntry { key, created }, cleanup))
    }

    async fn await_deletion(&self, key: Bytes, seen: Revision) -> Result<(), ApiError> {
        let replica = &self.service()?.replica;
        let mut changes = replica.reader().watch();
        let range = KeyRange::owned_key(key);
        changes.add(
            0,
            Watched { range, puts: false, deletions: true, with_previous: false },
            Some(seen.next()),
        );
        let stopping = &self.api.stopping;
        loop {
            let news = tokio::select! {
                news = stopping.run_until_cancelled(changes.next()) => news,
                // The deletion would never arrive here.
                _ = replica.await_standing(Standing::is_outside) => return Err(replica.refusal().into()),
            };
            match news.ok_or_else(ApiError::stopping)?? {
                // After a compaction, the key may or may not have been deleted. Return anyway: the caller
                // finds out when it reads the queue again.
                Notification::Changes { .. }
                | Notification::Large { .. }
                | Notification::Compacted { .. } => return Ok(()),
                Notification::Progress { .. } => {}
            }
        }
    }

    /// Deletes a client's key from its lock or election queue, but only if it is still the key that was
    /// created at `entry.created`. Returns the resulting revision.
    pub(super) async fn leave(&self, caller: &Caller, entry: &QueueEntry) -> Result<i64, ApiError> {
        let leave = delete_if(is_created_at(&entry.key, entry.created));
        Ok(self.write(caller, leave).await?.revision)
    }
}
