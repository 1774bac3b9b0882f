//! Completes membership changes, and raises the cluster's version, while this node leads.
//!
//! `next_step` decides from the replicated state alone, so a new leader continues where the last one stopped. The
//! Raft actor runs each change, in turn with those that operators request.
//!
//! # Invariants
//! A node gets its vote only after it has been caught up and reachable for `PROMOTION_AFTER_MS` without a break, and
//! after its data directory was recorded.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_model::{ClusterError, NodeId, limits};
use futures::future::BoxFuture;
use tokio::time::{Instant, MissedTickBehavior};

use super::next_step::{Intents, Step, next_step};
use crate::consensus::membership::{PROMOTION_LAG_MAX_ENTRIES, matched_index};
use crate::consensus::observe::{self, Metrics, Route};
use crate::consensus::operations::Operation;
use crate::forward::ForwardRequest;
use crate::service::Services;
use crate::service::reconfiguration::version::{self, Starts};
use crate::service::replica::Replica;

/// Pause between two checks for a step to take.
const CHECK_INTERVAL_MS: u64 = 500;

/// Pause after a step has failed, in which requested changes get their turn.
const RETRY_PAUSE_MS: u64 = 2_000;

/// Time for which a learner must have been caught up and reachable without a break before it becomes a voter.
/// A voter that comes and goes would weaken the quorum.
const PROMOTION_AFTER_MS: u64 = 3_000;

/// Takes the steps that are due, while this node leads. Runs until it is dropped.
pub fn reconcile(services: Services) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let Services { replica, reconfiguration, .. } = &services;
        let (mut steady, mut starts) = (Steady::default(), Starts::default());
        let (mut was_due, mut failed) = (None, None);
        let mut ticks = tokio::time::interval(Duration::from_millis(CHECK_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if replica.route() != Route::Local {
                steady = Steady::default();
                starts.observe(replica);
                continue;
            }
            reconfiguration.admissions.note_members().await;
            version::raise(&reconfiguration.admissions, &mut starts).await;
            let due = due_step(replica, &mut steady);
            let is_overdue = std::mem::replace(&mut was_due, due.clone()) == due;
            // A requested change passes through the same states, and completes itself within a moment.
            let Some(step) = due.filter(|step| is_overdue || matches!(step, Step::Promote(_))) else {
                continue;
            };
            match take(&services, &step).await {
                Ok(()) | Err(ClusterError::ChangeInProgress) => {}
                Err(error) => {
                    if failed.replace(step.clone()).as_ref() != Some(&step) {
                        tracing::warn!("the leader could not {step} yet, and keeps trying: {error}");
                    }
                    tokio::time::sleep(Duration::from_millis(RETRY_PAUSE_MS)).await;
                }
            }
        }
    })
}

fn due_step(replica: &Replica, steady: &mut Steady) -> Option<Step> {
    let metrics = observe::metrics(&replica.raft);
    let steady = steady.update(&metrics, Duration::from_millis(replica.timings.election_timeout_max_ms));
    // The state must include all that earlier leaders committed, and the membership.
    let applied = metrics.last_applied.filter(|applied| applied.leader_id == *metrics.vote.leader_id())?;
    if Some(applied) < *metrics.membership_config.log_id() {
        return None;
    }
    next_step(metrics.id, &metrics.membership_config, &Intents::of(replica).ok()?, &steady)
}

async fn take(
    Services { state, reconfiguration, audit, .. }: &Services,
    step: &Step,
) -> Result<(), ClusterError> {
    let timeout_ms = limits::MEMBERSHIP_TIMEOUT_MS;
    let attempt = match (step, step.change()) {
        (_, Some(change)) => state.router.lead(&ForwardRequest::ChangeMembership(change), timeout_ms).await,
        (Step::TransferLeadership, _) => {
            state.router.lead(&ForwardRequest::TransferLeader(None), timeout_ms).await
        }
        _ => reconfiguration.changes.run(Operation::FinishJoint, Duration::from_millis(timeout_ms)).await,
    };
    attempt.into_result(0)?;
    match step {
        Step::Promote(node_id) => tracing::info!("node {node_id} has caught up and was promoted to voter"),
        _ => tracing::info!("completed an interrupted membership change with this step: {step}"),
    }
    audit.note("leader", "member change", &step.to_string());
    Ok(())
}

/// Since when each learner has been caught up and reachable.
#[derive(Default)]
struct Steady(BTreeMap<NodeId, Instant>);

impl Steady {
    /// Returns the learners that have been so for long enough.
    fn update(&mut self, metrics: &Metrics, answered_within: Duration) -> BTreeSet<NodeId> {
        let now = Instant::now();
        let close = metrics.last_log_index.unwrap_or(0).saturating_sub(PROMOTION_LAG_MAX_ENTRIES);
        let is_steady = |id: &NodeId| {
            observe::answers(metrics, *id, answered_within) && matched_index(metrics, *id) >= Some(close)
        };
        let steady = metrics.membership_config.membership().learner_ids().filter(is_steady);
        self.0 = steady.map(|id| (id, self.0.get(&id).copied().unwrap_or(now))).collect();
        let long_enough = Duration::from_millis(PROMOTION_AFTER_MS);
        self.0.iter().filter(|(_, since)| now - **since >= long_enough).map(|(id, _)| *id).collect()
    }
}
