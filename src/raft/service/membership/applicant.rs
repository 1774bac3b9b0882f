//! When a running node applies for a new ID, and what it makes of the answer.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aspen_membership::application::{Application, Cause, Decision, Held};
use aspen_membership::reconciler::verdict::DIVERGED_ACTION;
use aspen_model::{ClusterVersion, Finding, Joiner, Severity};
use aspen_store::metadata::Metadata;

use crate::consensus::observe;
use crate::service::replica::Replica;

/// The source and the code of the finding that says why this node takes no part in its cluster.
pub const WAITS_TO_JOIN: &str = "waits_to_join";

/// Time without a leader after which a node asks whether it is still a member. An election takes less.
const NO_LEADER_AFTER: Duration = Duration::from_secs(3);

/// The application of a running node, if it has a cause. `fresh` is a random incarnation for a new data directory.
pub async fn application(
    replica: &Replica,
    metadata: &Metadata,
    fresh: u64,
    wants_vote: bool,
) -> Option<Application> {
    let is_refused = replica.peers.refusal().is_some();
    let unheard = replica.freshness.last_heard().unwrap_or(replica.started_at.elapsed());
    if replica.is_replaced() || !is_refused && replica.has_leader() {
        return None;
    }
    let cause = match replica.raft.is_initialized().await.ok()? {
        false => Cause::Empty,
        true if is_refused => Cause::RolledBack,
        true if unheard >= NO_LEADER_AFTER => Cause::NoLeader,
        true => return None,
    };
    let (public_key, own) = (metadata.public_key(), metadata.incarnation());
    let incarnation = if cause == Cause::Empty && !is_refused { own } else { fresh };
    let committed = observe::look(&replica.raft, |metrics| metrics.local_committed.max(metrics.last_applied));
    Some(Application {
        joiner: Joiner { public_key, incarnation, wants_vote, supports: ClusterVersion::NEWEST },
        cause,
        held: Held { owner: Some((metadata.node_id(), own)), committed },
        refused_boot: replica
            .peers
            .process_of(&public_key)
            .filter(|_| is_refused)
            .map(|process| process.boot),
        forbids_healing: replica.declarations.own().forbids_healing,
    })
}

/// Why a decision keeps a machine out, and what to do.
pub fn obstacle(decision: &Decision) -> Option<Finding> {
    let declare = "add it to the lists of the members, or start it on an empty data directory with a ticket from `aspen ticket new`";
    let (message, action) = match decision {
        Decision::Admitted { .. } | Decision::Member => return None,
        Decision::Barred(node_id) => (
            format!("this machine was removed from the cluster by an operator, as node {node_id}"),
            "stop it. To admit it again, start it on an empty data directory with a ticket from `aspen ticket new`",
        ),
        Decision::NotDeclared(Some(node_id)) => (
            format!("this machine was removed from the cluster as node {node_id}, and is not declared"),
            declare,
        ),
        Decision::NotDeclared(None) => {
            ("a cluster exists, but most of its voters do not declare this machine".to_owned(), declare)
        }
        Decision::Diverged => (
            "this machine holds committed writes that its cluster lacks, so it does not heal".to_owned(),
            DIVERGED_ACTION,
        ),
        Decision::Wait { reason, action } => (reason.clone(), action.as_str()),
    };
    Some(Finding::new(Severity::Critical, WAITS_TO_JOIN, message, action))
}

/// Shows the last decision in this node's status, report and log.
pub fn note(replica: &Replica, decision: &Decision) {
    // An empty node runs under an ID from its settings, and was never that member.
    let has_log = observe::look(&replica.raft, observe::is_initialized);
    let is_removed = matches!(decision, Decision::Barred(_) | Decision::NotDeclared(Some(_)));
    replica.is_told_removed.store(has_log && is_removed, Ordering::Release);
    for Finding { message, action, .. } in
        replica.findings.set(WAITS_TO_JOIN, obstacle(decision).into_iter().collect())
    {
        tracing::warn!("waiting for its cluster: {message}; {action}");
    }
}
