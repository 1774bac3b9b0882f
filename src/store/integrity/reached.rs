//! Finds how far a stopped node had got, so that a data directory that was rolled back is recognised.

use std::io;

use openraft::storage::RaftStateMachine;

use crate::metadata::rollback::Reached;
use crate::state::StateMachine;
use crate::wal::DiskLog;

impl Reached {
    /// How far a node had got when it stopped. Where it stopped right after a snapshot was installed, the state is ahead
    /// of the log.
    ///
    /// # Errors
    /// Where the state cannot be read.
    pub async fn found_in(log: &DiskLog, state: &mut StateMachine) -> io::Result<Self> {
        let (applied, _) = state.applied_state().await?;
        let snapshot = state.get_current_snapshot().await?.and_then(|snapshot| snapshot.meta.last_log_id);
        let last = [log.last_log_id(), applied, snapshot].into_iter().flatten().max_by_key(|last| last.index);
        Ok(Self { log: last, ..log.reader().reached() })
    }
}
