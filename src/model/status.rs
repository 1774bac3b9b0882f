//! What a cluster reports about itself: the replies to `GET /cluster`, `GET /nodes/{id}` and `GET /doctor`.
//!
//! These types get new fields in later releases. The types at the crate's root, such as
//! [`ClusterStatus`](crate::ClusterStatus), read the same JSON, but cannot grow. A type here therefore keeps
//! such a type in its field `base` and dereferences to it, or replaces it.
//!
//! # Invariants
//!
//! A new field has a default, because older nodes do not send it. It is not sent while it has that default.

mod diagnosis;
mod node;
mod report;

use serde::{Deserialize, Serialize};

pub use self::diagnosis::{Diagnosis, Finding};
pub use self::node::{Explanation, Status};
pub use self::report::{AgentReply, MemberReport, MemberView, Vitals};
use crate::BackupStatus;

/// The cluster as one node sees it, with each member's own report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The cluster as the answering node sees it.
    #[serde(flatten)]
    pub status: Status,
    /// Each member's own report, or the reason why there is none, ordered by node ID. Empty in the answer of
    /// an older node.
    #[serde(default)]
    pub nodes: Vec<MemberView>,
    /// The status of the backups. It is absent if the node runs an older version, belongs to no cluster, or
    /// uses the backend `hiqlite`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
}

impl Overview {
    /// An overview with these parts.
    pub fn new(status: Status, nodes: Vec<MemberView>, backups: Option<BackupStatus>) -> Self {
        Self { status, nodes, backups }
    }
}

#[cfg(test)]
mod tests;
