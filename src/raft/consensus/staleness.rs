//! Tracks how stale this node's applied state may be, for reads that do not ask the leader.
//!
//! When a majority of the voters confirms the leader, the leader's log holds every write that any client has seen before that
//! moment. This node learns of each such confirmation as a log index and a moment. Once it has applied that index, its state has
//! every write that was acknowledged before that moment. All moments are on this node's own clock.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::{LeaderView, MemberProgress, NodeId};
use aspen_store::types::{TypeConfig, Vote};
use futures::{Stream, StreamExt};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;

use super::carried_view::OwnView;
use super::commit_notify::CommitNotify;
use super::elections::Elections;
use super::follower_commit::Announced;
use super::gate::ElectionGate;
use super::heartbeat_gaps::HeartbeatGaps;
use super::quorum_clock::QuorumClock;
use crate::RaftHandle;

/// A node's view of the vote, its own role, the leader and the members.
pub type Roles = RaftServerMetrics<TypeConfig>;

/// What this node knows of its leader, and of itself while it leads.
#[derive(Debug, Default)]
pub struct ConsensusState {
    /// When a majority last followed this node.
    pub quorum: Arc<QuorumClock>,
    /// Sends the commit notifications that this leader delays in order to merge them with its next entries.
    pub commit_notifier: Arc<CommitNotify>,
    /// Tracks the election or the leadership transfer in which this node currently takes part.
    pub elections: Arc<Elections>,
    /// Whether this node may campaign.
    pub gate: ElectionGate,
    /// The last entry that this leader has reported as flushed. Its followers may commit up to that entry before the leader does.
    pub announced: Announced,
    heard: Mutex<Heard>,
    /// Notified at the first message from a new leader, and when Raft's vote, role, leader or members change.
    pub roles_changed: Notify,
}

#[derive(Debug, Default)]
struct Heard {
    /// The applied state holds every write that was acknowledged before this moment.
    fresh_at: Option<Instant>,
    /// The log index and the moment of the oldest confirmation by a majority whose index this node has not applied yet.
    pending: Option<(u64, Instant)>,
    /// At this moment a majority still followed the leader.
    confirmed_at: Option<Instant>,
    /// When the last message from a leader arrived.
    heard_at: Option<Instant>,
    /// The term and the ID of the newest leader from which a message has arrived.
    leader: Option<(u64, NodeId)>,
    gaps: HeartbeatGaps,
    /// Each member's progress as the leader last reported it, and the moment from which the ages in that report count.
    members: Option<(Instant, Vec<MemberProgress>)>,
    /// When a heartbeat last brought the leader's view: its last confirmation by a majority, and the members' progress.
    carried_at: Option<Instant>,
    /// This leader's last confirmation by a majority and the members' progress, to send with its heartbeats.
    offered: Option<OwnView>,
}

impl ConsensusState {
    /// Records the arrival of each append request, and passes the requests on unchanged.
    pub(super) fn listen<S>(
        self: Arc<Self>,
        raft: &RaftHandle,
        requests: S,
    ) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + use<S>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send,
    {
        let metrics = raft.metrics();
        requests.inspect(move |request| {
            let vote = metrics.borrow_watched().vote;
            self.note(request, &vote);
        })
    }

    /// Records the arrival of a leader's request. `vote` is this node's current vote.
    pub fn note(&self, request: &AppendEntriesRequest<TypeConfig>, vote: &Vote) {
        // Ignore the request of a deposed leader, which may not know yet that it is deposed.
        if request.vote < *vote {
            return;
        }
        let leader = request.vote.leader_id();
        let mut heard = self.lock();
        let now = Instant::now();
        let is_same_leader = heard.leader == Some((leader.term, leader.node_id));
        if let Some(before) = heard.heard_at.replace(now).filter(|_| is_same_leader) {
            heard.gaps.note(now - before, now);
        }
        drop(heard);
        if !is_same_leader {
            self.heard_leader(leader.term, leader.node_id);
        }
    }

    /// Records that a majority confirmed the leader at `moment`. A state that is applied up to `index` holds
    /// every write that was acknowledged before then.
    pub fn confirmed(&self, index: u64, moment: Instant, applied_index: Option<u64>) {
        let mut heard = self.lock();
        heard.settle(applied_index);
        heard.confirmed_at = heard.confirmed_at.max(Some(moment));
        if applied_index >= Some(index) {
            heard.fresh_at = heard.fresh_at.max(Some(moment));
        } else if heard.pending.is_none() && heard.fresh_at < Some(moment) {
            heard.pending = Some((index, moment));
        }
    }

    /// Stores the leader's view: when a majority last confirmed it, and each member's progress. The view gives times as ages,
    /// which this node subtracts from `origin`. So `origin` must not be later than the moment at which the leader measured the
    /// ages, or the applied state would look too fresh.
    pub fn note_view(&self, origin: Instant, view: LeaderView, applied_index: Option<u64>) {
        if let Some(moment) = origin.checked_sub(view.confirmed_ago) {
            self.confirmed(view.applied_index, moment, applied_index);
        }
        let members = &mut self.lock().members;
        if members.as_ref().is_none_or(|(newest, _)| *newest <= origin) {
            *members = Some((origin, view.members));
        }
    }

    /// A member's progress in the leader's newest view, and the age of that view.
    pub fn progress_of(&self, node_id: NodeId) -> Option<(MemberProgress, Duration)> {
        let heard = self.lock();
        let (origin, members) = heard.members.as_ref()?;
        Some((members.iter().find(|member| member.node_id == node_id)?.clone(), origin.elapsed()))
    }

    pub fn offer(&self, view: OwnView) {
        self.lock().offered = Some(view);
    }

    /// The leader's view to send with a heartbeat: when a majority last confirmed it, and each member's progress. Its times are
    /// given as ages at `answered_at`, when the answer to the previous heartbeat on the same stream arrived.
    pub fn view_for(
        &self,
        heartbeat: &AppendEntriesRequest<TypeConfig>,
        answered_at: Instant,
    ) -> Option<LeaderView> {
        // Heartbeats that confirm reads have no commit index. They are frequent, so they carry no view.
        heartbeat.leader_commit?;
        Some(self.lock().offered.as_ref().filter(|view| view.vote == heartbeat.vote)?.dated(answered_at))
    }

    /// Stores the leader's view (its last confirmation by a majority, and each member's progress) that has arrived with a
    /// heartbeat. `vote` is that leader's vote. `previous_at` is when the previous heartbeat on the same stream arrived.
    pub fn note_carried(
        &self,
        vote: &Vote,
        previous_at: Instant,
        view: LeaderView,
        applied_index: Option<u64>,
    ) {
        let mut heard = self.lock();
        let leader = vote.leader_id();
        if heard.leader == Some((leader.term, leader.node_id)) {
            heard.carried_at = Some(Instant::now());
            drop(heard);
            self.note_view(previous_at, view, applied_index);
        }
    }

    /// Time since a heartbeat brought the leader's report of its last confirmation and the members' progress; absent if none did.
    pub fn last_carried(&self) -> Option<Duration> {
        self.lock().carried_at.map(|at| at.elapsed())
    }

    /// Records that a message from the leader of `term` has arrived.
    pub fn heard_leader(&self, term: u64, leader: NodeId) {
        let sender = Some((term, leader));
        let mut heard = self.lock();
        if sender > heard.leader {
            heard.leader = sender;
            drop(heard);
            self.roles_changed.notify_waiters();
        }
    }

    /// The newest leader that has sent this node a message, if its term is later than `term`. Raft's metrics show that leader
    /// only after Raft has saved the new term, which a hanging disk prevents.
    pub fn leader_after(&self, term: u64) -> Option<NodeId> {
        self.lock().leader.filter(|(heard, _)| *heard > term).map(|(_, leader)| leader)
    }

    /// Waits until `find` finds something in Raft's vote, role, leader or members, and returns it. Unlike a wait on Raft's
    /// metrics, it wakes only for elections and membership changes, and it does not end when Raft does. `find` must be quick,
    /// because Raft cannot update its metrics meanwhile.
    pub async fn await_roles<T>(&self, raft: &RaftHandle, find: impl Fn(&Roles) -> Option<T>) -> T {
        let server_metrics = raft.server_metrics();
        loop {
            let changed = self.roles_changed.notified();
            if let Some(found) = find(&server_metrics.borrow_watched()) {
                return found;
            }
            changed.await;
        }
    }

    /// Waits until this node learns that `leader` no longer leads, or Raft stops.
    pub async fn deposed(&self, raft: &RaftHandle, leader: NodeId) {
        let deposition = |roles: &Roles| {
            let term = roles.vote.leader_id().term;
            let leads = roles.current_leader == Some(leader) || self.leader_after(term) == Some(leader);
            (roles.state == ServerState::Shutdown || !leads).then_some(())
        };
        self.await_roles(raft, deposition).await;
    }

    /// Logs and counts each change of the leader. It never returns.
    pub async fn log_leaders(&self, raft: &RaftHandle, name_of: impl Fn(NodeId) -> Option<String>) {
        let mut logged = None;
        loop {
            let new_leader = move |roles: &Roles| {
                // A leader that was restarted still holds its own vote, and does not lead.
                let leads = |leader: &NodeId| *leader != roles.id || roles.state == ServerState::Leader;
                let current = (roles.current_leader.filter(leads)?, roles.vote.leader_id().term);
                (logged != Some(current)).then_some(current)
            };
            let (leader, term) = self.await_roles(raft, new_leader).await;
            let machine = name_of(leader).map(|name| format!(", on {name}")).unwrap_or_default();
            tracing::info!("node {leader} leads in term {term}{machine}");
            metrics::counter!("aspen_raft_leader_changes_total").increment(1);
            logged = Some((leader, term));
        }
    }

    /// Notifies `roles_changed` whenever Raft's vote, role, leader or members change, until Raft ends. `await_roles` cannot wait
    /// on openraft's server metrics directly: they include the time of the leader's last message, and so would wake each caller
    /// for every append.
    pub(super) fn follow_roles(self: Arc<Self>, raft: &RaftHandle) -> impl Future<Output = ()> + use<> {
        let mut metrics = raft.server_metrics();
        let mut last = None;
        async move {
            while metrics.changed().await.is_ok() {
                let mut now = metrics.borrow_watched().clone();
                now.last_leader_contact = None;
                if last.replace(now) != last {
                    self.roles_changed.notify_waiters();
                }
            }
        }
    }

    /// Returns a moment such that the applied state holds every write that was acknowledged before it, or
    /// `None` if no such moment is known yet.
    pub fn fresh_at(&self, applied_index: Option<u64>) -> Option<Instant> {
        let mut heard = self.lock();
        heard.settle(applied_index);
        heard.fresh_at
    }

    /// How far the applied state lags behind the leader, as a time: from the last moment at which the state was known to be
    /// current, to the leader's latest confirmation by a majority. It is zero if this node has applied the log index of every
    /// confirmation that it knows of.
    pub fn lag(&self, applied_index: Option<u64>) -> Duration {
        let mut heard = self.lock();
        heard.settle(applied_index);
        let Some((newest, (_, unreached))) = heard.confirmed_at.zip(heard.pending) else {
            return Duration::ZERO;
        };
        newest - heard.fresh_at.unwrap_or(unreached)
    }

    /// The time since a majority last confirmed the leader, or `None` if this node knows of no confirmation.
    pub fn last_confirmed(&self) -> Option<Duration> {
        self.lock().confirmed_at.map(|at| at.elapsed())
    }

    /// When the last message from a leader arrived, if any has.
    pub fn heard_at(&self) -> Option<Instant> {
        self.lock().heard_at
    }

    /// The time since the last message from a leader, if any has arrived.
    pub fn last_heard(&self) -> Option<Duration> {
        self.lock().heard_at.map(|at| at.elapsed())
    }

    /// The longest recent gap between two messages of a leader, or `None` until messages have been observed
    /// for `observed_for`.
    pub fn longest_gap(&self, observed_for: Duration) -> Option<Duration> {
        let heard = self.lock();
        (heard.gaps.observed() >= observed_for).then(|| heard.gaps.longest())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Heard> {
        self.heard.lock().expect("no code panics while it holds this lock")
    }
}

impl Heard {
    fn settle(&mut self, applied_index: Option<u64>) {
        if let Some((index, moment)) = self.pending
            && applied_index >= Some(index)
        {
            self.fresh_at = self.fresh_at.max(Some(moment));
            self.pending = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_as_fresh_as_the_moment_whose_index_is_applied() {
        let consensus = ConsensusState::default();
        let first = Instant::now();
        let [second, third] = [1, 2].map(|seconds| first + Duration::from_secs(seconds));
        assert_eq!(consensus.fresh_at(Some(9)), None);
        consensus.confirmed(5, second, Some(3));
        assert_eq!(consensus.fresh_at(Some(4)), None, "index 5 is not applied yet");
        consensus.confirmed(7, third, Some(4));
        assert_eq!(consensus.fresh_at(Some(6)), Some(second), "index 7 is not applied yet");
        consensus.confirmed(6, first, Some(6));
        assert_eq!(consensus.fresh_at(Some(9)), Some(second), "older news makes no state older");
    }

    #[test]
    fn leader_of_a_later_term_is_known_before_raft_knows_it() {
        let consensus = ConsensusState::default();
        assert_eq!(consensus.leader_after(0), None);
        consensus.heard_leader(4, NodeId(2));
        assert_eq!(consensus.leader_after(3), Some(NodeId(2)));
        assert_eq!(consensus.leader_after(4), None);
    }
}
