//! Finds the durable position of a stopped node, so that a rolled-back data directory is recognized.

use std::io;

use openraft::storage::RaftStateMachine;

use crate::metadata::rollback::DurablePosition;
use crate::state::StateMachine;
use crate::wal::DiskLog;

impl DurablePosition {
    /// The durable position at which a node stopped. If it stopped right after installing a snapshot, the
    /// state is ahead of the log.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn found_in(log: &DiskLog, state: &mut StateMachine) -> io::Result<Self> {
        let (applied, _) = state.applied_state().await?;
        let snapshot = state.get_current_snapshot().await?.and_then(|snapshot| snapshot.meta.last_log_id);
        let last = [log.last_log_id(), applied, snapshot].into_iter().flatten().max_by_key(|last| last.index);
        Ok(Self { log: last, ..log.reader().reached() })
    }
}
