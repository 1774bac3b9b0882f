//! What the nodes of a static cluster tell each other before it exists.

use aspen_model::ClusterId;
use aspen_model::{Founders, NodeId};
use serde::Deserialize;
use serde::Serialize;

/// How a node stands to founding a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingView {
    /// Whom it is to found a cluster with, if it is to found one.
    pub founders: Option<Founders>,
    /// The cluster that it belongs to.
    pub cluster_id: Option<ClusterId>,
    /// The cluster that it agreed to found last.
    pub agreed: Option<ClusterId>,
    /// Whether it has a log: then a cluster has been founded.
    pub has_log: bool,
    /// Drawn when its data directory was made.
    pub incarnation: u64,
}

/// Why a node does not agree to a founding.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum FoundingRefusal {
    /// It founds nothing, or with others.
    #[error("its settings name other initial members, or none")]
    OtherFounders,
    /// It has a log.
    #[error("it has a log already")]
    HasLog,
    /// It belongs to another cluster.
    #[error("it belongs to cluster {0}")]
    OtherCluster(ClusterId),
    /// It was started on another directory since it was asked.
    #[error("its data directory has changed")]
    OtherIncarnation,
    /// Somebody else than the first founder asks.
    #[error("only node {0} may start the bootstrap")]
    NotFirst(NodeId),
    /// It could not be written down.
    #[error("it could not store its agreement: {0}")]
    NotNoted(String),
}
