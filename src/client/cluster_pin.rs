//! The one cluster that a client is served by.
//!
//! A node that lost its data directory may have founded a second, empty cluster at its old address. The client
//! asks for its own cluster with every request, and takes no answer of another one.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_model::ClusterId;
use hyper::HeaderMap;
use hyper::header::HeaderValue;

use super::{Address, BuildError, KnownClusters};
use crate::cluster_header::ClusterHeader;
use crate::error::Stray;

/// Time to write down the id of the cluster that answered. Without it the next process accepts any cluster
/// once.
const REMEMBER_TIMEOUT_MS: u64 = 1_000;

/// The cluster that the client was told or remembers, or else the first one that an answer named. It stays the
/// same for the client's life.
#[derive(Debug, Default)]
pub(super) struct HeldCluster {
    held: OnceLock<ClusterHeader>,
    /// Whether `held` was remembered, and not asked for by the caller.
    is_remembered: bool,
    memory: Option<Memory>,
}

/// Where the client writes down which cluster answers at its addresses.
#[derive(Debug)]
struct Memory {
    known: KnownClusters,
    addresses: Vec<Address>,
    /// Set by the first answer of the held cluster.
    has_answered: AtomicBool,
    /// Set once the cluster is written down, or could not be.
    is_settled: AtomicBool,
}

impl HeldCluster {
    /// Holds to `told` from the start, or else to the cluster that is known at the addresses.
    ///
    /// # Errors
    /// [`BuildError::SeveralClusters`] if more than one is known there.
    pub(super) fn new(
        told: Option<ClusterId>,
        known: Option<KnownClusters>,
        addresses: &[Address],
    ) -> Result<Self, BuildError> {
        let remembered = match (&known, told) {
            (Some(known), None) => remembered(known, addresses)?,
            _ => None,
        };
        let held = told.or(remembered).map(|id| OnceLock::from(ClusterHeader::new(id)));
        let memory = known.map(|known| Memory {
            known,
            addresses: addresses.to_vec(),
            has_answered: AtomicBool::new(false),
            is_settled: AtomicBool::new(false),
        });
        Ok(Self { held: held.unwrap_or_default(), is_remembered: remembered.is_some(), memory })
    }

    /// The cluster, once there is one.
    pub(super) fn id(&self) -> Option<ClusterId> {
        self.held.get().map(ClusterHeader::id)
    }

    /// The header of a request.
    pub(super) fn header(&self) -> Option<&HeaderValue> {
        self.held.get().map(ClusterHeader::value)
    }

    /// Compares the cluster that an answer names. Nodes without a cluster, and those of a backend that gives its
    /// clusters no id, name none.
    pub(super) fn look_at(&self, headers: &HeaderMap) -> Option<Stray> {
        let said = headers.get(ClusterHeader::NAME)?;
        if self.held.get().is_none_or(|held| held.value() != said) {
            let found = said.to_str().ok()?.parse().ok()?;
            let asked = self.held.get_or_init(|| ClusterHeader::new(found)).id();
            if asked != found {
                return Some(Stray { asked, found, is_remembered: self.is_remembered });
            }
        }
        if let Some(memory) = &self.memory {
            memory.has_answered.store(true, Ordering::Relaxed);
        }
        None
    }

    /// Writes down, after the first answer of the cluster, that it is the one at all addresses of the client: the
    /// caller gave them as addresses of one cluster. A failure costs only the protection.
    pub(super) async fn remember(&self) {
        let (Some(memory), Some(cluster_id)) = (&self.memory, self.id()) else { return };
        if !memory.has_answered.load(Ordering::Relaxed) || memory.is_settled.swap(true, Ordering::Relaxed) {
            return;
        }
        let (known, addresses) = (memory.known.clone(), memory.addresses.clone());
        let noted = tokio::task::spawn_blocking(move || {
            addresses.iter().try_for_each(|address| known.note(address, cluster_id))
        });
        let bound = Duration::from_millis(REMEMBER_TIMEOUT_MS);
        match tokio::time::timeout(bound, noted).await {
            Ok(Ok(Ok(()))) => {}
            Ok(Ok(Err(error))) => tracing::debug!("cannot save the cluster ID: {error}"),
            Ok(Err(_)) | Err(_) => tracing::debug!("cannot save the cluster ID: the write timed out"),
        }
    }
}

/// The cluster that is known at these addresses.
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
