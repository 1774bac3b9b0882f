//! Moves the leadership to the voter with the highest `leader_priority`.
//!
//! The leader polls the members' status reports, and the `policy` module decides whether to transfer the
//! leadership. Elections ignore priorities, so priorities never delay a failover.
//!
//! # Invariants
//!
//! Only the leader polls. It polls slowly unless a transfer may be due, for example because another voter has
//! a higher priority. A cluster with a single voter does no polling.

mod policy;

use std::time::{Duration, Instant};

use aspen_model::NodeId;
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_service::Services;
use futures::future::BoxFuture;

use self::policy::{Policy, Poll};

/// Interval at which this node checks whether it is the leader. The leader also polls the members' reports at
/// this interval while another voter has a higher priority.
const POLL_INTERVAL_MS: u64 = 500;

/// Interval at which the leader polls the members' reports while no leadership transfer is likely.
const IDLE_POLL_INTERVAL_MS: u64 = 2_000;

/// Maximum age of the cached member reports that a poll reuses while no leadership transfer is likely. Other
/// tasks, such as the membership reconciler, fetch such reports too. The leader thus notices a changed
/// priority or a returned voter within this age plus `IDLE_POLL_INTERVAL_MS`.
const IDLE_REPORT_MAX_AGE_MS: u64 = 3_000;

/// Maximum age of the cached member reports, fetched by other tasks, that a poll reuses while a leadership
/// transfer may be due.
const REPORT_MAX_AGE_MS: u64 = 100;

// The policy compares each report with the results of the previous poll, so a reused report must be newer
// than that poll. Two polls may be only half of `POLL_INTERVAL_MS` apart, because the timer can fire early.
const _: () = assert!(REPORT_MAX_AGE_MS < POLL_INTERVAL_MS / 2);

/// While this node is the leader, transfers the leadership to a voter with a higher `leader_priority`, once
/// that voter has been fit to lead for long enough. Runs until the future is dropped.
pub fn keep<'a>(raft: &'a RaftHandle, services: &'a Services) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let mut policy = Policy::default();
        let mut idle: Option<(u64, Instant)> = None;
        loop {
            aspen_raft::ticks::pause(Duration::from_millis(POLL_INTERVAL_MS)).await;
            let Some((own, term, voters)) = leadership(raft, services) else {
                policy.forget_polls();
                continue;
            };
            idle.take_if(|(idle_term, _)| *idle_term != term);
            if idle.is_some_and(|(_, until)| Instant::now() < until) {
                continue;
            }
            let max_age_ms = if idle.is_some() { IDLE_REPORT_MAX_AGE_MS } else { REPORT_MAX_AGE_MS };
            let views = services.replica.reports.views(Duration::from_millis(max_age_ms)).await;
            let poll = Poll { leader: own, term, voters: &voters, views: &views };
            let now = Instant::now();
            idle = (!poll.is_urgent()).then(|| (term, now + Duration::from_millis(IDLE_POLL_INTERVAL_MS)));
            let Some(to) = policy.successor(&poll, now) else { continue };
            // Check again, because the leader, the term or the voters may have changed during the poll.
            if leadership(raft, services) == Some((own, term, voters)) {
                let has_failed = !transfer(services, own, to).await;
                policy.note_transfer(to, has_failed, Instant::now());
            }
        }
    })
}

/// Returns this node's ID, its term and the voters. Returns `None` if this node is not the leader, if it is
/// the only voter, or if a change of the voters is in progress.
fn leadership(raft: &RaftHandle, services: &Services) -> Option<(NodeId, u64, Vec<NodeId>)> {
    if !services.replica.is_leader() {
        return None;
    }
    observe::with_metrics(raft, |metrics| match &metrics.membership_config.get_joint_config()[..] {
        [voters] if voters.len() > 1 => {
            Some((metrics.id, metrics.current_term, voters.iter().copied().collect()))
        }
        _ => None,
    })
}

/// Transfers the leadership to `to`, and logs the result. Returns whether `to` has become the leader.
async fn transfer(services: &Services, own: NodeId, to: NodeId) -> bool {
    tracing::info!("node {own} transfers the leadership to node {to}, which has a higher leader_priority");
    let reason = match services.transfer.transfer(Some(to)).await {
        Ok(leader) if leader == to => {
            let detail = format!("to node {to}, by leader_priority");
            services.audit.note("leader", "member transfer-leader", &detail);
            return true;
        }
        Ok(leader) => format!("node {leader} was elected instead"),
        Err(error) => error.to_string(),
    };
    tracing::warn!("the leadership transfer to node {to} failed, and is retried later: {reason}");
    false
}
