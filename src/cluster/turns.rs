//! Makes voters restart one at a time, even if several are asked to restart at once (ADR 0059).
//!
//! A voter that wants to restart polls the members' reports, which contain each member's [`RestartTurn`]. The
//! `decision` module then determines which member, if any, the voter must wait for.
//!
//! # Invariants
//!
//! - A voter announces in its report that it is about to stop, and then polls once more before it stops. So
//!   if two voters can reach each other, at least one sees the other's announcement, and waits.
//! - The wait ends within `WAIT_MAX_MS`.

mod decision;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_model::clock::now_ms;
use aspen_model::{NodeState, RestartTurn, Role};
use aspen_raft::backend::{ClusterController, NodeAgents};
use aspen_service::replica::own_findings::{OwnFindings, RELOAD_REFUSED};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::decision::{Condition, Decision, Voter, decide, restarts_with_valid_settings};

/// Maximum time that a node waits for its turn to restart, after which it restarts anyway. It is half of the
/// systemd unit's `TimeoutStopSec`, and enough for six other voters to restart in seven seconds each.
const WAIT_MAX_MS: u64 = 45_000;

/// Pause between two polls of the members' reports while this node waits for its turn to restart.
const POLL_INTERVAL_MS: u64 = 100;

/// How long a leader that is asked to restart waits before it checks whose turn it is. The delay lets its
/// followers receive their own restart signals and restart first. If the leader restarts last, the leadership
/// moves only once.
const LEADER_DELAY_MS: u64 = 500;

/// Waits until it is this node's turn to stop for a restart, for at most `WAIT_MAX_MS`. This function writes
/// its progress to `turn`. The caller must include that value in the node's reports, so that the other voters
/// see it.
pub fn wait<'a>(
    cluster: &'a dyn ClusterController,
    agents: &'a dyn NodeAgents,
    findings: &'a OwnFindings,
    turn: &'a watch::Sender<Option<RestartTurn>>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let wait = async {
            if findings.first_of(RELOAD_REFUSED).is_some() && cluster.status().role != Role::Learner {
                let_others_go_first(agents).await;
            }
            poll(cluster, agents, turn).await
        };
        match timeout(Duration::from_millis(WAIT_MAX_MS), wait).await {
            Ok(reason) => tracing::info!("the node restarts now, because {reason}"),
            Err(_) => tracing::warn!(
                "the node restarts out of turn after waiting for {} s, so writes may pause",
                WAIT_MAX_MS / 1_000
            ),
        }
    })
}

/// Makes this node restart last, by waiting until no member with valid settings is restarting or waiting to
/// restart.
///
/// Called if this node rejected the new settings at its last reload. It may then fail to start again, and the
/// other members need its vote while they restart. During this wait the node publishes no `RestartTurn`, so
/// that no member of any release waits for it.
async fn let_others_go_first(agents: &dyn NodeAgents) {
    tracing::warn!("the node restarts last, because it has refused its last reload and may not start again");
    sleep(Duration::from_millis(LEADER_DELAY_MS)).await;
    while agents.overview().await.iter().any(restarts_with_valid_settings) {
        sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
    }
}

async fn poll(
    cluster: &dyn ClusterController,
    agents: &dyn NodeAgents,
    turn: &watch::Sender<Option<RestartTurn>>,
) -> &'static str {
    turn.send_replace(Some(RestartTurn::Waiting));
    let mut status = cluster.status();
    if status.role == Role::Leader && status.members.len() > 2 {
        sleep(Duration::from_millis(LEADER_DELAY_MS)).await;
    }
    let began = Instant::now();
    let mut fit_at = BTreeMap::new();
    let mut logged = None;
    let mut answered = BTreeSet::new();
    loop {
        // To judge whether a voter has caught up, use the committed index from before this poll. Under heavy
        // writes, even a healthy voter would seem to lag behind a newer index.
        let committed = status.committed_index;
        let views = agents.overview().await;
        status = cluster.status();
        let voters = status.members.iter().filter(|member| member.role != Role::Learner).map(|member| {
            let node_id = member.node_id;
            let view = views.iter().find(|view| view.node_id == node_id);
            let condition = match (node_id == status.node_id, status.state) {
                (true, NodeState::Serving) => Condition::Waiting,
                (true, _) => Condition::Behind,
                (false, _) => Condition::of(view.and_then(|view| view.report.as_ref()), committed),
            };
            if condition != Condition::Absent {
                answered.insert(node_id);
            }
            let has_answered = answered.contains(&node_id);
            if condition.is_fit() {
                fit_at.insert(node_id, Instant::now());
            }
            let unfit_for = match view.and_then(|view| view.unreachable_since_ms) {
                Some(since_ms) => Duration::from_millis(now_ms().saturating_sub(since_ms)),
                None => fit_at.get(&node_id).unwrap_or(&began).elapsed(),
            };
            Voter { node_id, is_leader: member.role == Role::Leader, condition, unfit_for, has_answered }
        });
        match decide(status.node_id, &voters.collect::<Vec<_>>()) {
            Decision::Stop(reason) => {
                if turn.send_replace(Some(RestartTurn::Claimed)) == Some(RestartTurn::Claimed) {
                    return reason;
                }
            }
            Decision::WaitFor(node_id, condition) => {
                turn.send_replace(Some(RestartTurn::Waiting));
                if logged.replace((node_id, condition)) != Some((node_id, condition)) {
                    tracing::info!("the restart waits for node {node_id}, which {condition}");
                }
                sleep(Duration::from_millis(POLL_INTERVAL_MS)).await;
            }
        }
    }
}
