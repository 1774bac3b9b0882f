//! Changes the cluster's membership. These functions run on the leader itself.
//!
//! # Invariants
//!
//! - A node becomes a voter only if its log has all entries that the leader had a few seconds ago. So a node
//!   that was added with a mistyped address never counts towards a quorum.
//! - A change of the voters passes through a joint membership, so it needs a majority of the old voters and a
//!   majority of the new voters.
//! - `add_learner` and `change` report only a committed membership as their result.
//! - The last voter is never removed. A change that would leave no responsive majority is refused, unless it
//!   is forced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use aspen_membership::reconciler::contacts::CAUGHT_UP_WITHIN;
use aspen_model::{
    ClusterError, KvError, LeaderHint, MembershipChange, MembershipChanged, NodeId, NodeInfo, Peer, limits,
};
use aspen_store::types::TypeConfig;
use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::{ChangeMembers, EntryPayload, Membership, ServerState};

use super::observe::{self, Metrics};
use crate::RaftHandle;

/// Time for a new member to catch up with the log. It is shorter than the timeout of the whole membership
/// change, so that the caller gets an error about catching up, and not a general timeout.
const CATCH_UP_TIMEOUT_MS: u64 = 20_000;

/// Time for a new leader to commit its first entry, which takes a sync on the disks of a majority.
const FIRST_COMMIT_TIMEOUT_MS: u64 = 3_000;

const _: () = assert!(CAUGHT_UP_WITHIN.as_millis() < limits::REQUEST_TIMEOUT_MS as u128);
const _: () = assert!(limits::REQUEST_TIMEOUT_MS < CATCH_UP_TIMEOUT_MS);
const _: () = assert!(
    FIRST_COMMIT_TIMEOUT_MS + limits::REQUEST_TIMEOUT_MS + CATCH_UP_TIMEOUT_MS
        < limits::MEMBERSHIP_TIMEOUT_MS
);

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;
type Written = Result<ClientWriteResponse<TypeConfig>, WriteError>;

/// Bootstraps a cluster whose voters are this node and `others`. Only one of these nodes may call this.
///
/// # Errors
///
/// [`ClusterError::AlreadyInitialized`]. It also fails if Raft has stopped.
pub async fn init(raft: &RaftHandle, own: Peer, others: Vec<Peer>) -> Result<(), ClusterError> {
    let node_id = own.node_id;
    let members = others.into_iter().chain([own]).map(|peer| (peer.node_id, peer.info));
    raft.initialize(members.collect::<BTreeMap<_, _>>()).await.map_err(|error| match error {
        RaftError::APIError(InitializeError::NotAllowed(_) | InitializeError::NotInMembers(_)) => {
            ClusterError::AlreadyInitialized { node_id }
        }
        RaftError::APIError(error) => {
            unreachable!("a membership of voters that each have a node is valid: {error}")
        }
        RaftError::Fatal(fatal) => KvError::Stopping { reason: fatal.to_string() }.into(),
    })
}

/// Adds a node as a learner (a member without a vote), and waits until it has caught up. Adding an existing
/// member changes nothing.
///
/// # Errors
///
/// [`ClusterError::NodeIdTaken`] if a member with a different public key has this ID. It also fails if the
/// node does not catch up, or the leadership is lost.
pub async fn add_learner(raft: &RaftHandle, peer: Peer) -> Result<MembershipChanged, ClusterError> {
    let metrics = observe::metrics(raft);
    if let Some(known) = metrics.membership_config.get_node(&peer.node_id) {
        if known.public_key != peer.info.public_key {
            return Err(ClusterError::NodeIdTaken { node_id: peer.node_id });
        }
        return once_committed(raft, &metrics).await;
    }
    let node_id = peer.node_id;
    let changed = await_change(raft.add_learner(node_id, peer.info, false)).await?;
    // Wait until the learner has the entry that added it, because only then does it know its cluster.
    tokio::select! {
        biased;
        caught_up = await_log_at(raft, node_id, changed.log_index, CATCH_UP_TIMEOUT_MS) => caught_up.map(|()| changed),
        gone = gone(raft, node_id) => Err(gone),
    }
}

/// Waits until a node has been unresponsive for at least the request timeout, and then returns an
/// `Unreachable` error. `add_learner` uses this to stop waiting for a dead learner, because that wait would
/// block the membership change that replaces the learner.
async fn gone(raft: &RaftHandle, node_id: NodeId) -> ClusterError {
    let silent_for = Duration::from_millis(limits::REQUEST_TIMEOUT_MS).max(answered_within(raft) * 2);
    tokio::time::sleep(silent_for).await;
    while observe::with_metrics(raft, |metrics| observe::has_answered_within(metrics, node_id, silent_for)) {
        tokio::time::sleep(answered_within(raft)).await;
    }
    let reason = format!("it has not answered the leader within {} ms", silent_for.as_millis());
    ClusterError::Unreachable { node_id, reason }
}

/// Changes which members are voters, and removes members, as `change` specifies. If an earlier change has
/// left a joint membership, that is completed first.
///
/// # Errors
///
/// - [`ClusterError::NoVoters`] if no voter would remain.
/// - [`ClusterError::UnknownNode`] if the change names a node that is not a member.
/// - [`ClusterError::CatchingUp`] or [`ClusterError::Unreachable`] if a new voter has not caught up.
/// - `ClusterError::QuorumAtStake` if the change would leave no responsive majority, and is not forced.
///
/// It also fails if the leadership is lost, another change is in progress, or the change is not committed in
/// time.
pub async fn change(raft: &RaftHandle, change: MembershipChange) -> Result<MembershipChanged, ClusterError> {
    finish_joint(raft).await?;
    let checked = observe::metrics(raft);
    let voters = ensure_possible(raft, &change).await?;
    if voters.is_none() && change.remove.is_empty() {
        return once_committed(raft, &checked).await;
    }
    let metrics = observe::metrics(raft);
    let before = *metrics.membership_config.log_id();
    let changed = write_in_steps(raft, current(&metrics), voters, change.remove).await;
    let now = observe::with_metrics(raft, |metrics| *metrics.membership_config.log_id());
    changed.map_err(|error| if now == before { error } else { partly_written(error) })
}

/// Completes a joint membership, if there is one. Old voters that are not among the new voters become
/// learners.
///
/// # Errors
/// [`ClusterError::ChangeInProgress`] until the joint membership is committed. It also fails if the
/// leadership is lost.
pub async fn finish_joint(raft: &RaftHandle) -> Result<MembershipChanged, ClusterError> {
    let metrics = observe::metrics(raft);
    if metrics.membership_config.get_joint_config().len() <= 1 {
        return Ok(current(&metrics));
    }
    await_change(raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), true)).await
}

/// Returns the current voters. During a joint membership, it returns only the new voter set.
pub fn newest_voters(metrics: &Metrics) -> BTreeSet<NodeId> {
    metrics.membership_config.get_joint_config().last().cloned().unwrap_or_default()
}

/// Checks a membership change without making it. It refuses a change that would fail, or that would leave no
/// responsive majority and is not forced. It waits for new voters to catch up. Returns the new voter set, or
/// `None` if the voters stay the same.
///
/// # Errors
///
/// The same errors as [`change`].
pub async fn ensure_possible(
    raft: &RaftHandle,
    change: &MembershipChange,
) -> Result<Option<BTreeSet<NodeId>>, ClusterError> {
    let metrics = observe::metrics(raft);
    let current_voters = newest_voters(&metrics);
    let voters = change.voters_after(&current_voters);

    if voters.is_empty() {
        return Err(ClusterError::NoVoters);
    }
    for node_id in voters.iter().chain(&change.remove) {
        if metrics.membership_config.get_node(node_id).is_none() {
            return Err(ClusterError::UnknownNode { node_id: *node_id });
        }
    }
    for node_id in voters.difference(&current_voters) {
        await_log_at(raft, *node_id, metrics.last_log_index.unwrap_or(0), limits::REQUEST_TIMEOUT_MS).await?;
    }
    if voters == current_voters {
        return Ok(None);
    }
    if let Err(stake) = ensure_quorum(raft, &voters).await {
        if !change.force {
            return Err(stake);
        }
        tracing::warn!("forcing a membership change: {stake}");
    }
    Ok(Some(voters))
}

/// Waits until the membership in `seen` is committed, and returns it. This serves a request whose change is
/// already in the log, for example from an earlier attempt. Until the commit, a new leader could still
/// discard that change.
async fn once_committed(raft: &RaftHandle, seen: &Metrics) -> Result<MembershipChanged, ClusterError> {
    let written = seen.membership_config.log_id();
    let is_current = |metrics: &Metrics| metrics.membership_config.log_id() == written;
    let is_settled = |metrics: &Metrics| !is_current(metrics) || metrics.last_applied >= *written;
    let wait = raft.wait(Some(Duration::from_millis(limits::REQUEST_TIMEOUT_MS)));
    match wait.metrics(is_settled, "the membership is committed").await {
        Ok(settled) if is_current(&settled) => Ok(current(seen)),
        _ => Err(no_leader("the last membership change is not committed").into()),
    }
}

/// Writes a membership change to the log. If `voters` is given, it writes the joint membership and then the
/// final one. If `remove` is not empty, a further entry removes those members. Returns the last membership
/// written, or `changed` if there was nothing to write.
async fn write_in_steps(
    raft: &RaftHandle,
    mut changed: MembershipChanged,
    voters: Option<BTreeSet<NodeId>>,
    remove: BTreeSet<NodeId>,
) -> Result<MembershipChanged, ClusterError> {
    if let Some(voters) = voters {
        debug_assert!(!voters.is_empty(), "the last voter is never removed");
        enter_joint(raft, &voters).await?;
        changed = await_change(raft.change_membership(voters, true)).await?;
    }
    if !remove.is_empty() {
        let remove = ChangeMembers::RemoveNodes(remove);
        changed = await_change(raft.change_membership(remove, true)).await?;
    }
    Ok(changed)
}

/// Commits the joint membership of the current voters and the new `voters`.
///
/// This step is explicit because openraft would skip it if every old majority overlaps every new one. A
/// leader could then commit a change without a majority of the old voters. For example, one of two voters
/// could remove the other by itself.
async fn enter_joint(
    raft: &RaftHandle,
    voters: &BTreeSet<NodeId>,
) -> Result<MembershipChanged, ClusterError> {
    let metrics = observe::metrics(raft);
    let nodes: BTreeMap<_, _> =
        metrics.membership_config.nodes().map(|(id, node)| (*id, node.clone())).collect();
    // This fails only if a voter is missing from `nodes`, which means that another leader has changed the
    // membership meanwhile.
    let joint = Membership::new(vec![newest_voters(&metrics), voters.clone()], nodes)
        .map_err(|error| no_leader(&error.to_string()))?;
    let unchanged =
        Precondition::LastMembershipLogId { last_membership_log_id: *metrics.membership_config.log_id() };
    await_change(raft.append_membership(joint, EntryPayload::Blank, [unchanged])).await
}

/// If this node is the leader, waits up to `FIRST_COMMIT_TIMEOUT_MS` until it has committed an entry in its
/// own term. openraft refuses membership changes until then.
pub(super) async fn await_established(raft: &RaftHandle) {
    let is_established = |metrics: &Metrics| {
        metrics.state != ServerState::Leader
            || metrics
                .cluster_committed
                .is_some_and(|committed| committed.leader_id == *metrics.vote.leader_id())
    };
    let wait = raft.wait(Some(Duration::from_millis(FIRST_COMMIT_TIMEOUT_MS)));
    // A timeout is ignored here. The membership change that follows then fails with openraft's own error.
    wait.metrics(is_established, "the leader has committed an entry").await.ok();
}

/// Logs `error` and replaces it with `OutcomeUnknown`. Used if a membership change fails after one of its
/// steps is already in the log, because the original error would wrongly imply that nothing has changed.
fn partly_written(error: ClusterError) -> ClusterError {
    tracing::warn!("a membership change was only partly written: {error}");
    KvError::OutcomeUnknown { waited_ms: 0 }.into()
}

/// Returns the members in `peers` whose reported addresses differ from their addresses in the membership.
pub fn moved(metrics: &Metrics, peers: Vec<Peer>) -> Vec<Peer> {
    let has_moved = |peer: &Peer| {
        let known = metrics.membership_config.get_node(&peer.node_id);
        // Skip a peer whose key differs from that of the member with its ID: it is a different node.
        known.is_some_and(|known| {
            known.public_key == peer.info.public_key && !has_same_addresses(known, &peer.info)
        })
    };
    peers.into_iter().filter(has_moved).collect()
}

/// Whether two records of a node have the same addresses, in any order.
fn has_same_addresses(known: &NodeInfo, reported: &NodeInfo) -> bool {
    let addresses = |info: &NodeInfo| info.addresses.iter().copied().collect::<BTreeSet<_>>();
    (known.http_addr, &known.relay_url) == (reported.http_addr, &reported.relay_url)
        && addresses(known) == addresses(reported)
}

/// Updates the membership with the addresses of those `peers` that have moved. The voters and the members'
/// keys do not change.
///
/// # Errors
///
/// If the leadership is lost, or another membership change is in progress.
pub async fn note_addresses(raft: &RaftHandle, peers: Vec<Peer>) -> Result<MembershipChanged, ClusterError> {
    let metrics = observe::metrics(raft);
    let moved = moved(&metrics, peers);
    if moved.is_empty() {
        return Ok(current(&metrics));
    }
    for peer in &moved {
        debug_assert_eq!(
            metrics.membership_config.get_node(&peer.node_id).map(|known| known.public_key),
            Some(peer.info.public_key),
            "an update of addresses never changes a member's key"
        );
    }
    let nodes = moved.into_iter().map(|peer| (peer.node_id, peer.info)).collect();
    await_change(raft.change_membership(ChangeMembers::SetNodes(nodes), true)).await
}

/// The time within which a voter must have answered to count as responsive.
fn answered_within(raft: &RaftHandle) -> Duration {
    Duration::from_millis(raft.config().election_timeout_max)
}

/// Fails unless a majority of `voters` is responsive. It waits for up to one election timeout, because a new
/// leader has not heard from all voters yet.
async fn ensure_quorum(raft: &RaftHandle, voters: &BTreeSet<NodeId>) -> Result<(), ClusterError> {
    let lately = answered_within(raft);
    let silent = |metrics: &Metrics| -> BTreeSet<NodeId> {
        voters
            .iter()
            .filter(|voter| !observe::has_answered_within(metrics, **voter, lately))
            .copied()
            .collect()
    };
    let needed = voters.len() / 2 + 1;
    let enough = |metrics: &Metrics| voters.len() - silent(metrics).len() >= needed;
    if raft.wait(Some(lately)).metrics(enough, "a majority of the voters answers").await.is_ok() {
        return Ok(());
    }
    let silent = silent(&observe::metrics(raft));
    Err(ClusterError::QuorumAtStake { voters: voters.clone(), silent, needed })
}

/// Converts the membership in the metrics to the reply to a membership change.
pub fn current(metrics: &Metrics) -> MembershipChanged {
    let membership = metrics.membership_config.membership();
    MembershipChanged {
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        log_index: metrics.membership_config.log_id().as_ref().map_or(0, |log_id| log_id.index()),
    }
}

/// Waits up to `bound_ms` until a node has the log up to `index`, and has answered a request sent after this
/// call began. An earlier answer would not prove that the node is still running.
///
/// If reaching `index` takes longer than `CAUGHT_UP_WITHIN`, the target moves to the leader's current last
/// entry, and the wait continues.
async fn await_log_at(
    raft: &RaftHandle,
    node_id: NodeId,
    mut index: u64,
    bound_ms: u64,
) -> Result<(), ClusterError> {
    let begun = Instant::now();
    let error = loop {
        let chosen = Instant::now();
        let wait = raft.wait(Some(Duration::from_millis(bound_ms).saturating_sub(chosen - begun)));
        let reached = move |metrics: &Metrics| {
            matched_index(metrics, node_id) >= Some(index)
                && observe::has_answered_within(metrics, node_id, begun.elapsed())
        };
        match wait.metrics(reached, "the node catches up").await {
            Ok(metrics) if chosen.elapsed() > CAUGHT_UP_WITHIN => {
                index = metrics.last_log_index.unwrap_or(index);
            }
            Ok(_) => return Ok(()),
            Err(error) => break error,
        }
    };
    tracing::debug!("waiting for node {node_id} ended: {error}");
    let metrics = observe::metrics(raft);
    if !observe::has_answered_within(&metrics, node_id, answered_within(raft)) {
        let reason = format!("it has not answered the leader within {bound_ms} ms");
        return Err(ClusterError::Unreachable { node_id, reason });
    }
    let matched = matched_index(&metrics, node_id).unwrap_or(0);
    Err(ClusterError::CatchingUp { node_id, matched, needed: index, waited_ms: bound_ms })
}

/// The last log index that a node is known to have on disk. It is `None` if this node is not the leader,
/// because only the leader tracks replication.
pub fn matched_index(metrics: &Metrics, node_id: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&node_id)?;
    matched.as_ref().map(|log_id| log_id.index())
}

async fn await_change(written: impl Future<Output = Written>) -> Result<MembershipChanged, ClusterError> {
    let bound = Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS);
    let Ok(written) = tokio::time::timeout(bound, written).await else {
        return Err(KvError::OutcomeUnknown { waited_ms: limits::MEMBERSHIP_TIMEOUT_MS }.into());
    };
    let response = written.map_err(translate)?;
    let membership = response.membership.expect("a membership change answers with the membership");
    Ok(MembershipChanged {
        voters: membership.voter_ids().collect(),
        learners: membership.non_write_voter_ids().collect(),
        log_index: response.log_id.index(),
    })
}

fn translate(error: WriteError) -> ClusterError {
    let error = match error {
        RaftError::APIError(error) => error,
        RaftError::Fatal(fatal) => return KvError::Stopping { reason: fatal.to_string() }.into(),
    };
    match error {
        ClientWriteError::ForwardToLeader(to) => match (to.leader_id, to.leader_node) {
            (Some(node_id), node) => KvError::NotLeader {
                leader: LeaderHint { node_id, http_addr: node.and_then(|node| node.http_addr) },
                reason: "the leadership changed".to_owned(),
            }
            .into(),
            (None, _) => no_leader("the leadership was lost").into(),
        },
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)) => {
            ClusterError::ChangeInProgress
        }
        // This leader is new, and has not committed an entry yet. It will do so shortly, so return an error
        // that the caller retries.
        ClientWriteError::ChangeMembershipError(error @ ChangeMembershipError::UncommittedLeaderLog(_)) => {
            no_leader(&error.to_string()).into()
        }
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::EmptyMembership(_)) => {
            ClusterError::NoVoters
        }
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(missing)) => {
            ClusterError::UnknownNode { node_id: missing.node_id }
        }
        ClientWriteError::ChangeMembershipError(other) => no_leader(&other.to_string()).into(),
        // Another membership change was logged first, so this step was not written.
        ClientWriteError::PreconditionFailed(_) => ClusterError::ChangeInProgress,
        ClientWriteError::LogEntryDiscarded(_) => KvError::OutcomeUnknown { waited_ms: 0 }.into(),
    }
}

fn no_leader(reason: &str) -> KvError {
    KvError::NoQuorum { waited_ms: 0, reason: reason.to_owned() }
}
