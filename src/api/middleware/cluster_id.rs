//! Which cluster an answer is of, and whether that is the one that the request is meant for.
//!
//! A node that lost its data directory may found a second cluster at its old address. A client that says which
//! one it means is not served by the other.
//!
//! # Invariants
//! The id is asked for until there is one and never again: it stays as long as the process lives.

use std::sync::OnceLock;

use aspen_client::cluster_header::ClusterHeader;
use aspen_model::ClusterId;
use aspen_raft::backend::ClusterController;
use axum::http::{HeaderMap, HeaderValue};

use crate::error::ApiError;

/// The cluster of this node, once it belongs to one.
#[derive(Default)]
pub(crate) struct OwnCluster(OnceLock<ClusterHeader>);

impl OwnCluster {
    /// Refuses a request that is meant for another cluster. A node without one has none that it could be taken
    /// for, and lets it through.
    pub(crate) fn check(
        &self,
        controller: &dyn ClusterController,
        headers: &HeaderMap,
    ) -> Result<(), ApiError> {
        let Some(sent) = headers.get(ClusterHeader::NAME) else { return Ok(()) };
        let own = self.named(controller);
        if own.is_some_and(|own| own.value() == sent) {
            return Ok(());
        }
        let given = String::from_utf8_lossy(sent.as_bytes());
        let asked: ClusterId =
            given.parse().map_err(|_| ApiError::BadClusterId { given: given.into_owned() })?;
        match own.map(ClusterHeader::id) {
            Some(own) if own != asked => Err(ApiError::OtherCluster { own, asked }),
            _ => Ok(()),
        }
    }

    /// What the answers of this node bear.
    pub(crate) fn header(&self, controller: &dyn ClusterController) -> Option<HeaderValue> {
        self.named(controller).map(|own| own.value().clone())
    }

    /// The id as etcd's messages have it; 0 while the node belongs to no cluster.
    pub(crate) fn number(&self, controller: &dyn ClusterController) -> u64 {
        self.named(controller).map_or(0, |own| own.id().number())
    }

    fn named(&self, controller: &dyn ClusterController) -> Option<&ClusterHeader> {
        if let Some(known) = self.0.get() {
            return Some(known);
        }
        let id = controller.cluster_id()?;
        Some(self.0.get_or_init(|| ClusterHeader::new(id)))
    }
}
