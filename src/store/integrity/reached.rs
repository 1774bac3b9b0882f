//! Finds up to which log entry a stopped node's data is durable, so that a data directory that was rolled
//! back to an older copy can be recognized.

use std::io;

use openraft::storage::RaftStateMachine;

use crate::metadata::rollback::DurablePosition;
use crate::state::StateMachine;
use crate::wal::DiskLog;

impl DurablePosition {
    /// Returns how far a stopped node's durable data reaches, based on its log and its state. Both are
    /// needed, because the state is ahead of the log if the node stopped right after installing a snapshot.
    ///
    /// # Errors
    ///
    /// If the state cannot be read.
    pub async fn found_in(log: &DiskLog, state: &mut StateMachine) -> io::Result<Self> {
        let (applied, _) = state.applied_state().await?;
        let snapshot = state.get_current_snapshot().await?.and_then(|snapshot| snapshot.meta.last_log_id);
        let last = [log.last_log_id(), applied, snapshot].into_iter().flatten().max_by_key(|last| last.index);
        Ok(Self { log: last, ..log.reader().reached() })
    }
}
