//! Provides this node's cluster ID for responses, and refuses requests that carry another cluster's ID.
//!
//! A node that lost its data directory may bootstrap a second cluster at its old address. The check keeps
//! that cluster from serving clients that expect the first one.
//!
//! # Invariants
//! The cluster ID is cached once the node has one, because it never changes while the process runs.

use std::sync::OnceLock;

use aspen_client::cluster_header::ClusterHeader;
use aspen_model::ClusterId;
use aspen_raft::backend::ClusterController;
use axum::http::{HeaderMap, HeaderValue};

use crate::error::ApiError;

/// Caches this node's cluster ID, once the node belongs to a cluster.
#[derive(Default)]
pub(crate) struct OwnCluster(OnceLock<ClusterHeader>);

impl OwnCluster {
    /// Refuses a request whose cluster ID header is malformed or names another cluster. A request without
    /// that header passes. A node without a cluster accepts any valid ID.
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

    /// The value of the cluster ID header in this node's responses.
    pub(crate) fn header(&self, controller: &dyn ClusterController) -> Option<HeaderValue> {
        self.named(controller).map(|own| own.value().clone())
    }

    /// The cluster ID as the number in etcd's response headers, or 0 while the node belongs to no cluster.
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
