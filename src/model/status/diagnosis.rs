//! The reply to `GET /doctor`: which failures a cluster survives, and what problems it has.

use serde::{Deserialize, Serialize};

use crate::{BackupStatus, NodeId, PeerPath, Role};

/// The result of checking a cluster from one of its nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The node that ran the check by querying the members.
    pub node_id: NodeId,
    /// Whether the cluster has a leader that a majority of healthy voters can reach.
    pub is_available: bool,
    /// Whether the cluster would stay available after any one of the failures in `losses`.
    pub is_fault_tolerant: bool,
    /// The result in a sentence.
    pub summary: String,
    /// The effect of each single failure: first one entry for each member, and then one for each relay.
    pub losses: Vec<Loss>,
    /// The problems found, each with its remedy, the most severe first.
    pub findings: Vec<Finding>,
    /// The measurements of each member, ordered by node ID.
    pub members: Vec<MemberCheck>,
    /// The status of the backups. It is absent if the node belongs to no cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
}

/// What happens if one member or one relay fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// The member that fails, together with any relay that it serves. Absent if only a relay fails.
    pub node_id: Option<NodeId>,
    /// The URL of the relay that fails. Absent if a member fails.
    pub relay: Option<String>,
    /// Whether a majority of the voters can still elect a leader and commit writes.
    pub is_survived: bool,
}

/// What `aspen doctor` has measured of one member. The optional measurements are absent if the member did not
/// answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberCheck {
    /// The member.
    pub node_id: NodeId,
    /// The member's role in Raft, as far as the node that ran the check knows.
    pub role: Role,
    /// Whether the member has answered, has caught up, and has a disk that accepts writes.
    pub is_healthy: bool,
    /// The version of Aspen that the member runs.
    pub version: Option<String>,
    /// The member's setting `leader_priority`, which ranks it in the choice of a leader.
    pub leader_priority: Option<u32>,
    /// The member's setting `serve_relay`. Present if the member runs a relay server.
    pub serve_relay: Option<String>,
    /// How far the member's clock is ahead of the clock of the node that ran the check, in milliseconds. The
    /// value may be off by up to half a round trip.
    pub clock_offset_ms: Option<i64>,
    /// The moving average of its log's fsync time, in microseconds.
    pub fsync_us: Option<u64>,
    /// The member's network paths to the other members.
    pub paths: Vec<PeerPath>,
    /// The name of the member's machine, if known. The name stays the same if the machine rejoins with a new
    /// node ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// How urgent a finding is, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// The cluster cannot serve, or its data is in doubt.
    Critical,
    /// The cluster needs attention, for example because it tolerates fewer failures than it should.
    Warning,
    /// The finding does not affect which failures the cluster survives.
    Note,
}

impl Severity {
    /// The severity as a word, the same as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// A stable identifier for this kind of problem, such as `node_diverged`.
    pub code: String,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub action: String,
    /// The members that a finding of the leader about a membership change concerns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_ids: Vec<NodeId>,
}

impl Finding {
    /// The codes of the findings that keep a node out of its cluster. Its status begins with the first that
    /// applies. Released nodes send these codes, so they must stay stable.
    #[doc(hidden)]
    pub const KEPT_OUT_CODES: [&str; 6] = [
        "cluster_replaced",
        "node_diverged",
        "too_many_rolled_back",
        "waits_to_join",
        "node_rolled_back",
        "separate_cluster",
    ];

    /// A finding with these parts.
    pub fn new(
        severity: Severity,
        code: &str,
        message: impl Into<String>,
        action: impl Into<String>,
    ) -> Self {
        let node_ids = Vec::new();
        Self { severity, code: code.to_owned(), message: message.into(), action: action.into(), node_ids }
    }

    /// Sets the members that the finding concerns.
    #[must_use]
    pub fn about(self, node_ids: impl IntoIterator<Item = NodeId>) -> Self {
        Self { node_ids: node_ids.into_iter().collect(), ..self }
    }
}
