//! The reply to `GET /doctor`: which failures a cluster survives, and what problems it has.

use serde::{Deserialize, Serialize};

use crate::{BackupStatus, Loss, MemberCheck, NodeId, Severity};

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
    /// The status of the backups. It is absent if the node runs an older version, or belongs to no cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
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
    /// The members that a finding of the leader about a membership change concerns. Empty before release
    /// 0.1.8.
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
