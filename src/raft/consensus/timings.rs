//! The timeouts of Raft, and those of the network below it.

use std::time::Duration;

/// The longest fsync that Raft is designed to tolerate. Up to this duration, elections still succeed and a
/// leader stays in office, whichever `RaftTimings` are configured.
pub(crate) const SYNC_TOLERATED: Duration = Duration::from_secs(2);

/// Raft's heartbeat interval and timeouts, in milliseconds. They must suit the latency of the network between
/// the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimings {
    /// The time between two heartbeats of a leader.
    pub heartbeat_interval_ms: u64,
    /// The lower end of the range from which openraft picks its random election timeout.
    pub election_timeout_min_ms: u64,
    /// The upper end of the election timeout range, which is also the leader's lease. After hearing from the
    /// leader, a voter does not vote for another node for this long.
    pub election_timeout_max_ms: u64,
    /// If set, the cluster version (which enables a release's new features) is raised this long after the
    /// most recent start of any member. If `None`, it is raised at the end of the downgrade window: the time
    /// after an upgrade in which members can still return to the older release.
    pub version_raised_after_ms: Option<u64>,
}

impl RaftTimings {
    /// Time for a follower to answer a heartbeat. openraft requires it to be below the minimum election
    /// timeout.
    pub fn heartbeat_timeout_ms(&self) -> u64 {
        (self.election_timeout_min_ms * 3 / 4).max(self.heartbeat_interval_ms)
    }

    /// How long a leader may go without a quorum's acknowledgement before it stops taking writes.
    pub fn quorum_lost_after_ms(&self) -> u64 {
        self.election_timeout_max_ms * 2
    }
}

/// The transport's timeouts, which depend on the kind of link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkTimeouts {
    /// A connection on which nothing arrives for this long is closed.
    pub idle: Duration,
    /// The time between two keep-alives.
    pub keep_alive: Duration,
    /// A path (one pair of addresses) on which nothing arrives for this long is abandoned.
    pub path_idle: Duration,
    /// The timeout for setting up a connection, including the hello, which is the first message on it.
    pub connect: Duration,
    /// The timeout for the reply to a short request, such as a heartbeat.
    pub rpc: Duration,
    /// The timeout for the next reply on a stream of appends, or for the next chunk of a snapshot. It is long
    /// enough to include an fsync.
    pub stall: Duration,
}

impl LinkTimeouts {
    /// Returns the timeouts for nodes in one local network.
    pub fn lan() -> Self {
        Self {
            idle: Duration::from_secs(3),
            keep_alive: Duration::from_secs(1),
            path_idle: Duration::from_secs(2),
            connect: Duration::from_secs(3),
            rpc: Duration::from_secs(1),
            stall: Duration::from_secs(5),
        }
    }

    /// Returns the timeouts for nodes at several sites, and for links over relays.
    pub fn wan() -> Self {
        Self {
            idle: Duration::from_secs(10),
            keep_alive: Duration::from_secs(2),
            path_idle: Duration::from_secs(6),
            connect: Duration::from_secs(10),
            rpc: Duration::from_secs(4),
            stall: Duration::from_secs(15),
        }
    }
}
