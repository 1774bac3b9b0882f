//! Asks Raft whether there is a quorum. A member's report can be late although the member acknowledges
//! entries, so missing reports prove no outage.

use std::time::Duration;

use tokio::time::Instant;

use crate::routing::replicated_state::ReplicatedState;

/// What Raft has shown about the quorum, apart from the members' reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quorum {
    /// Only the reports count.
    Unconfirmed,
    /// A majority has just confirmed its leader.
    Confirmed,
}

impl Quorum {
    /// Has the leader confirm with a majority that it leads, as for a linearizable read.
    pub async fn confirm(state: &ReplicatedState, timeout: Duration) -> Self {
        match state.confirmed_index(Instant::now() + timeout).await {
            Ok(_) => Self::Confirmed,
            Err(_) => Self::Unconfirmed,
        }
    }
}
