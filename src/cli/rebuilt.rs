//! Lets `aspen watch --sync` and `aspen register` go on in a cluster that was rebuilt from a backup. Both
//! only follow or announce the present state, so they need nothing of the old cluster's history.
//!
//! # Invariants
//!
//! A command changes its cluster only on proof: a new cluster answers at all of its addresses, and admits its
//! client token. Such a token is random, and reaches another cluster only in a backup. A command that was
//! given a cluster ID never changes its cluster.

use aspen_client::{ClientError, KnownClusters, KvClient};

use crate::target::Target;

pub(crate) struct Successor<'a> {
    pub target: &'a Target,
    pub known: Option<&'a KnownClusters>,
}

impl Successor<'_> {
    /// If `error` proves that the cluster was rebuilt, returns a client for the new one, and a note that says
    /// so.
    pub(crate) fn after(&self, error: &ClientError) -> Option<(KvClient, String)> {
        // A node names its cluster only to a sender that it has admitted.
        let ClientError::OtherCluster { asked, found, elsewhere: None, .. } = error else { return None };
        // After a recovery, the old members may still serve other clients, so a person must choose.
        if found.is_related_to(*asked) || self.target.pinned_cluster().is_some() {
            return None;
        }
        let token = self.target.token().ok()??;
        if !aspen_access::looks_like_client_token(token.expose().as_bytes()) {
            return None;
        }
        let client =
            self.target.of_cluster(Some(*found)).client_with(Some(token), self.known.cloned()).ok()?;
        Some((
            client,
            format!("cluster {found} was restored in place of cluster {asked}, so the command goes on there"),
        ))
    }
}
