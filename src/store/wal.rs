//! The Raft log on disk. It stores entries, votes, and the IDs of the last committed and last purged entries
//! as records in segment files (`wal/format.rs`).
//!
//! A call that changes the log updates the in-memory view (`wal/view.rs`) at once, and queues the write. A
//! vote is the exception: it enters the view only once it is on disk. One thread owns the files, and writes
//! the queued changes in batches, each with one write and one sync. Votes, appends, truncations and purges
//! share one queue, because reordering them loses data.
//!
//! The log must never report a write as done before it is on disk. It must never write again after a write
//! failed, because the disk's content is then unknown.
//!
//! # Invariants
//!
//! - An append returns at once unless [`MemorySizes::log_queue_bytes`] are queued.
//! - A write holds at most `BATCH_MAX_BYTES`, unless one change is larger.
//! - The committed ID on disk never refers to an entry that is not on disk.
//! - The log is never purged past the state machine's last durable checkpoint. The file of a purged segment
//!   is reused or removed.

mod error;
mod files;
mod format;
mod index;
mod open;
mod queue;
mod reader;
mod replay;
mod scrub;
mod segment;
mod thread;
pub(crate) mod view;
mod writer;

pub(crate) mod force_new_cluster;
pub(crate) mod import;
pub(crate) mod verify;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use tokio::sync::{Notify, oneshot};
use tracing::debug;

pub use self::error::OpenLogError;
#[cfg(test)]
pub(super) use format::claim_newer;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) use format::{Record, write_for_fuzzing, write_of};
pub use open::exists;
pub(super) use open::unfinished;
pub use reader::DiskLogReader;
pub(crate) use reader::Slot;
pub(super) use scrub::{LogScrub, ScrubPosition};
pub use view::half_open;

use self::files::Files;
use self::index::LogCatalog;
use self::queue::{LogChange, Queued};
use self::thread::Running;
use self::view::{LogError, LogView, entry_bytes};
use self::writer::Writer;
use crate::files::corruption::CorruptionAlarm;
use crate::files::disk::{Disk, RealDisk};
use crate::files::durability::watermarks::Watermarks;
use crate::memory::MemorySizes;
use crate::mutex::lock;
#[cfg(madsim)]
use crate::testing::planted::{self, Bug};
use crate::types::{Entry, LogId, TypeConfig, Vote};

/// The log's directory in a data directory. Must stay stable.
pub const LOG_DIR: &str = "raft-log";

/// The most bytes of entries in one write, unless a single entry is larger. Writing this much takes about as
/// long as a sync, so larger writes would gain little. The limit is small in tests, so that an append is
/// split into several writes, and a simulated power cut can fall between them.
const BATCH_MAX_BYTES: usize = if cfg!(test) { 16 * 1024 } else { 2 * 1024 * 1024 };

const _: () = assert!(BATCH_MAX_BYTES < MemorySizes::within(0).log_queue_bytes);

/// The Raft log, stored in segment files by a writer thread. Dropping it waits until the thread has written
/// all queued changes and exited.
#[derive(Debug)]
pub struct DiskLog {
    shared: Arc<Shared>,
    running: Running,
}

/// The state that the log, its readers and its thread share.
#[derive(Debug)]
struct Shared {
    path: PathBuf,
    alarm: CorruptionAlarm,
    watermarks: Arc<Watermarks>,
    state: Mutex<State>,
    /// Notified whenever the writer thread has finished a write or has failed. It wakes appends that wait for
    /// space in the queue.
    drained: Notify,
}

#[derive(Debug)]
struct State {
    view: LogView,
    /// The segments and the location of each entry in them, as of the last synced write.
    catalog: LogCatalog,
    /// The queue to the writer thread, or `None` once the log is dropped. Changes are sent while the lock on
    /// this struct is held, so that they are queued in the order in which they changed the in-memory view.
    queue: Option<queue::Sender>,
    queued_bytes: usize,
    memory: MemorySizes,
    failure: Option<Arc<str>>,
    #[cfg(test)]
    observed: tests::Observed,
}

impl DiskLog {
    /// Opens the log in the directory `path`, or creates an empty log if there is none. It blocks on the
    /// disk, so call it on a thread that may block.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be opened, is corrupt or is not a log segment, or if a part of the log is
    /// missing.
    pub fn open(path: &Path, watermarks: Arc<Watermarks>) -> Result<Self, OpenLogError> {
        Self::open_on(Arc::new(RealDisk), path, watermarks)
    }

    /// Like [`Self::open`], but on the given disk.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_on(
        disk: Arc<dyn Disk>,
        path: &Path,
        watermarks: Arc<Watermarks>,
    ) -> Result<Self, OpenLogError> {
        let (files, catalog) = Files::open(&disk, path)?;
        let files = files.watched_by(Arc::clone(&watermarks));
        let view = open::view_of(&catalog)?;
        watermarks.set_flushed(view.flushed());
        let (queue, changes) = queue::channel();
        let state = State {
            view,
            catalog,
            queue: Some(queue),
            queued_bytes: 0,
            memory: MemorySizes::LARGEST,
            failure: None,
            #[cfg(test)]
            observed: tests::Observed::default(),
        };
        let shared = Arc::new(Shared {
            path: path.to_owned(),
            alarm: CorruptionAlarm::default(),
            watermarks,
            state: Mutex::new(state),
            drained: Notify::new(),
        });
        let writer = Writer::new(Arc::clone(&shared), files);
        #[cfg(not(madsim))]
        let running = Running::start(writer, changes);
        #[cfg(madsim)]
        let running = Running::start(writer, changes, disk);
        Ok(Self { shared, running: running.map_err(OpenLogError::Thread)? })
    }

    /// Sets the limits on how many bytes of entries the log holds in memory.
    #[must_use]
    pub fn within(self, memory: MemorySizes) -> Self {
        self.shared.lock().memory = memory;
        self
    }

    /// Returns a handle for reading log entries, which may outlive this `DiskLog`.
    pub fn reader(&self) -> DiskLogReader {
        DiskLogReader::new(Arc::clone(&self.shared))
    }

    /// The index up to which the log is purged.
    pub fn purged_index(&self) -> Option<u64> {
        self.shared.lock().view.purged().map(|purged| purged.index)
    }

    /// The ID of the last entry, or of the last purged entry if the log is empty.
    pub fn last_log_id(&self) -> Option<LogId> {
        self.shared.lock().view.last()
    }

    /// The alarm that is raised when a read finds corruption or a disk failure, or the writer panics.
    pub fn alarm(&self) -> CorruptionAlarm {
        self.shared.alarm.clone()
    }

    pub(super) fn scrub(&self) -> LogScrub {
        LogScrub::new(Arc::clone(&self.shared))
    }

    /// Waits until less than `log_queue_bytes` are queued for the writer thread, or until the log has failed.
    async fn room_in_queue(&self) {
        loop {
            let drained = self.shared.drained.notified();
            {
                let state = self.shared.lock();
                if state.queued_bytes < state.memory.log_queue_bytes || state.failure.is_some() {
                    return;
                }
            }
            drained.await;
        }
    }

    /// Returns the ID up to which the log may be purged now: `to`, or the last entry in the state's
    /// checkpoint if that is lower. Returns `None` if nothing can be purged. Any entries that remain up to
    /// `to` are left for a later purge.
    async fn purgeable(&self, to: LogId) -> Result<Option<LogId>, LogError> {
        let durable = self.shared.watermarks.checkpointed();
        #[cfg(madsim)]
        let durable = match planted::has(Bug::PurgePastCheckpoint) {
            true => durable.max(Some(to.index)),
            false => durable,
        };
        let (indexes, purged) = {
            let state = self.shared.lock();
            state.check()?;
            (state.view.indexes(), state.view.purged())
        };
        if purged.is_some_and(|purged| purged.index >= to.index) {
            return Ok(None);
        }
        if durable >= Some(to.index) {
            return Ok(Some(to));
        }
        if to.index >= indexes.end {
            return Err(LogError::PurgesUnsavedState { index: to.index, next: indexes.end, durable });
        }
        debug!(asked = to.index, durable, "purging the log only up to the last checkpoint");
        let Some(index) = durable.filter(|index| indexes.contains(index)) else { return Ok(None) };
        let entries = self.reader().read(index..index + 1, usize::MAX).await?;
        Ok(entries.first().map(|entry| entry.log_id))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl State {
    /// Returns an error if an earlier write has failed. The log refuses all work from then on.
    fn check(&self) -> Result<(), LogError> {
        self.failure.as_ref().map_or(Ok(()), |failure| Err(LogError::Failed(Arc::clone(failure))))
    }

    /// Queues a change for the writer thread. The caller must already have applied the change to the
    /// in-memory view, unless the change is a vote.
    fn send(&mut self, change: LogChange) {
        let position = match &change {
            // A long append is split into several writes, and the view may already hold all of its entries.
            // So use the position of this write's last entry instead of the view's end.
            LogChange::Append { entries, .. } => {
                entries.last().map_or(self.view.position(), |last| self.view.position_at(last.log_id.index))
            }
            _ => self.view.position(),
        };
        let queued = Queued { position, bytes: change.bytes(), change };
        self.queued_bytes += queued.bytes;
        #[cfg(test)]
        self.observed.count_sent();
        self.queue
            .as_ref()
            .expect("only the log itself sends, and it is not dropped")
            .send(queued)
            .expect("the thread receives until it fails, which was checked under this lock");
    }

    /// Queues entries in batches that each fit into one write. The last batch carries the callback.
    fn send_entries(&mut self, entries: Vec<Entry>, callback: IOFlushed<TypeConfig>) {
        let mut piece = Vec::new();
        let mut piece_bytes = 0;
        for entry in entries {
            let bytes = entry_bytes(&entry);
            if !piece.is_empty() && piece_bytes + bytes > BATCH_MAX_BYTES {
                let entries = std::mem::take(&mut piece);
                self.send(LogChange::Append { entries, bytes: piece_bytes, callback: IOFlushed::noop() });
                piece_bytes = 0;
            }
            piece.push(entry);
            piece_bytes += bytes;
        }
        self.send(LogChange::Append { entries: piece, bytes: piece_bytes, callback });
    }
}

impl RaftLogStorage<TypeConfig> for DiskLog {
    type LogReader = DiskLogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.shared.lock();
        Ok(LogState { last_purged_log_id: state.view.purged(), last_log_id: state.view.last() })
    }

    async fn get_log_reader(&mut self) -> DiskLogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let written = {
            let mut state = self.shared.lock();
            state.check()?;
            let (ack, written) = oneshot::channel();
            state.send(LogChange::SaveVote { vote: *vote, ack });
            written
        };
        Ok(acknowledged(written).await?)
    }

    /// Updates the committed ID only in memory. The writer stores the newest one with its next write.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut state = self.shared.lock();
        state.check()?;
        state.view.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.lock().view.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.room_in_queue().await;
        let mut state = self.shared.lock();
        state.check()?;
        state.view.append(&entries)?;
        state.send_entries(entries, callback);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        #[cfg(madsim)]
        let last = match last {
            Some(last) if planted::has(Bug::TruncationOffByOne) => {
                Some(LogId { index: last.index + 1, ..last })
            }
            last => last,
        };
        let written = {
            let mut state = self.shared.lock();
            state.check()?;
            if !state.view.truncate_after(last)? {
                return Ok(());
            }
            // Lower the flushed index, which limits how far a checkpoint of the state may go, before the
            // entries are removed from the disk. Otherwise a checkpoint could include entries that the log on
            // disk no longer has.
            self.shared.watermarks.set_flushed(state.view.flushed());
            let (ack, written) = oneshot::channel();
            let next = state.view.indexes().end;
            state.send(LogChange::Truncate { next, ack });
            written
        };
        Ok(acknowledged(written).await?)
    }

    /// Queues the purge and returns before it is on disk, because Raft is blocked until this call returns.
    async fn purge(&mut self, to: LogId) -> Result<(), io::Error> {
        let Some(to) = self.purgeable(to).await? else { return Ok(()) };
        let is_checkpointed = Some(to.index) <= self.shared.watermarks.checkpointed();
        #[cfg(madsim)]
        let is_checkpointed = is_checkpointed || planted::skips_assertions();
        assert!(is_checkpointed, "a purge never passes the checkpoint");
        let mut state = self.shared.lock();
        state.check()?;
        state.view.purge(to);
        state.send(LogChange::Purge { to });
        Ok(())
    }
}

impl Drop for DiskLog {
    /// Blocks until all that is queued is on disk.
    fn drop(&mut self) {
        // A failed check poisons the lock, and then drops the log. A second panic would abort the process.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner).queue = None;
        self.running.join();
    }
}

async fn acknowledged(written: oneshot::Receiver<Result<(), LogError>>) -> Result<(), LogError> {
    written.await.expect("the thread answers every change, and a failure answers those that are left")
}
