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

/// Raises the version to the newest one that all members support, on the leader. An old program cannot come back
/// afterwards, so this waits until no member was started for a while: the new one may have crashed.
pub(crate) async fn raise(admissions: &Admissions, starts: &mut Starts) {
    let replica = &admissions.replica;
    let (Ok(version), Ok(members)) = (replica.reader.cluster_version(), replica.recorded_members()) else {
        return;
    };
    let members = members.into_iter().map(|(node_id, known)| Some((node_id, known?)));
    let Some(members) = members.collect::<Option<Vec<_>>>() else { return };
    let last_start_ago = starts.last_ago(&members, Instant::now());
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
