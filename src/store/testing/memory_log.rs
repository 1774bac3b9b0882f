//! A log in memory, for tests whose clock leaps ahead.
//!
//! It reports everything as flushed at once. It must never be taken for a log that survives its
//! process: a node that uses it comes back as a new one.

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::{Arc, Mutex, OnceLock};

use aspen_model::limits;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use crate::files::durability::watermarks::Watermarks;
use crate::mutex::lock;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use crate::wal::view::{LogError, LogView, half_open};

/// A log in memory, which is its own reader.
#[derive(Clone, Debug)]
pub struct MemoryLog {
    view: Arc<Mutex<LogView>>,
    watermarks: Arc<Watermarks>,
    on_read: Arc<OnceLock<OnRead>>,
}

type Observer = dyn Fn(&[Entry]) + Send + Sync;

struct OnRead(Box<Observer>);

impl Debug for OnRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OnRead")
    }
}

impl MemoryLog {
    /// An empty log.
    pub fn new(watermarks: Arc<Watermarks>) -> Self {
        Self { view: Arc::default(), watermarks, on_read: Arc::default() }
    }

    /// Shows the entries of every later read to a test. Only the first call counts.
    pub fn observe_reads(&self, observe: impl Fn(&[Entry]) + Send + Sync + 'static) {
        self.on_read.get_or_init(|| OnRead(Box::new(observe)));
    }

    fn read(&self, range: &Range<u64>, max_bytes: usize) -> Vec<Entry> {
        let view = lock(&self.view);
        let entries = view.read_tail(&view.clamp(range), max_bytes);
        self.on_read.get().inspect(|OnRead(observe)| observe(&entries));
        entries
    }

    /// Publishes that all there is counts as flushed.
    fn publish(&self, view: &mut LogView) {
        view.set_flushed(view.position());
        self.watermarks.set_flushed(view.flushed());
    }
}

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(&half_open(&range), usize::MAX))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(lock(&self.view).vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let first = lock(&self.view).indexes().start;
        if start < first && start < end {
            return Err(LogError::Purged { index: start, first }.into());
        }
        Ok(self.read(&(start..end), limits::APPEND_BATCH_MAX_BYTES))
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let view = lock(&self.view);
        Ok(LogState { last_purged_log_id: view.purged(), last_log_id: view.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        lock(&self.view).vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        lock(&self.view).committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(lock(&self.view).committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut view = lock(&self.view);
        view.append(&entries)?;
        self.publish(&mut view);
        drop(view);
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let mut view = lock(&self.view);
        view.truncate_after(last)?;
        self.publish(&mut view);
        Ok(())
    }

    /// The state needs no log to replay, since neither survives the process: a purge goes as far as
    /// it is asked to.
    async fn purge(&mut self, to: LogId) -> Result<(), io::Error> {
        let mut view = lock(&self.view);
        if view.purged().is_none_or(|purged| purged.index < to.index) {
            view.purge(to);
            self.publish(&mut view);
        }
        Ok(())
    }
}
