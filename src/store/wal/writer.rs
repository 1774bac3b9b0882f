//! The writer of the log's files. It takes the queued changes in batches, and puts each batch on disk with
//! one write and one sync. It then reports the result to the callers that wait for those changes.
//!
//! # Invariants
//!
//! A caller that waits for a change gets exactly one answer: success after the write that holds the change is
//! synced, or the failure that ended the writer.

use std::io;
use std::mem::take;
use std::ops::ControlFlow;
use std::sync::Arc;

use metrics::{Counter, Histogram};
use tracing::error;

use super::files::{Durability, Files, Need};
use super::format::Location;
#[cfg(madsim)]
use super::queue::LogChange;
use super::queue::{Changes, LogDropped, MaxWait, Queued};
use super::segment::Segment;
use super::view::{LogError, Position};
use super::{BATCH_MAX_BYTES, Shared, State};
use crate::files::durability::fsync_monitor::SyncedFile;
use crate::types::LogId;

/// Writes to the log. One thread owns it.
pub(super) struct Writer {
    shared: Arc<Shared>,
    files: Files,
    /// Where the log on disk ends, as of the last synced write.
    position: Position,
    /// The ID of the last committed entry, as it is recorded on disk.
    committed: Option<LogId>,
    /// Segments whose entries are all purged, and whose files wait to be reused or removed.
    unneeded: Vec<Arc<Segment>>,
    entries_total: Counter,
    batch_entries: Histogram,
    #[cfg(test)]
    handled: u64,
}

impl Writer {
    /// Creates the writer for a log that was just opened. It assumes that everything in the log's in-memory
    /// view is already on disk.
    pub(super) fn new(shared: Arc<Shared>, files: Files) -> Self {
        let (position, committed) = {
            let state = shared.lock();
            (state.view.position(), state.view.committed)
        };
        Self {
            shared,
            files,
            position,
            committed,
            unneeded: Vec::new(),
            entries_total: metrics::counter!("aspen_log_entries_total"),
            batch_entries: metrics::histogram!("aspen_log_batch_entries"),
            #[cfg(test)]
            handled: 0,
        }
    }

    /// How long the writer may wait for the next change.
    pub(super) fn max_wait(&mut self) -> MaxWait {
        if self.files.is_unmarked() || self.files.wants_next() {
            return MaxWait::None;
        }
        #[cfg(test)]
        self.shared.tell_settled(self.handled);
        MaxWait::UntilChores
    }

    /// Whether [`Self::turn`] is expected to sync the disk when it is called with `next`. The simulation uses
    /// this to add the time of a sync.
    #[cfg(madsim)]
    pub(super) fn will_sync(&self, next: &Result<Vec<Queued>, LogDropped>) -> bool {
        !self.files.is_unmarked() || next.as_ref().is_ok_and(|batch| !batch.is_empty())
    }

    /// Does one step of the writer: writes the batch in `next`, or does one task of idle work (see `chore`)
    /// if the batch is empty. Returns `Break` once the log was dropped or a write has failed.
    pub(super) fn turn(
        &mut self,
        next: Result<Vec<Queued>, LogDropped>,
        changes: &mut Changes,
    ) -> ControlFlow<()> {
        let is_last = next.is_err();
        let batch = next.unwrap_or_default();
        #[cfg(test)]
        {
            self.handled += batch.len() as u64;
        }
        let watermarks = Arc::clone(&self.shared.watermarks);
        let watch =
            |work: &mut dyn FnMut() -> io::Result<()>| watermarks.syncs().watch(SyncedFile::Log, work);
        let worked = match &batch[..] {
            [] if is_last => watch(&mut || self.save_committed()),
            [] => watch(&mut || self.chore()),
            batch => watch(&mut || self.write(batch)),
        };
        if let Err(error) = worked {
            self.fail(batch, changes, &error);
            return ControlFlow::Break(());
        }
        // Answer the newest change first. To openraft, a flushed append implies that all older appends are
        // flushed too, so this one answer covers the whole batch. If the oldest came first, openraft would
        // handle it at once, and then wait a millisecond or two before it checks for the next.
        for queued in batch.into_iter().rev() {
            queued.change.answer(Ok(()));
        }
        if !self.unneeded.is_empty() {
            watermarks.syncs().watch(SyncedFile::Log, || self.files.recycle(take(&mut self.unneeded)));
        }
        if self.files.is_next_late()
            && let Err(error) = watch(&mut || self.files.prepare(0, Need::Later))
        {
            self.fail(Vec::new(), changes, &error);
            return ControlFlow::Break(());
        }
        if is_last { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Returns the ID of the last committed entry if that entry is already on disk. Otherwise returns the
    /// committed ID that was last written to disk.
    fn newest_committed(&self) -> Option<LogId> {
        self.shared.lock().view.committed_within(self.position).max(self.committed)
    }

    /// Writes and syncs a batch, and then records in the shared state that the batch is on disk.
    fn write(&mut self, batch: &[Queued]) -> io::Result<()> {
        let committed = self.newest_committed();
        let end = batch.last().expect("a batch is not empty").position;
        assert!(committed.is_none_or(|id| id.index < end.next), "the log on disk holds its committed entry");
        let bytes: usize = batch.iter().map(|queued| queued.bytes).sum();
        assert!(batch.len() == 1 || bytes <= BATCH_MAX_BYTES, "only a single change exceeds a write's limit");
        let start = self.shared.lock().catalog.start;
        let durability = durability(batch);
        let mut locations = Vec::new();
        let watermarks = Arc::clone(&self.shared.watermarks);
        watermarks.syncs().time(SyncedFile::Log, || {
            self.files.write(&start, committed, durability, &mut |write| {
                locations.clear();
                batch.iter().for_each(|queued| queued.change.put(write, &mut locations));
            })
        })?;
        let entries: usize = batch.iter().map(|queued| queued.change.entries()).sum();
        self.entries_total.increment(entries as u64);
        if entries > 0 {
            self.batch_entries.record(entries as f64);
        }
        self.position = end;
        self.committed = committed;
        self.publish(batch, locations);
        Ok(())
    }

    /// Updates the log's shared state after `batch` was synced: records that it is on disk, and the
    /// `locations` of its entries. Then wakes the appends that wait for space in the queue.
    fn publish(&mut self, batch: &[Queued], locations: Vec<Location>) {
        let mut state = self.shared.lock();
        let State { view, catalog, queued_bytes, memory, .. } = &mut *state;
        self.files.take_begun().into_iter().for_each(|segment| catalog.begin(segment));
        catalog.end = self.files.end();
        let mut locations = locations.into_iter();
        for queued in batch {
            queued.change.apply(catalog, &mut locations);
            *queued_bytes -= queued.bytes;
        }
        assert_eq!(catalog.start.next, self.position.next, "changes reach the disk in the view's order");
        self.unneeded = catalog.release();
        view.vote = catalog.start.vote;
        view.saved_committed = self.committed;
        view.set_flushed(self.position);
        view.shrink_tail(memory.log_tail_bytes, self.shared.watermarks.checkpointed());
        self.shared.watermarks.set_flushed(view.flushed());
        #[cfg(test)]
        state.observed.count_sync();
        drop(state);
        self.shared.drained.notify_waiters();
    }

    /// Does the first of these idle tasks that is due:
    ///
    /// - Write the commit marker, which proves that the last write is on disk.
    /// - Do one step of preparing the next segment.
    /// - Drop the checkpointed entries from memory, and sync the ID of the last committed entry.
    fn chore(&mut self) -> io::Result<()> {
        if self.files.is_unmarked() {
            return self.files.write_commit_marker(self.newest_committed(), Durability::Unsynced);
        }
        if self.files.wants_next() {
            return self.files.prepare(0, Need::Later);
        }
        self.files.try_again();
        self.shared.lock().view.shrink_tail(usize::MAX, self.shared.watermarks.checkpointed());
        self.save_committed()
    }

    /// Writes and syncs a commit marker with the newest committed ID, unless such a marker is already synced.
    fn save_committed(&mut self) -> io::Result<()> {
        let committed = self.newest_committed();
        if committed == self.committed && !self.files.is_mark_unsynced() {
            return Ok(());
        }
        let watermarks = Arc::clone(&self.shared.watermarks);
        watermarks
            .syncs()
            .time(SyncedFile::Log, || self.files.write_commit_marker(committed, Durability::Synced))?;
        self.committed = committed;
        let mut state = self.shared.lock();
        state.view.saved_committed = committed;
        #[cfg(test)]
        state.observed.count_sync();
        drop(state);
        self.shared.drained.notify_waiters();
        Ok(())
    }

    /// Raises the log's alarm, which stops the node. A panic does not count as corruption, because the files
    /// may be intact.
    #[cfg(not(madsim))]
    pub(super) fn report_panic(&self, message: &str) {
        use crate::files::corruption::{FaultLocation, StorageFault};

        let problem =
            format!("its writer panicked, which is a bug in Aspen and no fault of the disk: {message}");
        self.shared.alarm.raise(StorageFault::failure(&self.shared.path, FaultLocation::File, problem));
    }

    /// Marks the log as failed, so that it refuses all later changes. Returns `failure` to the callers that
    /// wait for the changes in `batch` and in the queue.
    fn fail(&self, batch: Vec<Queued>, changes: &mut Changes, failure: &io::Error) {
        let failure: Arc<str> = format!("{}: {failure}", self.shared.path.display()).into();
        error!(%failure, "a write to the log failed; the log accepts no more writes");
        // No change can be queued once `failure` is set. So the queue stays empty after it is drained below.
        self.shared.lock().failure = Some(Arc::clone(&failure));
        self.shared.drained.notify_waiters();
        for queued in batch.into_iter().chain(changes.drain()) {
            queued.change.answer(Err(LogError::Failed(Arc::clone(&failure))));
        }
    }
}

/// Whether a batch must be synced before its callers are answered. It always must, unless the simulation has
/// injected a bug.
fn durability(#[cfg_attr(not(madsim), expect(unused_variables))] batch: &[Queued]) -> Durability {
    #[cfg(madsim)]
    {
        use crate::testing::planted::{self, Bug};
        let all = |is: fn(&LogChange) -> bool| batch.iter().all(|queued| is(&queued.change));
        if planted::has(Bug::FlushBeforeSync) && all(|change| matches!(change, LogChange::Append { .. }))
            || planted::has(Bug::VoteNotSynced) && all(|change| matches!(change, LogChange::SaveVote { .. }))
        {
            return Durability::Unsynced;
        }
    }
    Durability::Synced
}
