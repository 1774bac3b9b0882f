//! The timeouts of Raft.

/// Timings of the protocol, in milliseconds. They must fit the links between the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimings {
    /// Between two heartbeats of a leader.
    pub heartbeat_interval_ms: u64,
    /// The least time between two elections.
    pub election_timeout_min_ms: u64,
    /// The leader's lease: no voter elects another one within this time after it has heard the leader.
    pub election_timeout_max_ms: u64,
    /// Between the last start of a member and a higher cluster version.
    pub version_raised_after_ms: u64,
}

impl RaftTimings {
    /// Time for a follower to answer a heartbeat. openraft wants it below the least election timeout.
    pub fn heartbeat_timeout_ms(&self) -> u64 {
        (self.election_timeout_min_ms * 3 / 4).max(self.heartbeat_interval_ms)
    }

    /// How long a leader may go without a quorum's acknowledgement before it stops taking writes.
    pub fn quorum_lost_after_ms(&self) -> u64 {
        self.election_timeout_max_ms * 2
    }
}
