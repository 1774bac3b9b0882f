//! What a cluster reports about itself: the replies to `GET /cluster`, `GET /nodes/{id}` and `GET /doctor`.
//!
//! # Invariants
//!
//! A new field has a default, because older nodes do not send it. It is not sent while it has that default.

pub(crate) mod diagnosis;
mod report;

use serde::{Deserialize, Serialize};

pub use self::diagnosis::{Diagnosis, Finding, Loss, MemberCheck};
pub use self::report::{AgentReply, MemberReport, MemberView, Vitals};
pub use crate::explanation::Explanation;
use crate::{BackupStatus, ClusterStatus};

/// The cluster as one node sees it, with each member's own report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The cluster as the answering node sees it.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// Each member's own report, or the reason why there is none, ordered by node ID. Empty if the node
    /// belongs to no cluster, or uses the backend `hiqlite`.
    #[serde(default)]
    pub nodes: Vec<MemberView>,
    /// The status of the backups. It is absent if the node belongs to no cluster, or
    /// uses the backend `hiqlite`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
}

impl Overview {
    /// An overview with these parts.
    pub fn new(status: ClusterStatus, nodes: Vec<MemberView>, backups: Option<BackupStatus>) -> Self {
        Self { status, nodes, backups }
    }
}

#[cfg(test)]
mod tests;
