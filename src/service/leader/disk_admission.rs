//! Decides whether there is enough space on healthy disks to propose a write.
//!
//! The leader decides before the write enters any log, because a committed entry must be applied however full
//! the disk is. This check must never refuse a read. It must also never leave a write waiting for a disk that
//! cannot store it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::duration::human;
use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::restore_step::Step;
use aspen_model::{
    ClusterVersion, DiskState, DiskStatus, KeyRange, KvError, NodeId, Reply, RequestOp, limits,
};
use aspen_raft::consensus::disk_reports::{self, UnhealthyDisks};
use aspen_raft::consensus::observe::{self, Route};
use aspen_store::apply::COPY_CEILING_BYTES;
use aspen_store::mvcc::encoding::{decode_request, encode_with};
use aspen_store::mvcc::logged::{LoggedRequest, Operation};
use aspen_store::runtime::{self, DECODE_IN_TASK_MAX_BYTES};
use aspen_store::state::DeleteCost;
use aspen_store::state::disk_space::{
    DISK_BYTES_PER_DELETED_BYTE, DISK_BYTES_PER_REQUEST_BYTE, DISK_LAST_RESERVE_DIVISOR, Growth, NoSpace,
    ReservedSpace,
};
use aspen_store::state::headroom::{DeleteRefusal, Headroom};
use aspen_store::types::Proposal;

use crate::replica::Replica;
use crate::retry::Attempt;
use crate::{deadline, unreadable};

/// A measurement of the deleted keys that wait for a compaction stays valid for this many times as long as it
/// took. So many small deletes beside a long history do not keep a thread busy.
const UNPURGED_VALID_FACTOR: u32 = 4;

async fn decode(proposal: &Proposal) -> Result<LoggedRequest, KvError> {
    let decoded = if proposal.0.len() <= DECODE_IN_TASK_MAX_BYTES {
        decode_request(proposal)
    } else {
        let proposal = proposal.clone();
        runtime::blocking(move || decode_request(&proposal)).await.map_err(unreadable)?
    };
    decoded.map_err(|error| KvError::Storage { reason: error.to_string() })
}

/// Reserves disk space for the leader's proposals.
pub(crate) struct DiskAdmission {
    replica: Arc<Replica>,
    /// The last measurement of the deleted keys that wait for a compaction, and when it expires.
    unpurged: tokio::sync::Mutex<Option<(u64, Instant)>>,
}

impl DiskAdmission {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, unpurged: tokio::sync::Mutex::default() }
    }

    /// Reserves disk space for a proposal. If that fails, the error is the `Attempt` that the caller must
    /// return, which either fails the write or has it retried.
    ///
    /// If a disk is short of space, a purge or the revocation of a lease gets a limit, and then does only the
    /// part of its work that fits.
    #[expect(clippy::result_large_err, reason = "the caller returns the error as its answer")]
    pub(crate) async fn reserve_space(
        &self,
        proposal: &mut Proposal,
    ) -> Result<ReservedSpace, Attempt<(u64, Reply)>> {
        let now = Instant::now();
        self.refuse_if_hanging(now)?;
        let replica = &self.replica;
        let unhealthy = self.replica.disk_reports.unhealthy(now);
        let encoded = proposal.0.len() as u64 * DISK_BYTES_PER_REQUEST_BYTE;
        if unhealthy.is_empty()
            && replica.disk.space().fits_any_request()
            && let Ok(room) = replica.disk.space().reserve(Growth::Adds, encoded)
        {
            return Ok(room);
        }
        let logged = decode(proposal).await.map_err(|error| Attempt::Done(Err(error.into())))?;
        // A revocation is cut to fit this measurement, so a later one with less free space would refuse it.
        let limiting = replica.limiting_disk();
        let growth = Box::pin(self.growth(&logged, limiting.map(|(_, disk)| disk))).await;
        let (growth, deleted, copied_bytes) = growth.map_err(|error| Attempt::Done(Err(error.into())))?;
        let needed_bytes = encoded + deleted.disk_bytes() + copied_bytes * DISK_BYTES_PER_DELETED_BYTE;
        self.refuse_without_quorum(&unhealthy, growth, needed_bytes)?;
        if growth == Growth::Frees
            && deleted.keys > 0
            && let Some((node_id, disk)) = limiting
        {
            let admitted = Box::pin(self.admit_delete(&logged, deleted, node_id, disk)).await;
            admitted.map_err(|error| self.refused(error))?;
        }
        self.limit_step(proposal, logged, deleted).map_err(|error| Attempt::Done(Err(error.into())))?;
        let reserved = replica.disk.reserve(growth, needed_bytes).await;
        reserved.map_err(|no_room| self.refusal(no_room, growth, &unhealthy))
    }

    /// Writes the limit of a purge, or of a partial revocation, into `proposal`, which `logged` was decoded
    /// from.
    fn limit_step(
        &self,
        proposal: &mut Proposal,
        LoggedRequest { request, mut trailer }: LoggedRequest,
        deleted: DeleteCost,
    ) -> Result<(), KvError> {
        match request.op {
            Some(Op::HistoryPurge(_)) if self.can_limit_steps() => {
                trailer.purge_copy_max_bytes = self.replica.purge_copy_max_bytes().unwrap_or(0);
            }
            Some(Op::LeaseRevoke(_)) if deleted.is_partial => {
                trailer.revoke_max_keys = u32::try_from(deleted.keys).expect("a delete has a limit on keys");
            }
            _ => return Ok(()),
        }
        *proposal = encode_with(&request, &trailer)?;
        Ok(())
    }

    fn can_limit_steps(&self) -> bool {
        self.replica.cluster_version().is_ok_and(|version| version >= ClusterVersion::SEVENTH)
    }

    /// Refuses a delete that would take the space with which the rest can be deleted from `disk`, which is
    /// that of the member `node_id`.
    async fn admit_delete(
        &self,
        logged: &LoggedRequest,
        deleted: DeleteCost,
        node_id: NodeId,
        disk: Headroom,
    ) -> Result<(), KvError> {
        let needed_bytes = deleted.disk_bytes();
        let can_be_split = logged.request.session.is_some() && deleted.keys > 1;
        match disk
            .admit_delete(deleted.keys, needed_bytes, |max_bytes| self.unpurged_bytes(max_bytes))
            .await?
        {
            Ok(()) => Ok(()),
            // After this error, the client library deletes the keys in smaller parts.
            Err(DeleteRefusal::TooLarge { max_bytes }) if can_be_split && max_bytes > 0 => {
                let max_bytes =
                    usize::try_from(max_bytes / DISK_BYTES_PER_DELETED_BYTE).unwrap_or(usize::MAX);
                Err(KvError::DeletesTooMuch { max_keys: max_bytes / limits::KV_OVERHEAD_BYTES, max_bytes })
            }
            Err(DeleteRefusal::TooLarge { .. } | DeleteRefusal::NeedsCompaction) => {
                let (free_bytes, kept_bytes) = (disk.free_bytes, disk.reserve_bytes);
                Err(KvError::DiskFull { node_id, free_bytes, kept_bytes, needed_bytes })
            }
        }
    }

    async fn unpurged_bytes(&self, max_bytes: u64) -> Result<u64, KvError> {
        let mut last = self.unpurged.lock().await;
        let began = Instant::now();
        if let Some((bytes, _)) = last.filter(|(_, expires_at)| began < *expires_at) {
            return Ok(bytes);
        }
        let measured = self.replica.read_in_time(deadline(), self.replica.reader.unpurged_bytes(max_bytes));
        let bytes = measured.await?.map_err(unreadable)?;
        *last = Some((bytes, Instant::now() + began.elapsed() * UNPURGED_VALID_FACTOR));
        Ok(bytes)
    }

    /// Reserves disk space for a membership change. Like a delete, the change may use the emergency reserve,
    /// so it can proceed when the disk counts as full.
    pub(crate) async fn reserve_space_for_membership<T>(&self) -> Result<ReservedSpace, Attempt<T>> {
        self.refuse_if_hanging(Instant::now())?;
        let reserved = self.replica.disk.reserve(Growth::Frees, 0).await;
        reserved.map_err(|no_room| self.refused(self.replica.disk_full(no_room)))
    }

    /// Refuses a proposal while this node's disk hangs. The other voters might commit it, but this node could
    /// not reply to the client.
    fn refuse_if_hanging<T>(&self, now: Instant) -> Result<(), Attempt<T>> {
        match self.replica.disk.hanging(now) {
            None => Ok(()),
            Some(time) => Err(Attempt::NotDelivered(format!(
                "node {} leads, but its disk has not finished a write for {}",
                self.replica.node_id(),
                human(time)
            ))),
        }
    }

    /// Refuses a write unless a majority of the voters has disk space for it. Without this check, the write
    /// would be stuck in the log, neither committed nor refused.
    fn refuse_without_quorum<T>(
        &self,
        unhealthy: &UnhealthyDisks,
        growth: Growth,
        needed_bytes: u64,
    ) -> Result<(), Attempt<T>> {
        let lacks_room = |status: &DiskStatus| match growth {
            Growth::Adds => matches!(status.state, DiskState::Full | DiskState::Exhausted),
            Growth::Frees => status.state == DiskState::Exhausted,
        };
        let takes = |node_id: NodeId| !unhealthy.get(&node_id).is_some_and(&lacks_room);
        let blocking = observe::with_metrics(&self.replica.raft, |metrics| {
            let mut sets = metrics.membership_config.get_joint_config().iter();
            sets.find(|set| set.iter().filter(|voter| takes(**voter)).count() <= set.len() / 2).cloned()
        });
        let Some(voters) = blocking else { return Ok(()) };
        let (node_id, status) = unhealthy
            .iter()
            .filter(|(node_id, status)| voters.contains(*node_id) && lacks_room(status))
            .min_by_key(|(_, status)| status.free_bytes)
            .expect("voters without room are missing in the majority");
        let reserve = status.reserve_bytes.unwrap_or(0);
        let kept_bytes = match growth {
            Growth::Adds => reserve,
            Growth::Frees => reserve / DISK_LAST_RESERVE_DIVISOR,
        };
        let free_bytes = status.free_bytes.unwrap_or(0);
        Err(self.refused(KvError::DiskFull { node_id: *node_id, free_bytes, kept_bytes, needed_bytes }))
    }

    /// Decides what happens to a write for which this leader has no disk space. A write that adds data is
    /// retried if a healthy voter is about to take over the leadership. Otherwise the write fails, unless
    /// this node no longer leads.
    fn refusal<T>(&self, no_room: NoSpace, growth: Growth, unhealthy: &UnhealthyDisks) -> Attempt<T> {
        let error = self.replica.disk_full(no_room);
        // A follower counts as a possible successor if it has answered within this time. The time is
        // generous, because a busy follower that answers late can still become leader before the write times
        // out.
        let answered_within = Duration::from_millis(self.replica.timings.quorum_lost_after_ms());
        let has_successor = || {
            observe::with_metrics(&self.replica.raft, |metrics| {
                disk_reports::successor(metrics, unhealthy, answered_within).is_some()
            })
        };
        if growth == Growth::Adds && !self.replica.is_disk_healthy() && has_successor() {
            return Attempt::NotDelivered(format!("{error}; it is transferring the leadership"));
        }
        self.refused(error)
    }

    /// Fails a write with `error`, a disk space error, if this node still leads. Otherwise the write is
    /// marked for a retry, because the new leader may have space.
    fn refused<T>(&self, error: KvError) -> Attempt<T> {
        match self.replica.route() {
            Route::Local => Attempt::Done(Err(error.into())),
            _ => Attempt::NotDelivered(format!("{error}; it is no longer the leader")),
        }
    }

    /// Returns whether a request adds or frees data, and what it may write in addition to its own size: the
    /// cost of the keys that it deletes, and the bytes of the values that it copies. The cost of a revocation
    /// is that of the part which fits on the `limiting` disk.
    async fn growth(
        &self,
        logged: &LoggedRequest,
        limiting: Option<Headroom>,
    ) -> Result<(Growth, DeleteCost, u64), KvError> {
        let (reader, none) = (&self.replica.reader, DeleteCost::default());
        let op = match logged.operation() {
            Operation::Released(op) => op,
            Operation::RotateToken(_) | Operation::ChangeRights(_) => return Ok((Growth::Frees, none, 0)),
        };
        let (adds, lists) = match op {
            // A purge only copies pages, and each member limits those copies by writing checkpoints in time.
            Op::Compaction(_) | Op::HistoryPurge(_) | Op::Admission(_) | Op::Auth(_) | Op::Noop(_) => {
                return Ok((Growth::Frees, none, 0));
            }
            Op::LeaseGrant(_) => return Ok((Growth::Adds, none, 0)),
            Op::LeaseRevoke(revoke) => {
                let disk = limiting.filter(|_| self.can_limit_steps());
                let max_bytes = disk.map_or(u64::MAX, Headroom::delete_max_bytes);
                let cost = reader.cost_of_revocation(revoke.id, max_bytes);
                let cost = self.replica.read_in_time(deadline(), cost);
                return Ok((Growth::Frees, cost.await?.map_err(unreadable)?, 0));
            }
            Op::Restore(step) => {
                let adds = matches!(
                    step.step,
                    Some(Step::Begin(_) | Step::Catalog(_) | Step::Chunk(_) | Step::Mirror(_))
                );
                return Ok((if adds { Growth::Adds } else { Growth::Frees }, none, 0));
            }
            Op::Put(put) => return Ok((Growth::Adds, none, self.copied_bytes(put.ignore_value.into()))),
            Op::DeleteRange(delete) => (false, vec![vec![delete.range()]]),
            Op::Txn(txn) => (txn.puts(), vec![deleted(&txn.success), deleted(&txn.failure)]),
        };
        let copies = if let Op::Txn(txn) = op { copies(&txn.success).max(copies(&txn.failure)) } else { 0 };
        // Only one branch of a transaction runs, so count the branch whose deletes cost more.
        let mut most = none;
        for ranges in lists.into_iter().filter(|ranges| !ranges.is_empty()) {
            let cost = reader.cost_of_delete(ranges).await.map_err(unreadable)?;
            most = std::cmp::max_by_key(most, cost, |cost| cost.disk_bytes());
        }
        Ok((if adds { Growth::Adds } else { Growth::Frees }, most, self.copied_bytes(copies)))
    }

    /// Returns an upper estimate of the bytes written by `copies` puts with `ignore_value`. Each such put
    /// writes a copy of its key's existing value.
    fn copied_bytes(&self, copies: usize) -> u64 {
        copies.saturating_mul(self.replica.limits.request_max_bytes).min(COPY_CEILING_BYTES) as u64
    }
}

/// The key ranges that `ops` may delete, including those in nested transactions.
fn deleted(ops: &[RequestOp]) -> Vec<KeyRange> {
    let by = |op: &RequestOp| match &op.request {
        Some(OneOf::RequestDeleteRange(delete)) => vec![delete.range()],
        Some(OneOf::RequestTxn(txn)) => [deleted(&txn.success), deleted(&txn.failure)].concat(),
        Some(OneOf::RequestPut(_) | OneOf::RequestRange(_)) | None => Vec::new(),
    };
    ops.iter().flat_map(by).collect()
}

/// Counts the puts in `ops` that have `ignore_value` set, and so copy an existing value. For a nested
/// transaction, it counts the branch with more such puts.
fn copies(ops: &[RequestOp]) -> usize {
    let by = |op: &RequestOp| match &op.request {
        Some(OneOf::RequestPut(put)) => put.ignore_value.into(),
        Some(OneOf::RequestTxn(txn)) => copies(&txn.success).max(copies(&txn.failure)),
        _ => 0,
    };
    ops.iter().map(by).sum()
}
