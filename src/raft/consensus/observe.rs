//! Reads openraft's metrics: which node leads, whether the leader has a quorum, and how far each member has
//! replicated.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::duration::human;
use aspen_model::{NodeId, Role};
use aspen_store::types::{LogId, TypeConfig};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, RaftMetrics, ServerState};

use super::timings::RaftTimings;
use crate::RaftHandle;

/// A node's view of its Raft at one moment.
pub type Metrics = RaftMetrics<TypeConfig>;

/// Where a request has to go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node leads, and a quorum has answered it within `quorum_lost_after_ms`, or it has just been elected.
    Local,
    /// Another node leads, as far as this one knows.
    Remote(NodeId),
    /// No node is known to lead, for this reason.
    NoLeader(String),
    /// The node belongs to no cluster.
    NotInitialized,
    /// Raft has stopped permanently.
    Stopped(String),
}

/// Returns a copy of the current metrics.
pub fn metrics(raft: &RaftHandle) -> Metrics {
    with_metrics(raft, Metrics::clone)
}

/// Calls `at` with the current metrics, without copying them. Raft cannot update the metrics meanwhile, so
/// `at` must be quick.
pub fn with_metrics<T>(raft: &RaftHandle, at: impl FnOnce(&Metrics) -> T) -> T {
    at(&raft.metrics().borrow_watched())
}

/// Decides where a request has to go.
pub fn route(metrics: &Metrics, timings: &RaftTimings) -> Route {
    if let Err(fatal) = &metrics.running_state {
        return Route::Stopped(fatal.to_string());
    }
    if !is_initialized(metrics) {
        return Route::NotInitialized;
    }
    match metrics.current_leader {
        Some(leader) if leader != metrics.id => Route::Remote(leader),
        // A restarted leader still has its stored vote for itself, but no longer leads.
        Some(_) if metrics.state != ServerState::Leader => Route::NoLeader(format!(
            "node {} was the leader in term {} before its restart, and knows of no leader since",
            metrics.id, metrics.current_term
        )),
        Some(_) => match quorum_lost_for(metrics, timings) {
            None => Route::Local,
            Some(lost) => Route::NoLeader(format!(
                "node {} has lost its quorum: no majority of the voters has answered it for {}",
                metrics.id,
                human(lost)
            )),
        },
        None => Route::NoLeader(format!(
            "node {} knows no leader in term {}; voters are {}",
            metrics.id,
            metrics.current_term,
            format_ids(metrics.membership_config.voter_ids())
        )),
    }
}

/// Whether a member has answered this leader within the given time. It is always true for this node itself.
pub fn has_answered_within(metrics: &Metrics, node_id: NodeId, within: Duration) -> bool {
    unheard_for(metrics, node_id).is_some_and(|unheard| unheard <= within)
}

/// The time since a member last answered this leader, or `None` if no answer is known. It is zero for this node itself.
pub fn unheard_for(metrics: &Metrics, node_id: NodeId) -> Option<Duration> {
    if node_id == metrics.id {
        return Some(Duration::ZERO);
    }
    let heard = metrics.heartbeat.as_ref()?.get(&node_id)?.as_ref()?;
    Some(Instant::elapsed(&**heard))
}

/// If this node leads: the last entry that is both committed and acknowledged by this member.
pub fn acknowledged_by(metrics: &Metrics, node_id: NodeId) -> Option<LogId> {
    let acknowledged = (*metrics.replication.as_ref()?.get(&node_id)?)?;
    let committed = metrics.local_committed?;
    Some(if acknowledged.index < committed.index { acknowledged } else { committed })
}

/// Whether the node belongs to a cluster.
pub fn is_initialized(metrics: &Metrics) -> bool {
    voters(metrics).next().is_some()
}

/// The voters. During a joint membership, a node that is both an old and a new voter appears twice. Unlike openraft's
/// `voter_ids`, this allocates nothing.
fn voters(metrics: &Metrics) -> impl Iterator<Item = NodeId> {
    metrics.membership_config.membership().get_joint_config().iter().flatten().copied()
}

/// The old and the new set of voters while the latest or the committed membership is joint. Otherwise the slice is empty.
pub fn joint_voters(metrics: &Metrics) -> &[BTreeSet<NodeId>] {
    let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
    memberships
        .into_iter()
        .map(|it| &it.get_joint_config()[..])
        .find(|sets| sets.len() > 1)
        .unwrap_or_default()
}

/// Describes the quorum of a joint membership with these sets of voters, for messages. Returns `None` if `sets` is empty.
pub fn describe_joint(sets: &[BTreeSet<NodeId>]) -> Option<String> {
    let [old, new] = [sets.first()?, sets.last()?].map(|voters| format_ids(voters.iter().copied()));
    Some(format!(
        "the membership is joint: a write needs a majority of the old voters ({old}) and one of the new voters ({new})"
    ))
}

/// The node's role in the cluster.
pub fn role(metrics: &Metrics) -> Role {
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner | ServerState::Shutdown => Role::Learner,
    }
}

/// Time since a quorum last answered this leader, if that time exceeds `quorum_lost_after_ms`.
fn quorum_lost_for(metrics: &Metrics, timings: &RaftTimings) -> Option<Duration> {
    if voters(metrics).all(|voter| voter == metrics.id) {
        return None;
    }
    // If no quorum has acknowledged this leader yet, the quorum does not count as lost: one has just elected it.
    let silent = Instant::elapsed(&**metrics.last_quorum_acked.as_ref()?);
    (silent > Duration::from_millis(timings.quorum_lost_after_ms())).then_some(silent)
}

/// Formats node IDs as a comma-separated list, for messages.
pub fn format_ids(ids: impl Iterator<Item = NodeId>) -> String {
    ids.map(|id| id.to_string()).collect::<Vec<_>>().join(", ")
}
