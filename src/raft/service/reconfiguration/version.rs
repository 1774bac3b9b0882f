//! The cluster's version (`aspen_model::ClusterVersion`): raised by the leader.
//!
//! What each member supports is in the replicated state, by its own word. So a new leader knows it as well, also of
//! members that are away.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::{Admission, Admitted, NodeId, limits};
use tokio::time::Instant;

use super::join::Admissions;
use crate::service::replica::Replica;

/// The starts of all members, each with the time at which this node first saw it.
#[derive(Default)]
pub(crate) struct Starts(BTreeMap<NodeId, (u64, Instant)>);

impl Starts {
    /// Notes the recorded starts. Followers do that too, so that a change of leader does not restart the wait for the next
    /// version.
    pub(crate) fn observe(&mut self, replica: &Replica) {
        let Some(members) = recorded_members(replica) else { return };
        let now = Instant::now();
        let before = std::mem::take(&mut self.0);
        self.0 = members
            .iter()
            .map(|(node_id, Admitted { starts, .. })| {
                let seen = before.get(node_id).filter(|(known, _)| known == starts);
                (*node_id, seen.copied().unwrap_or((*starts, now)))
            })
            .collect();
    }

    /// Time since one of these members was last started. A start that was not observed yet has just happened.
    fn last_ago(&self, members: &[(NodeId, Admitted)]) -> Duration {
        let ago = |(node_id, member): &(NodeId, Admitted)| {
            let seen = self.0.get(node_id).filter(|(starts, _)| *starts == member.starts);
            seen.map_or(Duration::ZERO, |(_, seen_at)| seen_at.elapsed())
        };
        members.iter().map(ago).min().unwrap_or_default()
    }
}

/// The records of all members, unless one is missing.
fn recorded_members(replica: &Replica) -> Option<Vec<(NodeId, Admitted)>> {
    replica.recorded_members().ok()?.into_iter().map(|(node_id, known)| Some((node_id, known?))).collect()
}

/// Raises the version to the newest one that all members support, on the leader. An old program cannot come back
/// afterwards, so this waits until no member was started for a while: the new one may have crashed.
pub(crate) async fn raise(admissions: &Admissions, starts: &mut Starts) {
    let replica = &admissions.replica;
    starts.observe(replica);
    let (Ok(version), Some(members)) = (replica.reader.cluster_version(), recorded_members(replica)) else {
        return;
    };
    let last_start_ago = starts.last_ago(&members);
    let Some(lowest) = members.iter().map(|(_, known)| known.supports).min() else { return };
    let wait = Duration::from_millis(replica.timings.version_raised_after_ms);
    if lowest <= version || (last_start_ago < wait && !has_run_no_other_program(replica, &members)) {
        return;
    }
    match admissions.admit(Admission::raise_version(lowest)).await.into_result(limits::REQUEST_TIMEOUT_MS) {
        Ok(_) => {
            tracing::info!("raised the cluster version to {lowest}, which all members support");
        }
        Err(error) => tracing::warn!("the cluster's version was not raised to {lowest} yet: {error}"),
    }
}

/// Whether the cluster is new: each member runs for the first time, and none has left.
fn has_run_no_other_program(replica: &Replica, members: &[(NodeId, Admitted)]) -> bool {
    members.iter().all(|(_, known)| known.starts <= 1)
        && replica.reader.former_members().is_ok_and(|former| former.is_empty())
}
