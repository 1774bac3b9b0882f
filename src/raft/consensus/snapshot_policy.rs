//! Decides when a snapshot is made and how far the log is purged. It replaces openraft's own policy, which
//! can only count entries.
//!
//! A snapshot is made after `raft.snapshot_every_entries` entries or `raft.snapshot_every_bytes` bytes. The
//! entry count is scaled up for a large state, because a member that needs purged entries must be sent the
//! whole state. A snapshot is also made after a large state file has shrunk by more than half, to free the
//! disk space of the old snapshot and the log too.
//!
//! With three or more voters, a snapshot is only a checkpoint of the state, and copies nothing. With fewer
//! voters, it is a full copy of the state, which the `repair` command needs. A copy is expensive, so it
//! normally waits until the log is about as large as the previous copy.
//!
//! A leader defers snapshots while a member catches up. The snapshot being sent to that member then stays
//! current, and the entries after it are still in the log when the transfer ends.
//!
//! # Invariants
//!
//! The log is checked every `SNAPSHOT_CHECK_INTERVAL_MS`. Bytes that were applied before the node started are
//! not counted. So until the first snapshot after a start, the log may exceed its limit by that amount.

use std::time::Duration;

use aspen_store::state::StateReader;
use aspen_store::state::store::keeps_snapshot_for_repair;
use aspen_store::types::TypeConfig;
use futures::future::BoxFuture;
use openraft::errors::Fatal;

use super::catching_up::CatchingUp;
use super::observe::{self, Metrics};
use super::start::LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES;
use crate::RaftHandle;

/// The default number of bytes of applied requests after which a snapshot is made. This limits the size of
/// the log, which a node checks at each start, and which a leader sends to followers that were offline.
pub const SNAPSHOT_EVERY_BYTES: u64 = 128 * 1024 * 1024;

/// The approximate limit on the bytes of log entries that are kept after a snapshot has covered them. These
/// entries let a follower that was briefly offline catch up from the log, without a snapshot.
const LOG_KEPT_BEHIND_SNAPSHOT_BYTES: u64 = 64 * 1024 * 1024;

/// Scales the number of entries between snapshots with the size of the state. If the state's file is N times
/// this size, the configured number of entries is multiplied by N, up to `ENTRIES_FACTOR_MAX`.
const STATE_STEP_BYTES: u64 = 32 * 1024 * 1024;

/// The largest factor by which a large state multiplies the configured number of entries between snapshots.
/// It is limited because a node reads its whole log at startup.
const ENTRIES_FACTOR_MAX: u64 = 10;

/// While a member catches up, the leader defers its next snapshot until the log has grown by an extra amount:
/// at most this many times the size of the state file. That lets the member finish if new writes take at most
/// two thirds of the bandwidth to it.
const CATCH_UP_LOG_FACTOR: u64 = 2;

/// A deferred snapshot is made anyway once this many entries have been applied since the last one, unless
/// `every_entries` is higher. A snapshot is deferred, for example, for a member that is catching up. The
/// limit is needed because the log's in-memory index grows with each entry.
const DEFERRED_MAX_ENTRIES: u64 = 5_000_000;

/// The pause between two checks of whether to make a snapshot or purge the log.
const SNAPSHOT_CHECK_INTERVAL_MS: u64 = 1_000;

/// Makes snapshots and purges the log, so that the log stays within its limits. Runs until Raft ends.
///
/// # Errors
/// Raft has stopped.
pub fn keep_bounded(
    raft: RaftHandle,
    reader: StateReader,
    every_entries: u64,
    every_bytes: u64,
) -> BoxFuture<'static, Result<(), Fatal<TypeConfig>>> {
    Box::pin(async move {
        let mut ticks = crate::ticks::every(Duration::from_millis(SNAPSHOT_CHECK_INTERVAL_MS));
        let mut bounds = LogBounds::new(every_bytes);
        let mut state_bytes = 0;
        let mut catching_up = CatchingUp::default();
        loop {
            ticks.tick().await;
            let metrics = observe::metrics(&raft);
            let snapshot = metrics.snapshot.map(|last| last.index());
            let behind = catching_up.check(&metrics);
            let now = Applied { bytes: reader.applied_bytes(), index: reader.applied_index() };
            let before = std::mem::replace(&mut state_bytes, reader.last_file_bytes());
            if before > 2 * state_bytes.max(STATE_STEP_BYTES) {
                bounds.shrunk_at = now.index;
            }
            let is_copy = keeps_snapshot_for_repair(&metrics.membership_config);
            let copy_bytes = reader.snapshot_bytes();
            bounds.lacks_copy = is_copy && copy_bytes.is_none() && snapshot.is_some();
            bounds.log_min_bytes = log_min_bytes(copy_bytes.filter(|_| is_copy), reader.spare_disk_bytes());
            bounds.every_entries = entries_between_snapshots(every_entries, state_bytes);
            bounds.deferred_by_bytes = behind.and_then(|_| match is_copy {
                true => catch_up_bytes(state_bytes, reader.spare_disk_bytes()),
                false => Some((CATCH_UP_LOG_FACTOR * state_bytes).min(reader.spare_disk_bytes() / 2)),
            });
            match bounds.look(snapshot, now) {
                None => {}
                Some(Need::Snapshot) => {
                    if let Some(id) = behind {
                        tracing::warn!(
                            "the log cannot be kept any longer for node {id}, which may need another snapshot: it receives data more slowly than clients write, or this node is short of disk space"
                        );
                    }
                    raft.trigger().snapshot().await?;
                }
                Some(Need::Purge { upto }) => raft.trigger().purge_log(upto).await?,
            }
        }
    })
}

/// Makes a snapshot that includes the log up to `index`, and returns the snapshot's last index. This function
/// has no timeout, so the caller must set one.
///
/// # Errors
/// Raft has stopped.
pub async fn snapshot_up_to(raft: &RaftHandle, index: Option<u64>) -> Result<Option<u64>, Fatal<TypeConfig>> {
    let last_of = |metrics: &Metrics| metrics.snapshot.as_ref().map(|last| last.index());
    let mut covered = observe::with_metrics(raft, last_of);
    loop {
        // openraft ignores this trigger while it builds an older snapshot, so the loop triggers again when
        // that snapshot is done.
        raft.trigger().snapshot().await?;
        let has_moved = |metrics: &Metrics| last_of(metrics) != covered || covered >= index;
        let metrics = raft.wait(None).metrics(has_moved, "a snapshot is made").await;
        covered = last_of(&metrics.map_err(|_| Fatal::Stopped)?);
        if covered >= index {
            return Ok(covered);
        }
    }
}

fn entries_between_snapshots(configured: u64, state_bytes: u64) -> u64 {
    configured * (state_bytes / STATE_STEP_BYTES).clamp(1, ENTRIES_FACTOR_MAX)
}

/// Returns how many bytes must be logged before another full copy of the state is worth its cost. That is the
/// previous copy's size, `copy_bytes`, minus `STATE_STEP_BYTES`, so it is zero for a small state.
///
/// It is also zero if disk space is short. Otherwise the growing log could take the space that the next copy
/// needs, and that copy may be twice as large as the previous one.
fn log_min_bytes(copy_bytes: Option<u64>, spare_disk_bytes: u64) -> u64 {
    copy_bytes.filter(|bytes| spare_disk_bytes / 3 >= *bytes).unwrap_or(0).saturating_sub(STATE_STEP_BYTES)
}

/// Returns by how many bytes the log may exceed its limit while a snapshot is deferred for a member that is
/// catching up. Used if snapshots are full copies of the state. Returns `None` if the snapshot must not be
/// deferred, because the disk might later lack the space for that copy.
fn catch_up_bytes(state_bytes: u64, spare_disk_bytes: u64) -> Option<u64> {
    (spare_disk_bytes >= 2 * state_bytes.max(STATE_STEP_BYTES)).then_some(CATCH_UP_LOG_FACTOR * state_bytes)
}

/// The state machine's progress at one moment: the total request bytes applied since this process started,
/// and the last applied log index.
#[derive(Clone, Copy, Debug, Default)]
struct Applied {
    bytes: u64,
    index: Option<u64>,
}

/// What must be done now to keep the log within its limits: make a snapshot, or purge old entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Snapshot,
    Purge { upto: u64 },
}

/// Decides at each check whether to make a snapshot or purge the log. It holds the log's size limits, and the
/// progress that earlier checks have seen.
struct LogBounds {
    every_entries: u64,
    every_bytes: u64,
    /// While a snapshot is deferred for a member that is catching up, how many bytes beyond `every_bytes` may
    /// be logged. Otherwise `None`.
    deferred_by_bytes: Option<u64>,
    /// The minimum bytes to log between two snapshots, even if `every_entries` or `every_bytes` is reached
    /// earlier. It keeps expensive full copies of the state rare.
    log_min_bytes: u64,
    /// Whether a new snapshot is needed because the current one is only a checkpoint, but must be a full copy
    /// of the state. The `repair` command needs such a copy in a cluster with fewer than three voters. This
    /// case arises after voters were removed.
    lacks_copy: bool,
    /// The applied bytes and index when this process first checked the log's size.
    began: Option<Applied>,
    snapshot: Option<u64>,
    /// The applied index at which a snapshot was last asked for.
    asked_at: Option<u64>,
    /// The applied index at which the state's file last shrank to less than half its size. A snapshot is due
    /// until one covers this index.
    shrunk_at: Option<u64>,
    /// The point from which bytes are counted towards the next snapshot: the applied bytes and index when a
    /// snapshot was last requested, or when a check last saw a new snapshot.
    since: Applied,
    /// The applied bytes and index when a check last saw a new snapshot.
    at_last_snapshot: Option<Applied>,
}

impl LogBounds {
    fn new(every_bytes: u64) -> Self {
        Self {
            every_entries: u64::MAX,
            asked_at: None,
            shrunk_at: None,
            every_bytes,
            deferred_by_bytes: None,
            log_min_bytes: 0,
            lacks_copy: false,
            began: None,
            snapshot: None,
            since: Applied::default(),
            at_last_snapshot: None,
        }
    }

    fn look(&mut self, snapshot: Option<u64>, now: Applied) -> Option<Need> {
        let is_first_check = self.began.is_none();
        let began = *self.began.get_or_insert(Applied { index: now.index.or(Some(0)), ..now });
        if snapshot != self.snapshot {
            // A new snapshot has appeared. Clear `asked_at`, because openraft ignored any snapshot requests
            // while it built this one, so none is pending.
            (self.snapshot, self.asked_at) = (snapshot, None);
            // On the first check, request a purge even if the entry size is unknown. openraft does not purge
            // the entries covered by the checkpoint that it finds at startup.
            let at_start = is_first_check.then_some(LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES);
            let kept = kept_entries(self.at_last_snapshot.unwrap_or(began), now).or(at_start);
            self.since = now;
            self.at_last_snapshot = Some(now);
            let upto = snapshot.and_then(|last| last.checked_sub(kept?));
            return upto.map(|upto| Need::Purge { upto });
        }
        let covered = snapshot.max(self.asked_at);
        let entries = now.index.unwrap_or(0).saturating_sub(covered.unwrap_or(0));
        let bytes = now.bytes - self.since.bytes;
        let is_due = match self.deferred_by_bytes {
            None if covered < self.shrunk_at || self.lacks_copy && self.asked_at.is_none() => true,
            None => {
                // `bytes` omits the entries that were applied before this process started. So also estimate
                // the bytes since the last snapshot from the entry count and the average entry size.
                let estimate = entries.saturating_mul(entry_bytes(began, now).unwrap_or(0));
                let is_log_long_enough =
                    bytes.max(estimate) >= self.log_min_bytes || entries >= DEFERRED_MAX_ENTRIES;
                is_log_long_enough && (entries >= self.every_entries || bytes >= self.every_bytes)
            }
            Some(more) => {
                entries >= self.every_entries.max(DEFERRED_MAX_ENTRIES)
                    || bytes >= self.every_bytes.saturating_add(more)
            }
        };
        if is_due {
            // Reset the counts, so that this snapshot is requested only once. If it fails, the next request
            // comes when the log has grown by the same amount again.
            (self.since, self.asked_at) = (now, now.index);
            return Some(Need::Snapshot);
        }
        None
    }
}

/// Returns how many entries to keep in the log after a snapshot has covered them. That is as many as fit into
/// `LOG_KEPT_BEHIND_SNAPSHOT_BYTES`, at the average entry size between `from` and `to`.
///
/// Returns `None` if that average is unknown, or if openraft's own purge, which keeps
/// `LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES`, already removes enough.
fn kept_entries(from: Applied, to: Applied) -> Option<u64> {
    let kept = LOG_KEPT_BEHIND_SNAPSHOT_BYTES.checked_div(entry_bytes(from, to)?)?;
    (kept < LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES).then_some(kept)
}

/// The average size of the entries that were applied between two checks.
fn entry_bytes(from: Applied, to: Applied) -> Option<u64> {
    (to.bytes - from.bytes).checked_div(to.index?.checked_sub(from.index?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn at(index: u64, bytes: u64) -> Applied {
        Applied { bytes, index: Some(index) }
    }

    #[test]
    fn a_snapshot_is_asked_for_once_in_so_many_bytes() {
        let mut bounds = LogBounds::new(10 * MIB);
        assert_eq!(bounds.look(None, at(5, 10 * MIB - 1)), None);
        assert_eq!(bounds.look(None, at(6, 10 * MIB)), Some(Need::Snapshot));
        assert_eq!(bounds.look(None, at(7, 11 * MIB)), None, "it is under way");
        assert_eq!(bounds.look(None, at(20, 20 * MIB)), Some(Need::Snapshot), "it failed");
    }

    #[test]
    fn a_file_that_shrank_gets_a_snapshot_even_while_an_older_one_is_built() {
        let mut bounds = LogBounds { shrunk_at: Some(9), ..LogBounds::new(MIB) };
        let needs = [None, None, Some(5), Some(5), Some(9), Some(9)].map(|last| bounds.look(last, at(9, 0)));
        assert_eq!(needs, [Some(Need::Snapshot), None, None, Some(Need::Snapshot), None, None]);
    }

    #[test]
    fn snapshot_is_deferred_for_a_member_within_the_limits_of_the_log_and_the_disk() {
        let deferring = |spare| LogBounds {
            every_entries: 100,
            deferred_by_bytes: catch_up_bytes(50 * MIB, spare),
            ..LogBounds::new(10 * MIB)
        };
        assert_eq!(deferring(100 * MIB).look(None, at(1_000, 110 * MIB - 1)), None);
        assert_eq!(deferring(100 * MIB).look(None, at(1_000, 110 * MIB)), Some(Need::Snapshot));
        assert_eq!(deferring(100 * MIB).look(None, at(DEFERRED_MAX_ENTRIES, 0)), Some(Need::Snapshot));
        assert_eq!(deferring(99 * MIB).look(None, at(100, 0)), Some(Need::Snapshot));
    }

    #[test]
    fn a_larger_state_waits_for_more_entries() {
        assert_eq!(
            [0, 63, 100, 5_000].map(|mib| entries_between_snapshots(100, mib * MIB)),
            [100, 100, 300, 1_000]
        );
        let mut bounds = LogBounds { every_entries: 300, ..LogBounds::new(MIB) };
        let needs = [300, 309, 310, 311].map(|index| bounds.look(Some(10), at(index, 0)));
        assert_eq!(needs, [None, None, Some(Need::Snapshot), None]);
    }

    #[test]
    fn a_large_state_is_copied_once_the_log_has_outgrown_it_also_across_a_start() {
        let outgrown = [(20, u64::MAX), (1_032, u64::MAX), (1_032, 3_000 * MIB)]
            .map(|(mib, spare)| log_min_bytes(Some(mib * MIB), spare));
        assert_eq!(outgrown, [0, 1_000 * MIB, 0]);
        let mut bounds = LogBounds { log_min_bytes: 1_000 * MIB, ..LogBounds::new(128 * MIB) };
        // 600 entries of a mebibyte are from before the start.
        assert_eq!(bounds.look(Some(10), at(610, 0)), None);
        assert_eq!(bounds.look(Some(10), at(1_009, 399 * MIB)), None);
        assert_eq!(bounds.look(Some(10), at(1_010, 400 * MIB)), Some(Need::Snapshot));
    }

    #[test]
    fn a_member_that_is_left_with_a_checkpoint_and_few_voters_asks_for_a_copy_once() {
        let mut bounds = LogBounds { lacks_copy: true, ..LogBounds::new(MIB) };
        let needs = [(); 3].map(|()| bounds.look(Some(10), at(11, 0)));
        assert_eq!(needs, [None, Some(Need::Snapshot), None]);
    }

    #[test]
    fn the_log_is_purged_at_a_start() {
        assert_eq!(LogBounds::new(MIB).look(Some(9_000), at(9_000, 0)), Some(Need::Purge { upto: 4_000 }));
    }

    #[test]
    fn large_entries_are_purged_close_to_the_first_snapshot_too() {
        let mut bounds = LogBounds::new(1_000 * MIB);
        assert_eq!(bounds.look(None, Applied::default()), None);
        assert_eq!(bounds.look(Some(200), at(200, 200 * MIB)), Some(Need::Purge { upto: 200 - 64 }));
    }

    #[test]
    fn a_snapshot_made_for_its_entries_counts() {
        let mut bounds = LogBounds::new(10 * MIB);
        assert_eq!(bounds.look(None, at(1, 9 * MIB)), None);
        bounds.look(Some(20_000), at(20_000, 9 * MIB));
        assert_eq!(bounds.look(Some(20_000), at(20_001, 18 * MIB)), None);
        assert_eq!(bounds.look(Some(20_000), at(20_002, 19 * MIB)), Some(Need::Snapshot));
    }

    #[test]
    fn large_entries_are_purged_closer_to_the_snapshot_than_small_ones() {
        let mut bounds = LogBounds::new(128 * MIB);
        assert_eq!(bounds.look(Some(10), at(10, 0)), None);
        let need = bounds.look(Some(200), at(210, 200 * MIB));
        assert_eq!(need, Some(Need::Purge { upto: 200 - 64 }), "64 entries of a megabyte are kept");
        assert_eq!(bounds.look(Some(30_000), at(30_000, 203 * MIB)), None, "openraft's count is fewer bytes");
    }
}
