//! Writes checkpoints, which make the changes in memory durable.
//!
//! The changes are frozen first, so that entries can be applied and read meanwhile. They are written in one
//! transaction, once the log is flushed up to their last entry.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use aspen_model::ClusterVersion;
use redb::WriteTransaction;
use tracing::{error, warn};

use super::behind::Behind;
use super::{Store, views};
use crate::durability::watermarks::FLUSH_POLL_INTERVAL_MS;
use crate::mvcc::admissions;
use crate::mvcc::error::StateError;
use crate::mvcc::head::Head;
use crate::mvcc::tables::{DiskTables, Tables, Unsaved, raise_format, sweep, write_changes};

/// Time that a checkpoint waits for the log to be flushed up to the applied index. After that, the checkpoint
/// is deferred.
pub(super) const SAVE_LOG_WAIT_MS: u64 = 1_000;

/// Time that a snapshot waits for the log to be flushed up to the applied index. A disk that takes longer is
/// broken.
const SNAPSHOT_LOG_WAIT_MS: u64 = 30_000;

/// Rows that one transaction removes from the tables that a restore has replaced.
const SWEEP_STEP_MAX_ROWS: usize = 4_000;

/// The state of the checkpoint writer.
#[derive(Default)]
pub(super) struct Saving {
    /// The frozen changes that wait to be written, and the index of their last entry.
    frozen: Option<(Unsaved, Option<u64>)>,
    /// The changes that were checkpointed since the running defragmentation began, if there is one.
    pub(super) behind: Option<Behind>,
    has_ended: bool,
}

impl Saving {
    /// Stops all further checkpoints.
    pub(super) fn ends(&mut self) {
        self.has_ended = true;
    }
}

impl Store {
    /// Checkpoints all entries that were applied before this call. Returns false if the log was not flushed
    /// that far within `log_wait`, or if checkpoints have stopped.
    pub(super) fn save(&self, log_wait: Duration) -> Result<bool, StateError> {
        self.with_alarm(|| self.save_in(&mut self.saving(), log_wait))
    }

    /// Writes a checkpoint if the changes in memory have reached their limit, and blocks until it is done.
    pub(super) fn make_room(&self) -> Result<(), StateError> {
        let is_full = || self.writer().backlog_bytes() >= self.options.unsaved_max_bytes;
        while is_full() {
            let mut saving = self.saving();
            // The checkpoint that held the lock may have freed enough memory.
            if !is_full() {
                break;
            }
            let is_saved = self.save_in(&mut saving, Duration::from_millis(SAVE_LOG_WAIT_MS))?;
            // In the simulation nothing changes while this waits.
            if is_saved || saving.has_ended || self.closing.load(Ordering::Relaxed) || cfg!(madsim) {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn save_in(&self, saving: &mut Saving, log_wait: Duration) -> Result<bool, StateError> {
        loop {
            if saving.has_ended {
                return Ok(false);
            }
            // An earlier checkpoint leaves its frozen changes here if its wait for the log times out.
            let is_leftover = saving.frozen.is_some();
            if !is_leftover {
                let mut writer = self.writer();
                if writer.is_partial() {
                    saving.ends();
                    return Ok(false);
                }
                saving.frozen = writer.freeze().map(|changes| (changes, self.marks.applied_index()));
            }
            let Some((changes, last)) = &saving.frozen else { break };
            if !self.log_reaches(*last, log_wait) {
                return Ok(false);
            }
            let handle = self.handle();
            // Committed changes must not be written again after an error or a panic below: a restore would replace its
            // tables a second time, by empty ones.
            saving.has_ended = true;
            if let Err(error) = handle.commit(|transaction| {
                self.update_format(transaction)?;
                write_changes(transaction, changes)
            }) {
                saving.has_ended = false;
                return Err(error);
            }
            self.progress.set_durable(*last);
            self.publish_checkpoint(changes, handle.tables()?);
            let (changes, _) = saving.frozen.take().expect("it was just written");
            if let Some(behind) = &mut saving.behind {
                behind.push(self, &changes);
            }
            saving.has_ended = false;
            self.sweep_if_due()?;
            if !is_leftover {
                break;
            }
        }
        self.progress.count_save();
        self.move_views()?;
        if let Err(error) = self.file_bytes() {
            warn!(%error, "cannot determine the size of state.redb");
        }
        Ok(true)
    }

    /// Gives a file the newest format once the cluster cannot go back to release 7a7473f.
    pub(super) fn update_format(&self, transaction: &WriteTransaction) -> Result<(), StateError> {
        match admissions::cluster_version(&self.admissions())? {
            ClusterVersion::FIRST => Ok(()),
            _ => raise_format(transaction),
        }
    }

    /// Releases the older tables that long replies hold.
    fn move_views(&self) -> Result<(), StateError> {
        let open = self.views.all();
        if !open.is_empty() {
            let tables = self.tables();
            views::move_to(&open, &tables, Head::load(&tables)?.revisions.compacted);
        }
        Ok(())
    }

    /// Publishes tables that read the checkpointed changes from the new `tables` on disk.
    fn publish_checkpoint(&self, written: &Unsaved, tables: Arc<DiskTables>) {
        let mut writer = self.writer();
        writer.saved(written, tables);
        self.publish_tables(&writer);
    }

    /// Waits up to `wait` for the log to be flushed up to `index`. Returns whether it is.
    pub(super) fn log_reaches(&self, index: Option<u64>, wait: Duration) -> bool {
        let deadline = Instant::now() + blocking(wait);
        // A snapshot from a peer is durable without the log that led to it.
        while index > self.progress.flushed().max(self.progress.durable()) {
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
        while !self.log_reaches(self.marks.applied_index(), Duration::ZERO) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(FLUSH_POLL_INTERVAL_MS)).await;
        }
    }

    /// Writes a checkpoint, waiting for the log if necessary, and returns the tables on disk.
    pub(super) fn saved_tables(&self) -> io::Result<Tables> {
        #[cfg(madsim)]
        if crate::testing::planted::has(crate::testing::planted::Bug::PurgePastCheckpoint) {
            return Ok(self.tables());
        }
        self.save_to(|_| {})
    }

    /// Like [`Self::saved_tables`], but also calls `begin` before any later checkpoint can start.
    pub(super) fn save_to(&self, begin: impl FnOnce(&mut Saving)) -> io::Result<Tables> {
        let deadline = Instant::now() + blocking(Duration::from_millis(SNAPSHOT_LOG_WAIT_MS));
        loop {
            if self.closing.load(Ordering::Relaxed) {
                return Err(io::Error::new(io::ErrorKind::Interrupted, "the state is being closed"));
            }
            let mut saving = self.saving();
            if self.save_in(&mut saving, Duration::from_millis(SAVE_LOG_WAIT_MS))? {
                begin(&mut saving);
                return Ok(Tables::on(self.handle().tables()?));
            }
            if saving.has_ended {
                return Err(io::Error::other("the state no longer accepts writes: see the errors above"));
            }
            drop(saving);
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

    /// Removes the rows of tables that a restore has replaced. Checkpoints can run between its steps.
    pub(super) fn sweep(&self) {
        let mut pace = self.pace();
        let mut saved_at = Instant::now();
        while !self.closing.load(Ordering::Relaxed) {
            if self.writer().unsaved_bytes() >= self.options.unsaved_wanted_bytes()
                || saved_at.elapsed() >= self.options.checkpoint_interval
            {
                let Ok(_) = self.save(Duration::from_millis(SAVE_LOG_WAIT_MS)) else { return };
                saved_at = Instant::now();
            }
            let saving = self.saving();
            let swept = self.with_alarm(|| match saving.has_ended || !self.handle().has_discarded()? {
                true => Ok(false),
                false => self.handle().commit(|transaction| sweep(transaction, SWEEP_STEP_MAX_ROWS)),
            });
            match swept {
                Ok(true) => {
                    drop(saving);
                    pace.end_step();
                }
                Ok(false) => return,
                // The alarm, which stops the node, is raised already.
                Err(error) => return error!(%error, "cannot remove the data that a restore replaced"),
            }
        }
    }
}

/// How long a thread may block. In the simulation that is zero, because time does not advance while its only
/// thread blocks.
fn blocking(wait: Duration) -> Duration {
    if cfg!(madsim) { Duration::ZERO } else { wait }
}

#[cfg(test)]
mod tests {
    use aspen_model::{Request, RestoreId};

    use super::*;
    use crate::apply::tests::restore_steps;
    use crate::batch::{BatchEntry, BatchPayload};
    use crate::durability::watermarks::Progress;
    use crate::mvcc::table::Table;
    use crate::offline::verify::tests::store::id;
    use crate::state::store::in_memory;

    #[test]
    fn a_batch_that_fails_after_its_entries_are_applied_is_never_checkpointed() {
        let progress = Arc::new(Progress::default());
        progress.set_flushed(Some(1));
        let state = in_memory(progress);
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
