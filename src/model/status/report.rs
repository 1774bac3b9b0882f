//! The report that each member makes about itself, and sends to the others.

use serde::{Deserialize, Serialize};

use super::Finding;
use crate::{
    Activity, Declaration, DiskStatus, Election, FilesCompacted, LogFilterSet, NodeId, NodeState, PeerPath,
    RestartTurn, Revision, Role, SnapshotMade,
};

/// A node's answer to an [`AgentRequest`](crate::AgentRequest). Each variant answers the request of the same
/// name. It is sent between nodes as JSON, so the names must stay stable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AgentReply {
    /// The node's status.
    Report(Box<MemberReport>),
    /// The snapshot was made.
    Snapshot(SnapshotMade),
    /// The node's database file was defragmented.
    CompactFiles(FilesCompacted),
    /// The result of the election.
    Elect(Election),
    /// The leadership was transferred to another node.
    TransferLeader(Election),
    /// The new log filter is in effect.
    SetLogFilter(LogFilterSet),
    /// The support bundle: a JSON object with the data for diagnosing the node.
    SupportBundle(serde_json::Value),
    /// The node's load in the last minutes.
    Activity(Activity),
}

/// A member as another node sees it: either the member's own report, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberView {
    /// The member.
    pub node_id: NodeId,
    /// False if the member could not be reached to ask for its report. It can be true although `report` is
    /// absent, for example if the member answered with an error.
    pub reachable: bool,
    /// When the member was last known to be reachable, in milliseconds since 1970. If it never was, this is
    /// when this process began trying to reach it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable_since_ms: Option<u64>,
    /// Why there is no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The member's own report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<MemberReport>,
}

impl MemberView {
    /// A member that has sent `report`.
    pub fn with_report(node_id: NodeId, report: MemberReport) -> Self {
        Self { node_id, reachable: true, unreachable_since_ms: None, reason: None, report: Some(report) }
    }

    /// A member that has sent no report. It counts as reachable unless `unreachable_since_ms` is given.
    pub fn without_report(node_id: NodeId, unreachable_since_ms: Option<u64>, reason: String) -> Self {
        let reachable = unreachable_since_ms.is_none();
        Self { node_id, reachable, unreachable_since_ms, reason: Some(reason), report: None }
    }
}

/// A member's status, as the member itself reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberReport {
    /// The version of Aspen that the node runs.
    pub version: String,
    /// Time since its process started, in seconds.
    pub uptime_s: u64,
    /// Whether the node is serving, or why it is not.
    pub state: NodeState,
    /// A human-readable description of the field `state`.
    pub detail: String,
    /// The node's role in Raft.
    pub role: Role,
    /// The node's current Raft term.
    pub term: u64,
    /// The leader that the node knows, if any. This is the node's own ID if it leads.
    pub leader: Option<NodeId>,
    /// The current revision of the key-value store on this node.
    pub revision: Revision,
    /// The index of the last entry in the node's Raft log.
    pub last_log_index: Option<u64>,
    /// The index of the last log entry that the node knows to be committed.
    pub committed_index: Option<u64>,
    /// The index of the last log entry that the node has applied.
    pub applied_index: Option<u64>,
    /// The index of the last log entry that the node's newest snapshot covers.
    pub snapshot_index: Option<u64>,
    /// The number of committed log entries that the node has not applied yet.
    pub lag_entries: u64,
    /// The status of its disk; absent if the node does not monitor its disk.
    pub disk: Option<DiskStatus>,
    /// The size of the node's key-value state on disk; absent if the state is in memory.
    pub state_bytes: Option<u64>,
    /// The filter that currently selects which messages the node logs, such as `info,aspen_transport=debug`.
    pub log_filter: String,
    /// The node's network path to each other node.
    pub peers: Vec<PeerPath>,
    /// The URLs that the node advertises to clients: its setting `advertise_client_urls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    /// Settings and measurements of the node that the choice of a leader and `aspen doctor` depend on.
    pub vitals: Vitals,
}

impl MemberReport {
    /// Sets `lag_entries` to the number of log entries up to the index `committed` that the node has not
    /// applied. Pass the highest committed index that any node knows.
    pub fn count_lag_from(&mut self, committed: Option<u64>) {
        let behind = |index: Option<u64>| index.map_or(0, |index| index + 1);
        self.lag_entries = behind(committed).saturating_sub(behind(self.applied_index));
    }
}

/// Settings and measurements of a node that other members act on, and the problems that it has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    /// The node's setting `leader_priority`, which ranks it in the choice of a leader.
    pub leader_priority: u32,
    /// Whether the node has been asked to stop. It still serves while it finishes its requests.
    pub is_stopping: bool,
    /// The node's progress in a coordinated restart, in which members restart one after another. Absent
    /// unless it was asked for such a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<RestartTurn>,
    /// The node's setting `serve_relay`. Present if the node runs a relay server.
    pub serve_relay: Option<String>,
    /// The node's wall-clock time when it made the report, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The moving average of its log's fsync time, in microseconds; absent before the first fsync.
    pub fsync_us: Option<u64>,
    /// How far the node's applied state lags behind the leader, in milliseconds. The lag starts when the
    /// state was last known to be current. It ends when a majority last confirmed the leader, as far as the
    /// node has heard.
    pub lag_ms: u64,
    /// What the node's settings say about its machine and the cluster's intended members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<Declaration>,
    /// The problems that only this node can see. On the leader, they include the membership changes that it
    /// is making or waiting to make.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}
