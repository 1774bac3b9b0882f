//! What the agent of a node can be asked for, and what it answers.
//!
//! Both go from node to node as JSON. An answer may get new fields, each with a default; older nodes ignore them. A
//! request never gets one: an older node would do something else than it was asked for. It becomes a new request instead.

use serde::{Deserialize, Serialize};

use super::{Activity, ClusterStatus, Declaration, DiskStatus, Finding, NodeId, NodeState, Revision, Role};

/// What an agent is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum AgentRequest {
    /// How the node is.
    Report,
    /// Make a snapshot of the state now.
    Snapshot,
    /// Copy the state into a smaller file.
    CompactFiles,
    /// Stand for election.
    Elect,
    /// Hand the leadership over.
    TransferLeader {
        /// To this voter; to the fittest if absent.
        to: Option<NodeId>,
    },
    /// Log by another filter.
    SetLogFilter {
        /// The filter; the configured one if absent.
        filter: Option<String>,
    },
    /// All that somebody needs who is to find out what is wrong.
    SupportBundle,
    /// The node's load in the last minutes.
    Activity,
}

/// An agent's answer to a request of the same kind.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentReply {
    /// How the node is.
    Report(Box<NodeReport>),
    /// The snapshot was made.
    Snapshot(SnapshotMade),
    /// The file was made smaller.
    CompactFiles(FilesCompacted),
    /// How the election went.
    Elect(Election),
    /// Another node leads.
    TransferLeader(Election),
    /// The filter is in force.
    SetLogFilter(LogFilterSet),
    /// The bundle, a JSON object.
    SupportBundle(serde_json::Value),
    /// The node's load in the last minutes.
    Activity(Activity),
}

/// A node, as its own agent says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The version of Aspen that it runs.
    pub version: String,
    /// Time since its process started, in seconds.
    pub uptime_s: u64,
    /// What it can do.
    pub state: NodeState,
    /// The state in a sentence.
    pub detail: String,
    /// Its part.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// The leader that it follows, or itself.
    pub leader: Option<NodeId>,
    /// The store's revision on it.
    pub revision: Revision,
    /// Last index of its log.
    pub last_log_index: Option<u64>,
    /// Last index that it knows to be committed.
    pub committed_index: Option<u64>,
    /// Last index that it has applied.
    pub applied_index: Option<u64>,
    /// Last index in its newest snapshot.
    pub snapshot_index: Option<u64>,
    /// Entries that are committed and that it has not applied.
    pub lag_entries: u64,
    /// Its disk; absent if it does not watch it.
    pub disk: Option<DiskStatus>,
    /// What its state takes up on disk; absent if that is in memory.
    pub state_bytes: Option<u64>,
    /// What it logs.
    pub log_filter: String,
    /// How it reaches the others.
    pub peers: Vec<PeerPath>,
    /// Its setting `advertise_client_urls`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
    /// What leader placement and `aspen doctor` need. Absent in the report of an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vitals: Option<NodeVitals>,
}

/// The `leader_priority` of a node that sets none, or whose version has no such setting.
pub const LEADER_PRIORITY_DEFAULT: u32 = 1;

/// Settings and measurements of a node that other members act on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVitals {
    /// Its setting `leader_priority`.
    pub leader_priority: u32,
    /// Whether it was told to stop. It still serves while it finishes its requests.
    pub is_stopping: bool,
    /// Its place among the members that take turns to restart, once it was asked to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<RestartTurn>,
    /// Its setting `serve_relay`.
    pub serve_relay: Option<String>,
    /// Its clock, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The moving average of its log's fsync time, in microseconds; absent before the first fsync.
    pub fsync_us: Option<u64>,
    /// How much older its state is than its newest answer from the leader, in milliseconds.
    #[serde(default)]
    pub lag_ms: u64,
    /// What its settings say about the members. Absent in the report of an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<Declaration>,
    /// The problems that only this node can see. The leader's include what its reconciler does or waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

/// The progress of a member that restarts in turn. The names must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartTurn {
    /// It serves, and waits for other members.
    Waiting,
    /// It stops, unless its next poll finds a member to wait for.
    Claimed,
}

impl NodeReport {
    /// Counts its lag from the newest entry that any node knows to be committed.
    pub fn count_lag_from(&mut self, committed: Option<u64>) {
        let behind = |index: Option<u64>| index.map_or(0, |index| index + 1);
        self.lag_entries = behind(committed).saturating_sub(behind(self.applied_index));
    }
}

/// What leads from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathType {
    /// Packets go straight to the other node.
    Direct,
    /// They go through a relay.
    Relay,
}

/// The way from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPath {
    /// The other node.
    pub node_id: NodeId,
    /// What the path in use is; absent if there is no connection.
    pub path_type: Option<PathType>,
    /// The address or the relay that it leads to.
    pub path: Option<String>,
    /// The time of a round trip on it, in microseconds.
    pub rtt_us: Option<u64>,
    /// Why the last attempt to connect failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// A member as one node gets to see it: its own word, or since when there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    /// The member.
    pub node_id: NodeId,
    /// Whether its agent answered.
    pub reachable: bool,
    /// When it was last known to be reachable, or when this process began to look for it: milliseconds
    /// since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_since_ms: Option<u64>,
    /// Why it is not reachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Its own word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<NodeReport>,
}

/// The cluster as one node sees it, and each member by its own word.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterOverview {
    /// The cluster as the answering node sees it.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// All members, by id. Empty in the answer of an older node.
    #[serde(default)]
    pub nodes: Vec<NodeView>,
}

/// A snapshot was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMade {
    /// The node.
    pub node_id: NodeId,
    /// The last log index that the snapshot covers; absent where nothing has been applied.
    pub snapshot_index: Option<u64>,
}

/// The file of the state was made smaller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesCompacted {
    /// The node.
    pub node_id: NodeId,
    /// What it took up before.
    pub before_bytes: u64,
    /// What it takes up now.
    pub after_bytes: u64,
}

/// Who leads after an operation that may have changed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// The node that was asked.
    pub node_id: NodeId,
    /// Whom it knows to lead.
    pub leader: Option<NodeId>,
    /// In which term.
    pub term: u64,
}

/// A log filter is in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogFilterSet {
    /// The node.
    pub node_id: NodeId,
    /// What is logged now.
    pub filter: String,
    /// What was logged before.
    pub before: String,
}

/// Why an agent did not do what it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentError {
    /// The node is no member.
    #[error("node {node_id} is not a member of the cluster")]
    NotAMember {
        /// The node.
        node_id: NodeId,
    },
    /// There is no way to the node's agent. Nothing was sent.
    #[error("the agent of node {node_id} cannot be reached: {reason}")]
    Unreachable {
        /// The node.
        node_id: NodeId,
        /// Since when, in milliseconds since 1970.
        since_ms: u64,
        /// Why.
        reason: String,
    },
    /// The agent did not answer.
    #[error(
        "the agent of node {node_id} did not respond within {waited_ms} ms; the operation may still complete"
    )]
    NoAnswer {
        /// The node.
        node_id: NodeId,
        /// How long was waited.
        waited_ms: u64,
    },
    /// More requests at a time than an agent takes.
    #[error("the agent of node {node_id} is at its limit of {in_work} requests in flight")]
    Busy {
        /// The node.
        node_id: NodeId,
        /// How many.
        in_work: usize,
    },
    /// The node runs a version that does not know the request.
    #[error("node {node_id} runs version {version}, which does not support this request: {reason}")]
    NotUnderstood {
        /// The node.
        node_id: NodeId,
        /// Its version.
        version: String,
        /// What is wrong.
        reason: String,
    },
    /// A filter that makes no sense.
    #[error("invalid log filter '{filter}': {reason}")]
    BadLogFilter {
        /// The filter.
        filter: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Only a leader can hand over.
    #[error("node {node_id} is not the leader{}", leader_hint(*.leader))]
    NotLeading {
        /// The node.
        node_id: NodeId,
        /// Who does, as far as it knows.
        leader: Option<NodeId>,
    },
    /// The leadership cannot go there.
    #[error("node {node_id} cannot transfer leadership to node {to}: the target must be another voter")]
    NotAVoter {
        /// The node that leads.
        node_id: NodeId,
        /// The node that should.
        to: NodeId,
    },
    /// The leadership stayed where it was, or went to another node than the requested one.
    #[error("leadership was not transferred as requested, and node {node_id} is the leader: {reason}")]
    NotHandedOver {
        /// The node that leads.
        node_id: NodeId,
        /// Why.
        reason: String,
    },
    /// It was begun and is not done yet.
    #[error("{what} on node {node_id} has not finished after {waited_ms} ms; it may still complete")]
    NotDone {
        /// The node.
        node_id: NodeId,
        /// What was begun.
        what: String,
        /// How long was waited.
        waited_ms: u64,
    },
    /// It failed.
    #[error("{what} on node {node_id} failed: {reason}")]
    Failed {
        /// The node.
        node_id: NodeId,
        /// What was tried.
        what: String,
        /// Why.
        reason: String,
    },
    /// The chosen control backend has no agents.
    #[error("the '{backend}' backend does not support operations on individual nodes")]
    UnsupportedByBackend {
        /// The backend.
        backend: String,
    },
    /// The node has done what it was asked for, and runs a version that answers it otherwise.
    #[error("this version cannot decode the response of node {node_id}: {reason}")]
    AnswerNotUnderstood {
        /// The node.
        node_id: NodeId,
        /// What is wrong.
        reason: String,
    },
}

impl AgentError {
    /// The error's stable name.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NotAMember { .. } => "unknown_node",
            Self::Unreachable { .. } => "node_unreachable",
            Self::NoAnswer { .. } => "node_silent",
            Self::Busy { .. } => "node_busy",
            Self::NotUnderstood { .. } | Self::AnswerNotUnderstood { .. } => "node_version",
            Self::BadLogFilter { .. } => "bad_log_filter",
            Self::NotLeading { .. } => "not_leading",
            Self::NotAVoter { .. } => "not_a_voter",
            Self::NotHandedOver { .. } => "not_handed_over",
            Self::NotDone { .. } => "not_done",
            Self::Failed { .. } => "node_failed",
            Self::UnsupportedByBackend { .. } => "unsupported_by_backend",
        }
    }

    /// What to do about it.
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
