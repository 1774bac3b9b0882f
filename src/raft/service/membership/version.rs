//! The cluster's version (`aspen_model::ClusterVersion`): raised by the leader, and looked at before a request is logged.
//!
//! What each member supports is in the replicated state, by its own word. So a new leader knows it as well, also of
//! members that are away.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::{Admission, Admitted, ClusterVersion, KvError, NodeId, Request, limits};
use aspen_store::mvcc::error::StateError;
use tokio::time::Instant;

use crate::consensus::observe;
use crate::service::KvService;

/// The starts of all members, each with the time at which this leader first saw it.
#[derive(Default)]
pub(crate) struct Starts(BTreeMap<NodeId, (u64, Instant)>);

impl Starts {
    /// Time since a member was last started, as far as this leader knows.
    fn last_ago(&mut self, members: &[(NodeId, Admitted)], now: Instant) -> Duration {
        let before = std::mem::take(&mut self.0);
        self.0 = members
            .iter()
            .map(|(node_id, Admitted { starts, .. })| {
                let seen = before.get(node_id).filter(|(known, _)| known == starts);
                (*node_id, seen.copied().unwrap_or((*starts, now)))
            })
            .collect();
        self.0.values().map(|(_, seen_at)| now - *seen_at).min().unwrap_or_default()
    }
}

impl KvService {
    /// The members, each with what it has said of itself; none where it has not said anything yet.
    pub(crate) fn recorded_members(&self) -> Result<Vec<(NodeId, Option<Admitted>)>, StateError> {
        let known = self.0.parts.reader.admitted()?;
        Ok(observe::look(&self.0.parts.raft, |metrics| {
            let members = metrics.membership_config.nodes().map(|(node_id, info)| {
                let known =
                    known.iter().find(|(id, known)| (id, known.public_key) == (node_id, info.public_key));
                (*node_id, known.map(|(_, known)| *known))
            });
            members.collect()
        }))
    }

    /// Raises the version to the newest one that all members support, on the leader. An old program cannot come back
    /// afterwards, so this waits until no member was started for a while: the new one may have crashed.
    pub(crate) async fn raise_version(&self, starts: &mut Starts) {
        let (Ok(version), Ok(members)) = (self.0.parts.reader.cluster_version(), self.recorded_members())
        else {
            return;
        };
        let members = members.into_iter().map(|(node_id, known)| Some((node_id, known?)));
        let Some(members) = members.collect::<Option<Vec<_>>>() else { return };
        let last_start_ago = starts.last_ago(&members, Instant::now());
        let Some(lowest) = members.iter().map(|(_, known)| known.supports).min() else { return };
        let wait = Duration::from_millis(self.0.parts.timings.version_raised_after_ms);
        if lowest <= version || (last_start_ago < wait && !self.has_run_no_other_program(&members)) {
            return;
        }
        match self.admit(Admission::raise_version(lowest)).await.into_result(limits::REQUEST_TIMEOUT_MS) {
            Ok(_) => {
                tracing::info!("all members support cluster version {lowest}, which the cluster has now");
            }
            Err(error) => tracing::warn!("the cluster's version was not raised to {lowest} yet: {error}"),
        }
    }

    /// Whether the cluster is new: each member runs for the first time, and none has left.
    fn has_run_no_other_program(&self, members: &[(NodeId, Admitted)]) -> bool {
        members.iter().all(|(_, known)| known.starts <= 1)
            && self.0.parts.reader.former_members().is_ok_and(|former| former.is_empty())
    }

    /// Refuses a request that a member may not know. Once the cluster has a version, it never loses it: what passes here
    /// may be logged by whoever leads then.
    pub(crate) async fn ensure_supported(&self, request: &Request, until: Instant) -> Result<(), KvError> {
        let needed = request.needs();
        if needed == ClusterVersion::FIRST || needed <= self.cluster_version()? {
            return Ok(());
        }
        // This node may lag behind the one that raised the version.
        self.await_linearizable(until).await?;
        if needed <= self.cluster_version()? { Ok(()) } else { Err(self.lacks_version(needed)) }
    }

    /// The error for a request that needs a version which the cluster does not have.
    pub(crate) fn lacks_version(&self, needed: ClusterVersion) -> KvError {
        let (version, members) = match (self.cluster_version(), self.recorded_members()) {
            (Ok(version), Ok(members)) => (version, members.into_iter()),
            (Err(error), _) => return error,
            (_, Err(error)) => return storage(&error),
        };
        let is_outdated = |known: &Option<Admitted>| known.is_none_or(|known| known.supports < needed);
        let outdated = members.filter(|(_, known)| is_outdated(known)).map(|(node_id, _)| node_id).collect();
        KvError::ClusterVersion { needed, version, outdated }
    }

    pub(crate) fn cluster_version(&self) -> Result<ClusterVersion, KvError> {
        self.0.parts.reader.cluster_version().map_err(|error| storage(&error))
    }
}

fn storage(error: &StateError) -> KvError {
    KvError::Storage { reason: error.to_string() }
}
