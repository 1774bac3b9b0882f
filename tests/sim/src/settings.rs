//! What one run is made of, drawn from its seed by its scenario.

use std::time::Duration;

use aspen_raft::consensus::timings::{LinkTimeouts, RaftTimings};
use serde::{Deserialize, Serialize};

use crate::nemesis::Fault;

/// See the module.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// Nodes that vote at the beginning.
    pub voters: u64,
    /// Clients that read and write.
    pub clients: u64,
    /// Bounds of the pause between two operations of a client, in milliseconds.
    pub think_ms: (u64, u64),
    /// Time with faults, in milliseconds.
    pub faulty_ms: u64,
    /// Bounds of the pause between two faults, in milliseconds.
    pub fault_every_ms: (u64, u64),
    /// Faults that may come, each as often as it stands here.
    pub faults: Vec<Fault>,
    /// Between two heartbeats of a leader.
    pub heartbeat_ms: u64,
    /// Bounds of the time without a leader before an election, in milliseconds.
    pub election_ms: (u64, u64),
    /// Applied entries after which a snapshot is made.
    pub snapshot_every: u64,
    /// Log entries kept although a snapshot covers them.
    pub log_kept: u64,
    /// Lag after which a follower is sent a snapshot.
    pub lag_max: u64,
    /// Between two checkpoints of the state, in milliseconds.
    pub checkpoint_ms: u64,
    /// Revisions of history that are kept.
    pub keep_revisions: u64,
    /// Bounds of the delay of one message, in milliseconds.
    pub delay_ms: (u64, u64),
    /// Bounds of the time that a sync takes, in milliseconds.
    pub sync_ms: (u64, u64),
    /// Whether the network has the real transport's timeouts. Shorter ones fit more faults into a run.
    #[serde(default)]
    pub has_real_timeouts: bool,
    /// Whether each node has a guard, which notices rollbacks and delays its first election.
    #[serde(default)]
    pub is_guarded: bool,
    /// Whether nodes that are given their IDs exchange vouchers, as hosts do. A member that has missed
    /// several joins needs them.
    #[serde(default)]
    pub has_vouchers: bool,
}

impl Settings {
    /// The network's timeouts.
    pub fn link_timeouts(&self) -> LinkTimeouts {
        let (real, ms) = (LinkTimeouts::lan(), Duration::from_millis);
        match self.has_real_timeouts {
            true => real,
            false => LinkTimeouts { connect: ms(300), rpc: ms(400), stall: ms(400), idle: ms(2_000), ..real },
        }
    }

    /// Pause between two checks of the invariants. It scales with the timeouts, as the length of a run does.
    pub fn check_interval(&self) -> Duration {
        self.link_timeouts().stall / 80
    }

    /// The protocol's timings.
    pub fn timings(&self) -> RaftTimings {
        RaftTimings {
            heartbeat_interval_ms: self.heartbeat_ms,
            election_timeout_min_ms: self.election_ms.0,
            election_timeout_max_ms: self.election_ms.1,
            version_raised_after_ms: Some(1_000),
        }
    }
}
