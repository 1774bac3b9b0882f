//! Promotes learners that joined with a ticket, and raises the cluster's version, while this node leads.
//!
//! # Invariants
//! A node gets its vote only after it has been caught up and reachable for `PROMOTION_AFTER_MS` without a break, and
//! after its data directory was recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::{MembershipChange, NodeId, limits};
use tokio::time::{Instant, MissedTickBehavior};

use crate::consensus::membership::{PROMOTION_LAG_MAX_ENTRIES, matched_index};
use crate::consensus::observe::{self, Metrics, Route};
use crate::forward::ForwardRequest;
use crate::service::Services;
use crate::service::reconfiguration::version::{self, Starts};
use crate::service::replica::Replica;

/// Pause between two checks for learners that wait for a vote.
const PROMOTION_CHECK_INTERVAL_MS: u64 = 500;

/// Time for which a learner must have been caught up and reachable without a break before it becomes a voter.
/// A voter that comes and goes would weaken the quorum.
const PROMOTION_AFTER_MS: u64 = 3_000;

/// Gives nodes that wait for a vote theirs, while this node leads. Runs until it is dropped.
pub async fn promote(Services { replica, state, reconfiguration, audit, .. }: Services) {
    let (mut steady, mut starts) = (Steady::default(), Starts::default());
    let mut ticks = tokio::time::interval(Duration::from_millis(PROMOTION_CHECK_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if replica.route() != Route::Local {
            (steady, starts) = (Steady::default(), Starts::default());
            continue;
        }
        reconfiguration.admissions.note_members().await;
        version::raise(&reconfiguration.admissions, &mut starts).await;
        let Some(node_id) = steady.next(&replica, Instant::now()) else { continue };
        let change = MembershipChange { promote: [node_id].into(), ..MembershipChange::default() };
        let request = ForwardRequest::ChangeMembership(change);
        match state.router.lead(&request, limits::MEMBERSHIP_TIMEOUT_MS).await.into_result(0) {
            Ok(_) => {
                tracing::info!("node {node_id} has caught up and was promoted to voter");
                audit.note("leader", "member change", &format!("promote {node_id}"));
            }
            Err(error) => {
                tracing::warn!("node {node_id} has caught up, but could not be promoted yet: {error}");
            }
        }
    }
}

/// Since when those that wait for a vote have been caught up and reachable.
#[derive(Default)]
struct Steady(BTreeMap<NodeId, Instant>);

impl Steady {
    /// One that has been for long enough, if there is one.
    fn next(&mut self, replica: &Replica, now: Instant) -> Option<NodeId> {
        let admitted = replica.reader.admitted().ok()?;
        let answered_within = Duration::from_millis(replica.timings.election_timeout_max_ms);
        observe::look(&replica.raft, |metrics| {
            let membership = &metrics.membership_config;
            let waits = admitted.iter().filter(|(node_id, admitted)| {
                let key = membership.get_node(node_id).map(|info| info.public_key);
                admitted.wants_vote
                    && key == Some(admitted.public_key)
                    && !membership.voter_ids().any(|voter| voter == *node_id)
            });
            let steady =
                waits.map(|(node_id, _)| *node_id).filter(|id| is_steady(metrics, *id, answered_within));
            let before = std::mem::take(&mut self.0);
            self.0 = steady.map(|id| (id, before.get(&id).copied().unwrap_or(now))).collect();
        });
        let long_enough = Duration::from_millis(PROMOTION_AFTER_MS);
        self.0.iter().find(|(_, since)| now - **since >= long_enough).map(|(node_id, _)| *node_id)
    }
}

fn is_steady(metrics: &Metrics, node_id: NodeId, answered_within: Duration) -> bool {
    let is_reachable = observe::answers(metrics, node_id, answered_within);
    let close = metrics.last_log_index.unwrap_or(0).saturating_sub(PROMOTION_LAG_MAX_ENTRIES);
    is_reachable && matched_index(metrics, node_id) >= Some(close)
}
