//! Wraps Raft's log store to measure how long it takes to save a vote. The wrapper reports each saved vote
//! and that duration to [`Elections`] before Raft continues.

use std::io;
use std::sync::Arc;

use aspen_store::types::{Entry, LogId, TypeConfig, Vote};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use tokio::time::Instant;

use super::apply_from_log::Placeholders;
use super::elections::Elections;

pub(super) struct TimedLog<L> {
    pub(super) log: L,
    pub(super) elections: Arc<Elections>,
}

impl<L: RaftLogStorage<TypeConfig>> RaftLogStorage<TypeConfig> for TimedLog<L> {
    type LogReader = Placeholders<L::LogReader>;

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let began = Instant::now();
        self.elections.note_saving();
        self.log.save_vote(vote).await?;
        self.elections.note_saved(*vote, began.elapsed());
        Ok(())
    }

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        Placeholders(self.log.get_log_reader().await)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, to: LogId) -> io::Result<()> {
        self.log.purge(to).await
    }
}
