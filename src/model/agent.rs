//! The requests to a node's agent, and the agent's answers. The agent is the component of each node that
//! reports its status and runs operations on it, such as making a snapshot.
//!
//! Both are sent between nodes as JSON. The reply itself, and a node's report, are in `status/report.rs`.

use serde::{Deserialize, Serialize};

use super::{NodeId, code};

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

/// The default of the setting `leader_priority`.
pub const LEADER_PRIORITY_DEFAULT: u32 = 1;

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

/// Whether the network path from one node to another is direct or relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathType {
    /// Packets go straight to the other node.
    Direct,
    /// Packets go through a relay.
    Relay,
}

impl PathType {
    /// The type as a word, the same as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Relay => "relay",
        }
    }
}

/// The network path from one node to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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

/// A snapshot was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotMade {
    /// The node that made the snapshot.
    pub node_id: NodeId,
    /// The last log index that the snapshot covers; absent if no entry has been applied.
    pub snapshot_index: Option<u64>,
}

/// The result of defragmenting a node's database file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FilesCompacted {
    /// The node whose state file was defragmented.
    pub node_id: NodeId,
    /// The file's size before the defragmentation.
    pub before_bytes: u64,
    /// The file's size now.
    pub after_bytes: u64,
}

/// The leader after an election or a leadership transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Election {
    /// The node that was asked to campaign, or to transfer its leadership.
    pub node_id: NodeId,
    /// The leader as the node `node_id` knows it afterwards, if there is one.
    pub leader: Option<NodeId>,
    /// The node's current term.
    pub term: u64,
}

/// The result of changing a node's log filter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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
#[non_exhaustive]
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
    fn a_request_that_is_not_known_is_an_error_and_no_panic() {
        let request = serde_json::from_str::<AgentRequest>(r#"{"make_coffee":{}}"#);
        assert!(request.unwrap_err().to_string().contains("make_coffee"));
        let request = serde_json::from_str::<AgentRequest>(r#"{"transfer_leader":{"to":2,"within_ms":5}}"#);
        assert!(request.unwrap_err().to_string().contains("within_ms"), "it would be done without that");
    }
}
