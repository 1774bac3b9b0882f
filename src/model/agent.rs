//! The requests to a node's agent, and the agent's answers. The agent is the component of each node that
//! reports its status and runs operations on it, such as making a snapshot.
//!
//! Both are sent between nodes as JSON. These types are released, and cannot grow: a report's new fields go
//! into `status/report.rs`.

use serde::{Deserialize, Serialize};

use super::{
    Activity, ClusterStatus, Declaration, DiskStatus, Finding, NodeId, NodeState, Revision, Role, code,
};

/// A request to one particular node to report its status or run an operation. The node's agent component
/// handles it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AgentRequest {
    /// Report the node's status.
    Report,
    /// Make a Raft snapshot of the node's state now.
    Snapshot,
    /// Defragment the node's database, by copying its contents into a smaller file.
    CompactFiles,
    /// Campaign for the leadership.
    Elect,
    /// Transfer the leadership to another voter.
    TransferLeader {
        /// The voter that should lead. If it is absent, the leader chooses the responsive voter with the
        /// longest log, and prefers those with healthy disks.
        to: Option<NodeId>,
    },
    /// Change the log filter.
    SetLogFilter {
        /// The new filter. If it is absent, the configured filter is restored.
        filter: Option<String>,
    },
    /// Collect a support bundle, which has everything that is needed to diagnose the node.
    SupportBundle,
    /// Report the node's load in the last minutes.
    Activity,
}

/// A node's answer to an `AgentRequest`. Each variant answers the request variant of the same name.
/// [`status::AgentReply`](crate::status::AgentReply) has the reports of later releases.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentReply {
    /// The node's status.
    Report(Box<NodeReport>),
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

/// A node's status, as the node itself reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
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
    /// Settings and measurements of the node that the choice of a leader and `aspen doctor` depend on. Absent
    /// if the node runs an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals: Option<NodeVitals>,
}

/// The default of the setting `leader_priority`. It also applies to a node whose version lacks that setting.
pub const LEADER_PRIORITY_DEFAULT: u32 = 1;

/// Settings and measurements of a node that other members act on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVitals {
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
    #[serde(default)]
    pub lag_ms: u64,
    /// What the node's settings say about its machine and the cluster's intended members. Absent if the node
    /// runs an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<Declaration>,
    /// The problems that only this node can see. On the leader, they include the membership changes that it
    /// is making or waiting to make.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

/// A member's progress in a coordinated restart, in which members restart one after another. The variant
/// names are sent as JSON, and must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartTurn {
    /// The member is serving, and waits for other members to restart first.
    Waiting,
    /// The member has claimed the next turn to restart. It polls the other members once more, and then stops
    /// unless one of them must restart first.
    Claimed,
}

impl NodeReport {
    /// Sets `lag_entries` to the number of log entries up to the index `committed` that the node has not
    /// applied. Pass the highest committed index that any node knows.
    pub fn count_lag_from(&mut self, committed: Option<u64>) {
        let behind = |index: Option<u64>| index.map_or(0, |index| index + 1);
        self.lag_entries = behind(committed).saturating_sub(behind(self.applied_index));
    }
}

/// Whether the network path from one node to another is direct or relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathType {
    /// Packets go straight to the other node.
    Direct,
    /// Packets go through a relay.
    Relay,
}

/// The network path from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPath {
    /// The other node.
    pub node_id: NodeId,
    /// The type of the path in use; absent if there is no connection.
    pub path_type: Option<PathType>,
    /// The address or the relay to which packets are sent.
    pub path: Option<String>,
    /// The path's round-trip time, in microseconds.
    pub rtt_us: Option<u64>,
    /// Why the last attempt to connect failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// A member as another node sees it: either the member's own report, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    /// The member.
    pub node_id: NodeId,
    /// False if the member could not be reached to ask for its report. It can be true although `report` is
    /// absent, for example if the member answered with an error.
    pub reachable: bool,
    /// When the member was last known to be reachable, in milliseconds since 1970. If it never was, this is
    /// when this process began trying to reach it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_since_ms: Option<u64>,
    /// Why there is no report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The member's own report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<NodeReport>,
}

/// The cluster as one node sees it, with each member's own report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterOverview {
    /// The cluster as the answering node sees it.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// Each member's own report, or the reason why there is none, ordered by node ID. Empty in the answer of
    /// an older node.
    #[serde(default)]
    pub nodes: Vec<NodeView>,
}

/// A snapshot was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMade {
    /// The node that made the snapshot.
    pub node_id: NodeId,
    /// The last log index that the snapshot covers; absent if no entry has been applied.
    pub snapshot_index: Option<u64>,
}

/// The result of defragmenting a node's database file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesCompacted {
    /// The node whose state file was defragmented.
    pub node_id: NodeId,
    /// The file's size before the defragmentation.
    pub before_bytes: u64,
    /// The file's size now.
    pub after_bytes: u64,
}

/// The leader after an election or a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The node that was asked to campaign, or to transfer its leadership.
    pub node_id: NodeId,
    /// The leader as the node `node_id` knows it afterwards, if there is one.
    pub leader: Option<NodeId>,
    /// The node's current term.
    pub term: u64,
}

/// The result of changing a node's log filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogFilterSet {
    /// The node whose log filter was changed.
    pub node_id: NodeId,
    /// The new filter.
    pub filter: String,
    /// The previous filter.
    pub before: String,
}

/// Why a request to one particular node (an `AgentRequest`) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentError {
    /// The node is not a member of the cluster.
    #[error("node {node_id} is not a member of the cluster")]
    NotAMember {
        /// The node that the request was addressed to.
        node_id: NodeId,
    },
    /// The node's agent cannot be reached. The request was not sent.
    #[error("the agent of node {node_id} cannot be reached: {reason}")]
    Unreachable {
        /// The node that cannot be reached.
        node_id: NodeId,
        /// Since when it has been unreachable, in milliseconds since 1970.
        since_ms: u64,
        /// Why it cannot be reached.
        reason: String,
    },
    /// The node's agent did not answer in time. The operation may still complete.
    #[error(
        "the agent of node {node_id} did not respond within {waited_ms} ms; the operation may still complete"
    )]
    NoAnswer {
        /// The node that did not answer.
        node_id: NodeId,
        /// How long the caller waited.
        waited_ms: u64,
    },
    /// The node refused the request, because it is at its limit of concurrent `AgentRequest`s.
    #[error("the agent of node {node_id} is at its limit of {in_work} requests in flight")]
    Busy {
        /// The node that refused the request.
        node_id: NodeId,
        /// The number of requests in flight, which is the limit.
        in_work: usize,
    },
    /// The node runs a version that does not know the request.
    #[error("node {node_id} runs version {version}, which does not support this request: {reason}")]
    NotUnderstood {
        /// The node that does not know the request.
        node_id: NodeId,
        /// The version of Aspen that the node runs.
        version: String,
        /// Why it could not decode the request.
        reason: String,
    },
    /// The log filter is invalid.
    #[error("invalid log filter '{filter}': {reason}")]
    BadLogFilter {
        /// The filter.
        filter: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The node cannot transfer the leadership, because it is not the leader.
    #[error("node {node_id} is not the leader{}", leader_hint(*.leader))]
    NotLeading {
        /// The node that was asked to transfer the leadership.
        node_id: NodeId,
        /// The leader, if the node knows one.
        leader: Option<NodeId>,
    },
    /// The target of a leadership transfer is not another voter.
    #[error("node {node_id} cannot transfer leadership to node {to}: the target must be another voter")]
    NotAVoter {
        /// The node that leads.
        node_id: NodeId,
        /// The requested target.
        to: NodeId,
    },
    /// The leadership stayed where it was, or went to another node than the requested one.
    #[error("leadership was not transferred as requested, and node {node_id} is the leader: {reason}")]
    NotHandedOver {
        /// The node that leads.
        node_id: NodeId,
        /// Why the transfer failed.
        reason: String,
    },
    /// The operation has started, but did not finish in time. It may still complete.
    #[error("{what} on node {node_id} has not finished after {waited_ms} ms; it may still complete")]
    NotDone {
        /// The node on which the operation runs.
        node_id: NodeId,
        /// The operation, such as "a snapshot".
        what: String,
        /// How long the node waited for the operation to finish.
        waited_ms: u64,
    },
    /// The operation failed.
    #[error("{what} on node {node_id} failed: {reason}")]
    Failed {
        /// The node on which the operation failed.
        node_id: NodeId,
        /// The operation, such as "a snapshot".
        what: String,
        /// Why it failed.
        reason: String,
    },
    /// The configured backend does not support operations on individual nodes.
    #[error("the '{backend}' backend does not support operations on individual nodes")]
    UnsupportedByBackend {
        /// The name of the configured backend, such as `hiqlite`.
        backend: String,
    },
    /// The node has served the request, but runs a version whose answer this build cannot decode.
    #[error("this version cannot decode the response of node {node_id}: {reason}")]
    AnswerNotUnderstood {
        /// The node that sent the answer.
        node_id: NodeId,
        /// The decoding error.
        reason: String,
    },
}

impl AgentError {
    /// The error's stable name.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotAMember { .. } => "unknown_node",
            Self::Unreachable { .. } => code::NODE_UNREACHABLE,
            Self::NoAnswer { .. } => code::NODE_SILENT,
            Self::Busy { .. } => code::NODE_BUSY,
            Self::NotUnderstood { .. } | Self::AnswerNotUnderstood { .. } => "node_version",
            Self::BadLogFilter { .. } => "bad_log_filter",
            Self::NotLeading { .. } => "not_leading",
            Self::NotAVoter { .. } => "not_a_voter",
            Self::NotHandedOver { .. } => "not_handed_over",
            Self::NotDone { .. } => "not_done",
            Self::Failed { .. } => "node_failed",
            Self::UnsupportedByBackend { .. } => code::UNSUPPORTED_BY_BACKEND,
        }
    }

    /// What the operator can do about the error.
    pub fn action(&self) -> &'static str {
        match self {
            Self::NotAMember { .. } => "specify a member; `aspen member list` (GET /cluster) lists them",
            Self::Unreachable { .. } => "check the node and the network path to it, or try another member",
            Self::NoAnswer { .. } | Self::NotDone { .. } => {
                "check the outcome with `aspen status` (GET /cluster)"
            }
            Self::Busy { .. } => "try again in a moment",
            Self::NotUnderstood { .. } | Self::AnswerNotUnderstood { .. } => {
                "upgrade all nodes to the same version"
            }
            Self::BadLogFilter { .. } => "use a filter such as info,aspen_transport=debug",
            Self::NotLeading { .. } => "send the request to the leader",
            Self::NotAVoter { .. } => {
                "specify a voter other than the leader; `aspen member list` (GET /cluster) lists them"
            }
            Self::NotHandedOver { .. } => {
                "check which voters respond with `aspen member list`, then try again"
            }
            Self::UnsupportedByBackend { .. } => "use the 'raft' backend for this operation",
            Self::Failed { .. } => "fix the reported cause; the node's log may have details",
        }
    }
}

fn leader_hint(leader: Option<NodeId>) -> String {
    leader.map_or_else(String::new, |leader| format!("; the leader is node {leader}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_counts_from_the_newest_entry_that_is_known_anywhere() {
        let text = r#"{"version":"1","uptime_s":1,"state":"serving","detail":"","role":"follower","term":1,
            "leader":1,"revision":1,"last_log_index":9,"committed_index":7,"applied_index":7,
            "snapshot_index":null,"lag_entries":0,"disk":null,"state_bytes":null,"log_filter":"info",
            "peers":[],"a field of a newer version":1}"#;
        let mut report: NodeReport = serde_json::from_str(text).unwrap();
        report.count_lag_from(Some(12));
        assert_eq!(report.lag_entries, 5);
        report.count_lag_from(Some(3));
        assert_eq!(report.lag_entries, 0, "the others know less");
        report.applied_index = None;
        report.count_lag_from(Some(0));
        assert_eq!(report.lag_entries, 1);
    }

    #[test]
    fn a_request_that_is_not_known_is_an_error_and_no_panic() {
        let request = serde_json::from_str::<AgentRequest>(r#"{"make_coffee":{}}"#);
        assert!(request.unwrap_err().to_string().contains("make_coffee"));
        let request = serde_json::from_str::<AgentRequest>(r#"{"transfer_leader":{"to":2,"within_ms":5}}"#);
        assert!(request.unwrap_err().to_string().contains("within_ms"), "it would be done without that");
    }
}
