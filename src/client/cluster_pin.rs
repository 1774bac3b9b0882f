//! Pins a client to one cluster.
//!
//! A node that lost its data directory may have bootstrapped a second, empty cluster at its old address. So
//! once the client knows its cluster's ID, it sends that ID with its requests, and rejects responses from any
//! other cluster.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_model::ClusterId;
use hyper::HeaderMap;
use hyper::header::HeaderValue;

use super::{Address, BuildError, KnownClusters};
use crate::cluster_header::ClusterHeader;
use crate::error::ClusterMismatch;

/// Timeout for saving the cluster's ID to disk, for later processes that use the same addresses. If the ID is
/// not saved, the next process may accept another cluster.
const REMEMBER_TIMEOUT_MS: u64 = 1_000;

/// The one cluster whose responses this client accepts. Once set, it never changes. It is the first of these
/// that exists:
///
/// - The cluster that the caller configured.
/// - The cluster that an earlier process saved for the same addresses.
/// - The cluster that is named in the first response with a cluster ID.
#[derive(Debug, Default)]
pub(super) struct PinnedCluster {
    pinned: OnceLock<ClusterHeader>,
    /// Whether `pinned` was remembered from an earlier process, and not given by the caller.
    is_remembered: bool,
    memory: Option<Memory>,
}

/// What the client needs to save its cluster's ID for later processes.
#[derive(Debug)]
struct Memory {
    known: KnownClusters,
    addresses: Vec<Address>,
    /// Set by the first response from the pinned cluster.
    has_answered: AtomicBool,
    /// Set when the client begins to save the ID. It tries only once.
    has_tried_saving: AtomicBool,
}

impl PinnedCluster {
    /// Pins the cluster `given`. Without one, pins the cluster that `known` has saved for `addresses`, if
    /// any.
    ///
    /// # Errors
    ///
    /// [`BuildError::SeveralClusters`] if `given` is `None` and the addresses are saved with different
    /// cluster IDs.
    pub(super) fn new(
        given: Option<ClusterId>,
        known: Option<KnownClusters>,
        addresses: &[Address],
    ) -> Result<Self, BuildError> {
        let remembered = match (&known, given) {
            (Some(known), None) => remembered(known, addresses)?,
            _ => None,
        };
        let pinned = given.or(remembered).map(|id| OnceLock::from(ClusterHeader::new(id)));
        let memory = known.map(|known| Memory {
            known,
            addresses: addresses.to_vec(),
            has_answered: AtomicBool::new(false),
            has_tried_saving: AtomicBool::new(false),
        });
        Ok(Self { pinned: pinned.unwrap_or_default(), is_remembered: remembered.is_some(), memory })
    }

    /// The ID of the pinned cluster, or `None` if no cluster is pinned yet.
    pub(super) fn id(&self) -> Option<ClusterId> {
        self.pinned.get().map(ClusterHeader::id)
    }

    /// The value of the cluster header for requests.
    pub(super) fn header(&self) -> Option<&HeaderValue> {
        self.pinned.get().map(ClusterHeader::value)
    }

    /// Checks the cluster ID in a response's headers, and returns a mismatch if it differs from the pinned
    /// ID. If no cluster is pinned yet, this pins the response's cluster. A response without an ID passes: a
    /// node sends none if it belongs to no cluster, or if its backend has no cluster IDs.
    pub(super) fn check_response(&self, headers: &HeaderMap) -> Option<ClusterMismatch> {
        let named = headers.get(ClusterHeader::NAME)?;
        if self.pinned.get().is_none_or(|pinned| pinned.value() != named) {
            let found = named.to_str().ok()?.parse().ok()?;
            let asked = self.pinned.get_or_init(|| ClusterHeader::new(found)).id();
            if asked != found {
                return Some(ClusterMismatch { asked, found, is_remembered: self.is_remembered });
            }
        }
        if let Some(memory) = &self.memory {
            memory.has_answered.store(true, Ordering::Relaxed);
        }
        None
    }

    /// Saves the pinned cluster's ID to disk for later processes. It does nothing until that cluster has
    /// answered, and tries only once. The ID is saved for all of the client's addresses, because the caller
    /// gave them as those of one cluster. If saving fails, requests still succeed, but the next process may
    /// accept another cluster.
    pub(super) async fn remember(&self) {
        let (Some(memory), Some(cluster_id)) = (&self.memory, self.id()) else { return };
        if !memory.has_answered.load(Ordering::Relaxed)
            || memory.has_tried_saving.swap(true, Ordering::Relaxed)
        {
            return;
        }
        let (known, addresses) = (memory.known.clone(), memory.addresses.clone());
        let noted = tokio::task::spawn_blocking(move || {
            addresses.iter().try_for_each(|address| known.note(address, cluster_id))
        });
        let limit = Duration::from_millis(REMEMBER_TIMEOUT_MS);
        match tokio::time::timeout(limit, noted).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(error))) => tracing::debug!("cannot save the cluster ID: {error}"),
            Ok(Err(_)) | Err(_) => tracing::debug!("cannot save the cluster ID: the write timed out"),
        }
    }
}

/// Returns the cluster ID that `known` has saved for `addresses`, or `None` if none of them has one. Fails if
/// they are saved with different IDs.
fn remembered(known: &KnownClusters, addresses: &[Address]) -> Result<Option<ClusterId>, BuildError> {
    let found = addresses.iter().filter_map(|address| Some((address.clone(), known.at(address)?)));
    let found: Vec<_> = found.collect();
    match found.first() {
        Some((_, first)) if found.iter().any(|(_, other)| other != first) => {
            Err(BuildError::SeveralClusters { known: found })
        }
        first => Ok(first.map(|(_, cluster_id)| *cluster_id)),
    }
}
