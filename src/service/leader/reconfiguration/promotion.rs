//! Checks that learners are ready before an operator promotes them. Their status reports must show that they
//! have applied the committed entries and have enough disk space.
//!
//! The membership change itself separately checks the learners' logs. For a learner that sends no report,
//! that is the only check.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_membership::reconciler::report::{Condition, Report};
use aspen_model::{ClusterError, KvError, MembershipChange, NodeId, limits};
use aspen_raft::consensus::{membership, observe};
use tokio::time::{Instant, sleep};

use super::join::Admissions;
use super::version::poll_members;
use crate::replica::Replica;

/// Pause between two polls of a learner that has not caught up yet. A learner that keeps up with the log is
/// ready after one pause at most.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the applied index and the disk status of member `id`, taken from `reports`. If its report has no
/// disk status, this falls back to the last unhealthy-disk status that the member sent to the leader.
pub(crate) fn condition(replica: &Replica, reports: &BTreeMap<NodeId, Report>, id: NodeId) -> Condition {
    let polled = reports.get(&id).map(|report| report.condition).unwrap_or_default();
    let disk = polled.disk.or_else(|| replica.disk_reports.unhealthy(std::time::Instant::now()).remove(&id));
    Condition { disk, ..polled }
}

/// Waits until each learner that `change` promotes has applied all entries that are committed now. Fails if
/// one lacks disk space or does not catch up in time. A forced change skips these checks.
pub(super) async fn ensure_caught_up(
    admissions: &Admissions,
    change: &MembershipChange,
) -> Result<(), ClusterError> {
    let replica = &admissions.replica;
    let waited_ms = limits::REQUEST_TIMEOUT_MS;
    let (voters, committed) =
        observe::with_metrics(&replica.raft, |it| (membership::newest_voters(it), it.local_committed));
    let needed = committed.map_or(0, |committed| committed.index);
    let until = Instant::now() + Duration::from_millis(waited_ms);
    for &node_id in change.voters_after(&voters).difference(&voters).filter(|_| !change.force) {
        loop {
            let reports = poll_members(replica).await;
            let reported = condition(replica, &reports, node_id);
            if reported.lacks_space(&replica.disk.status(std::time::Instant::now())) {
                let free_bytes = reported.disk.and_then(|disk| disk.free_bytes).unwrap_or(0);
                let kept_bytes = reported.disk.and_then(|disk| disk.reserve_bytes).unwrap_or(0);
                let needed_bytes = replica.reader.last_file_bytes();
                return Err(KvError::DiskFull { node_id, free_bytes, kept_bytes, needed_bytes }.into());
            }
            if !reported.is_behind(needed) {
                break;
            }
            if Instant::now() >= until {
                let matched = reported.applied_index.unwrap_or(0);
                return Err(ClusterError::CatchingUp { node_id, matched, needed, waited_ms });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}
