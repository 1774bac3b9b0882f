//! Writes checkpoints, which make the applied changes in memory durable.
//!
//! A checkpoint first freezes the changes: it sets them apart from later ones, so that entries can be applied
//! and read while it runs. It then waits until the log is flushed up to the last frozen entry, and writes the
//! changes in one transaction.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{error, warn};

use super::Store;
use super::backlog::BacklogFile;
use crate::files::durability::watermarks::FLUSH_POLL_INTERVAL_MS;
use crate::mutex::lock_anyway;
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::tables::{DiskTables, FrozenChanges, TableWriter, Tables, create_all, sweep, write_changes};
use crate::state::headroom::Headroom;

/// Time that a checkpoint waits for the log to be flushed up to the applied index. After that, the checkpoint
/// is deferred.
pub(super) const CHECKPOINT_LOG_WAIT_MS: u64 = 1_000;

/// Time that a snapshot waits for the log to be flushed up to the applied index. A disk that takes longer is
/// broken.
const SNAPSHOT_LOG_WAIT_MS: u64 = 30_000;

/// The most rows that one transaction deletes from a table that a restore has replaced. The restore only
/// marks such tables as discarded, and their rows are deleted afterwards in steps.
const SWEEP_STEP_MAX_ROWS: usize = 4_000;

/// The state of the checkpoint writer.
#[derive(Default)]
pub(super) struct Checkpointer {
    /// The changes that the next checkpoint transaction will write, with the log index of their last entry.
    /// Later entries do not add to them.
    frozen: Option<(FrozenChanges, Option<u64>)>,
    /// While a defragmentation runs, the temporary file that collects the changes checkpointed since it
    /// began. Otherwise `None`.
    pub(super) backlog_file: Option<BacklogFile>,
    has_stopped: bool,
}

impl Checkpointer {
    /// Stops all further checkpoints.
    pub(super) fn stop(&mut self) {
        self.has_stopped = true;
    }
}

impl Store {
    /// Checkpoints all entries that were applied before this call. Returns false if the log was not flushed
    /// that far within `log_wait`, or if checkpoints have stopped.
    pub(super) fn checkpoint_within(&self, log_wait: Duration) -> Result<bool, StateError> {
        self.with_alarm(|| self.checkpoint_locked(&mut self.checkpointer(), log_wait))
    }

    /// The most bytes of pages that the next checkpoint may copy. Each member enforces this for its own disk,
    /// because the leader cannot know when the others write their checkpoints.
    pub(super) fn copy_max_bytes(&self) -> u64 {
        let max_bytes = self.space().last_measurement().map(|disk| Headroom::from(disk).copy_max_bytes());
        // A checkpoint copies at most the whole file.
        max_bytes.filter(|max_bytes| *max_bytes < self.last_file_bytes()).unwrap_or(u64::MAX)
    }

    /// Whether the unsaved changes have reached their limit in memory or on the disk.
    pub(super) fn must_checkpoint(&self, writer: &TableWriter, copy_max_bytes: u64) -> bool {
        writer.backlog_bytes() >= self.options.unsaved_max_bytes
            || writer.unsaved_copy_bytes() >= copy_max_bytes
    }

    /// Frees memory before entries are applied. First closes readers' views of old tables, if they keep too
    /// much memory alive. Then, if the unsaved changes have reached a limit, writes a checkpoint and
    /// blocks until it is done.
    pub(super) fn make_room(&self) -> Result<(), StateError> {
        let room_bytes = self.room_for_views(&self.writer());
        if self.views.retained_bytes() > room_bytes {
            self.move_views()?;
        }
        let is_full = || self.must_checkpoint(&self.writer(), self.copy_max_bytes());
        while is_full() {
            let mut checkpointer = self.checkpointer();
            // Another checkpoint may have freed enough memory while this thread waited for the lock.
            if !is_full() {
                break;
            }
            let is_saved =
                self.checkpoint_locked(&mut checkpointer, Duration::from_millis(CHECKPOINT_LOG_WAIT_MS))?;
            // The simulation does not retry, because the log cannot be flushed while this loop occupies the
            // only thread.
            if is_saved || checkpointer.has_stopped || self.closing.load(Ordering::Relaxed) || cfg!(madsim) {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn checkpoint_locked(
        &self,
        checkpointer: &mut Checkpointer,
        log_wait: Duration,
    ) -> Result<bool, StateError> {
        loop {
            if checkpointer.has_stopped {
                return Ok(false);
            }
            // `frozen` is already set if an earlier checkpoint timed out while it waited for the log to be
            // flushed. Those leftover changes are written first, and the loop then repeats for the newer
            // ones.
            let is_leftover = checkpointer.frozen.is_some();
            if !is_leftover {
                let mut writer = self.writer();
                if writer.is_partial() {
                    checkpointer.stop();
                    return Ok(false);
                }
                checkpointer.frozen = writer.freeze().map(|changes| (changes, self.summary.applied_index()));
                self.publish_tables(&writer);
                drop(writer);
                // Switch readers' views to the newest tables now, not only after the loop. On a slow disk,
                // the wait for the log may always time out. The views would then never be switched, and would
                // keep all checkpointed changes in memory.
                self.move_views()?;
            }
            let Some((changes, last)) = &checkpointer.frozen else { break };
            if !self.log_reaches(*last, log_wait) {
                return Ok(false);
            }
            let handle = self.handle();
            // Mark checkpoints as stopped until this one has finished. An error or a panic after the commit
            // then leaves them stopped, so the same changes are never written twice. That matters if the
            // changes include a restore: writing them again would replace the restored tables with empty
            // ones.
            checkpointer.has_stopped = true;
            if let Err(error) = handle.commit(|transaction| {
                create_all(transaction)?;
                write_changes(transaction, changes)
            }) {
                checkpointer.has_stopped = false;
                return Err(error);
            }
            self.watermarks.set_checkpointed(*last);
            self.publish_checkpoint(changes, handle.tables()?);
            let (changes, _) = checkpointer.frozen.take().expect("it was just written");
            if let Some(backlog_file) = &mut checkpointer.backlog_file {
                backlog_file.push(self, &changes);
            }
            checkpointer.has_stopped = false;
            self.sweep_if_due()?;
            if !is_leftover {
                break;
            }
        }
        self.watermarks.count_checkpoint();
        self.move_views()?;
        if let Err(error) = self.file_bytes() {
            warn!(%error, "cannot determine the size of state.redb");
        }
        Ok(true)
    }

    /// Switches readers' open views to the newest tables, so that older tables can be freed. These views
    /// belong to replies and watch events that are still being sent. A view that needs revisions which have
    /// since been compacted keeps its old tables, unless it has expired or memory is short.
    fn move_views(&self) -> Result<(), StateError> {
        let _moving = lock_anyway(&self.moving_views);
        let open = self.views.all();
        if open.is_empty() && self.views.retained_bytes() == 0 {
            return Ok(());
        }
        let room_bytes = self.room_for_views(&self.writer());
        let tables = self.tables();
        self.views.move_to(&open, &tables, Head::load(&tables)?.revisions.compacted, room_bytes);
        Ok(())
    }

    /// After a checkpoint, switches readers to the new `tables` on disk, which now contain the `written`
    /// changes.
    fn publish_checkpoint(&self, written: &FrozenChanges, tables: Arc<DiskTables>) {
        self.row_cache.pass_on(&self.tables(), written, &tables);
        let mut writer = self.writer();
        writer.saved(written, tables);
        self.publish_tables(&writer);
    }

    /// Blocks for up to `wait`, until the log is flushed up to `index`. Returns true if it is, and false on a
    /// timeout.
    pub(super) fn log_reaches(&self, index: Option<u64>, wait: Duration) -> bool {
        let deadline = Instant::now() + blocking(wait);
        // An index that is already checkpointed needs no wait either. This matters after a peer's snapshot is
        // installed, when the state on disk can be ahead of the flushed log.
        while index > self.watermarks.flushed().max(self.watermarks.checkpointed()) {
            if Instant::now() >= deadline {
                return false;
            }
            std::thread::sleep(Duration::from_millis(FLUSH_POLL_INTERVAL_MS));
        }
        true
    }

    #[cfg(madsim)]
    pub(crate) async fn log_catches_up(&self) {
        let deadline = Instant::now() + Duration::from_millis(SNAPSHOT_LOG_WAIT_MS);
        while !self.log_reaches(self.summary.applied_index(), Duration::ZERO) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(FLUSH_POLL_INTERVAL_MS)).await;
        }
    }

    /// Writes a checkpoint, after waiting for the log to be flushed up to the applied index. Returns a
    /// read-only view of the checkpointed tables on disk.
    pub(super) fn saved_tables(&self) -> io::Result<Tables> {
        #[cfg(madsim)]
        if crate::testing::planted::has(crate::testing::planted::Bug::PurgePastCheckpoint) {
            return Ok(self.tables());
        }
        self.checkpoint_then(|_| {})
    }

    /// Like [`Self::saved_tables`], but also calls `begin` once the checkpoint is written. `begin` runs under
    /// the checkpointer's lock, so no other checkpoint can come in between.
    pub(super) fn checkpoint_then(&self, begin: impl FnOnce(&mut Checkpointer)) -> io::Result<Tables> {
        let deadline = Instant::now() + blocking(Duration::from_millis(SNAPSHOT_LOG_WAIT_MS));
        loop {
            if self.closing.load(Ordering::Relaxed) {
                return Err(io::Error::new(io::ErrorKind::Interrupted, "the state is being closed"));
            }
            let mut checkpointer = self.checkpointer();
            if self.checkpoint_locked(&mut checkpointer, Duration::from_millis(CHECKPOINT_LOG_WAIT_MS))? {
                begin(&mut checkpointer);
                return Ok(Tables::on(self.handle().tables()?));
            }
            if checkpointer.has_stopped {
                return Err(io::Error::other("the state no longer accepts writes: see the errors above"));
            }
            drop(checkpointer);
            if Instant::now() >= deadline {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!(
                        "no snapshot was created: the log was not synced up to the applied index within {SNAPSHOT_LOG_WAIT_MS} ms. Storage is too slow or stalled"
                    ),
                ));
            }
        }
    }

    /// Wakes the checkpoint thread if tables that a restore has replaced are waiting to be removed.
    pub(super) fn sweep_if_due(&self) -> Result<(), StateError> {
        if self.handle().has_discarded()? {
            self.trigger.fire();
        }
        Ok(())
    }

    /// Deletes the tables that a restore has replaced, in throttled steps, until none is left or the store
    /// closes. Between steps, it writes a checkpoint if one is due.
    pub(super) fn sweep(&self) {
        let mut throttle = self.throttle();
        let mut saved_at = Instant::now();
        while !self.closing.load(Ordering::Relaxed) {
            if self.writer().unsaved_bytes() >= self.options.unsaved_wanted_bytes()
                || saved_at.elapsed() >= self.options.checkpoint_interval
            {
                let Ok(_) = self.checkpoint_within(Duration::from_millis(CHECKPOINT_LOG_WAIT_MS)) else {
                    return;
                };
                saved_at = Instant::now();
            }
            let checkpointer = self.checkpointer();
            let swept =
                self.with_alarm(|| match checkpointer.has_stopped || !self.handle().has_discarded()? {
                    true => Ok(false),
                    false => self.handle().commit(|transaction| sweep(transaction, SWEEP_STEP_MAX_ROWS)),
                });
            match swept {
                Ok(true) => {
                    drop(checkpointer);
                    throttle.end_step();
                }
                Ok(false) => return,
                // The failure has already raised the alarm that makes the node exit, so it is only logged
                // here.
                Err(error) => return error!(%error, "cannot remove the data that a restore replaced"),
            }
        }
    }
}

/// Returns `wait` in normal builds, and zero in the simulation. The simulation's only thread must not block,
/// because simulated time does not advance meanwhile.
fn blocking(wait: Duration) -> Duration {
    if cfg!(madsim) { Duration::ZERO } else { wait }
}

#[cfg(test)]
mod tests {
    use aspen_model::{Request, RestoreId, Revision};

    use super::*;
    use crate::apply::batch::{BatchEntry, BatchPayload};
    use crate::apply::tests::restore_steps;
    use crate::files::durability::watermarks::Watermarks;
    use crate::mvcc::table::Table;
    use crate::offline::verify::tests::store::id;
    use crate::state::store::in_memory;

    #[tokio::test]
    async fn views_release_written_layers_although_every_checkpoint_is_deferred() {
        let watermarks = Arc::new(Watermarks::default());
        let state = in_memory(watermarks.clone());
        let store = &state.state;
        let mut views = Vec::new();
        for index in 0..4_u64 {
            let put = BatchPayload::Request(Request::put("k", "v").into());
            store.apply(&[BatchEntry::awaited(id(index), put)]).unwrap();
            views.push(store.view(Revision(1), Duration::from_secs(3_600)));
            // The log's disk is always one entry behind the state.
            watermarks.set_flushed(index.checked_sub(1));
            assert!(!store.checkpoint_within(Duration::ZERO).unwrap());
        }
        assert_eq!(watermarks.checkpointed(), Some(2));
        let newest = Vec::from_iter(store.tables().allocations());
        for view in views {
            assert_eq!(Vec::from_iter(view.tables().unwrap().allocations()), newest);
        }
    }

    #[test]
    fn a_batch_that_fails_after_its_entries_are_applied_is_never_checkpointed() {
        let watermarks = Arc::new(Watermarks::default());
        watermarks.set_flushed(Some(1));
        let state = in_memory(watermarks);
        let store = &state.state;
        let apply = |index, request: Request| {
            store.apply(&[BatchEntry::awaited(id(index), BatchPayload::Request(request.into()))])
        };
        let steps = restore_steps(RestoreId(uuid::Uuid::from_u128(1)), &[vec!["a"]]);
        let [begin, chunk, commit] = <[_; 3]>::try_from(steps).unwrap().map(Request::new);
        apply(0, begin).unwrap();
        apply(1, chunk).unwrap();
        // The commit moves this corrupt row without reading it, and the lease clock then fails on it.
        store.writer().put(Table::StagedLeases, &9_u64.to_be_bytes(), vec![7_u8; 16]);
        assert!(apply(2, commit).is_err());
        assert!(!store.checkpoint().unwrap(), "entry 2 is not in the flushed log");
    }
}
