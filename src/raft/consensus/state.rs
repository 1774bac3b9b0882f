//! The consensus state that a node keeps beside openraft's own, and shares between its network, timers and
//! services.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::{LeaderView, MemberProgress, NodeId};
use aspen_store::mutex::lock;
use aspen_store::runtime::PanicAlarm;
use aspen_store::types::{StoredMembership, TypeConfig, Vote};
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
use super::staleness::Staleness;
use crate::RaftHandle;

/// A node's view of the vote, its own role, the leader and the members.
pub type Roles = RaftServerMetrics<TypeConfig>;

/// Drops what is remembered about the nodes that a membership does not include.
pub(super) type ForgetRemoved = Box<dyn Fn(&StoredMembership) + Send>;

/// This node's consensus state besides openraft's own: when it last heard a leader, how stale its applied
/// state may be, and the progress of elections. On a leader, it also tracks contact with the majority and
/// commit notifications.
#[derive(Debug, Default)]
pub struct ConsensusState {
    /// Tracks when a majority of the voters last acknowledged this node as the leader.
    pub quorum: Arc<QuorumClock>,
    /// Tells followers about new commits while this node leads. It delays these notifications, so that they
    /// can go out with the next entries.
    pub commit_notifier: Arc<CommitNotify>,
    /// Tracks the election or the leadership transfer in which this node currently takes part.
    pub elections: Arc<Elections>,
    /// Decides whether this node may start an election.
    pub gate: ElectionGate,
    /// The last log entry that this leader has announced to its followers as flushed to its own disk. The
    /// followers may commit up to that entry before the leader does.
    pub announced: Announced,
    /// Raised if an essential task of this node panics, or a check of consensus fails. The node then stops.
    pub alarm: PanicAlarm,
    heard: Mutex<Heard>,
    /// Notified at the first message from a new leader, and when Raft's vote, role, leader or members change.
    pub roles_changed: Notify,
}

#[derive(Debug, Default)]
struct Heard {
    staleness: Staleness,
    /// When the last message from a leader arrived.
    heard_at: Option<Instant>,
    /// The term and the ID of the newest leader from which a message has arrived.
    leader: Option<(u64, NodeId)>,
    gaps: HeartbeatGaps,
    /// The leader's latest report of each member's progress, with its reference time. The report gives times
    /// as ages, counted back from that reference time.
    members: Option<(Instant, Vec<MemberProgress>)>,
    /// When this node last received a heartbeat that carried a `LeaderView` (the leader's last confirmation
    /// by a majority, and the members' progress).
    carried_at: Option<Instant>,
    /// The report that this node attaches to its heartbeats while it leads: when a majority last confirmed
    /// it, and each member's progress.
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

    /// Records when a leader's append request arrived, and which leader sent it. `vote` is this node's
    /// current vote; a request with an older vote is ignored.
    pub fn note(&self, request: &AppendEntriesRequest<TypeConfig>, vote: &Vote) {
        // Ignore the request of a deposed leader, which may not know yet that it is deposed.
        if request.vote < *vote {
            return;
        }
        let leader = request.vote.leader_id();
        let mut heard = lock(&self.heard);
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

    /// Records that a majority confirmed the leader at `moment`. Once this node has applied the log up to
    /// `index`, its state holds every write that was acknowledged before `moment`. `applied_index` is how far
    /// it has applied now.
    pub fn confirmed(&self, index: u64, moment: Instant, applied_index: Option<u64>) {
        lock(&self.heard).staleness.confirmed(index, moment, applied_index);
    }

    /// Stores a report from the leader: when a majority last confirmed it, and each member's progress.
    ///
    /// `view` gives times as ages, which this node subtracts from `origin`. `origin` must not be later than
    /// the moment at which the leader measured the ages. Otherwise this node's state would look fresher than
    /// it is.
    pub fn note_view(&self, origin: Instant, view: LeaderView, applied_index: Option<u64>) {
        if let Some(moment) = origin.checked_sub(view.confirmed_ago) {
            self.confirmed(view.applied_index, moment, applied_index);
        }
        let members = &mut lock(&self.heard).members;
        if members.as_ref().is_none_or(|(newest, _)| *newest <= origin) {
            *members = Some((origin, view.members));
        }
    }

    /// Returns a member's progress according to the leader's latest report, and the age of that report.
    pub fn progress_of(&self, node_id: NodeId) -> Option<(MemberProgress, Duration)> {
        let heard = lock(&self.heard);
        let (origin, members) = heard.members.as_ref()?;
        Some((members.iter().find(|member| member.node_id == node_id)?.clone(), origin.elapsed()))
    }

    pub fn offer(&self, view: OwnView) {
        lock(&self.heard).offered = Some(view);
    }

    /// Returns the report that this leader should attach to `heartbeat`, if any: when a majority last
    /// confirmed it, and each member's progress.
    ///
    /// The report gives times as ages, counted back from `answered_at`. That is when the reply to the
    /// previous heartbeat on the same stream arrived.
    pub fn view_for(
        &self,
        heartbeat: &AppendEntriesRequest<TypeConfig>,
        answered_at: Instant,
    ) -> Option<LeaderView> {
        // A heartbeat without a commit index only confirms the leadership for a read. Such heartbeats are
        // frequent, so attach no report to them.
        heartbeat.leader_commit?;
        Some(
            lock(&self.heard).offered.as_ref().filter(|view| view.vote == heartbeat.vote)?.dated(answered_at),
        )
    }

    /// Stores a `LeaderView` that arrived with a heartbeat, unless its sender is not the newest known leader.
    /// The view tells when a majority last confirmed the leader, and each member's progress.
    ///
    /// `vote` is the sender's vote. `previous_at` is when the previous heartbeat on the same stream arrived.
    pub fn note_carried(
        &self,
        vote: &Vote,
        previous_at: Instant,
        view: LeaderView,
        applied_index: Option<u64>,
    ) {
        let mut heard = lock(&self.heard);
        let leader = vote.leader_id();
        if heard.leader == Some((leader.term, leader.node_id)) {
            heard.carried_at = Some(Instant::now());
            drop(heard);
            self.note_view(previous_at, view, applied_index);
        }
    }

    /// The time since a heartbeat last carried a `LeaderView` (the leader's last confirmation by a majority,
    /// and the members' progress), or `None` if no heartbeat has.
    pub fn last_carried(&self) -> Option<Duration> {
        lock(&self.heard).carried_at.map(|at| at.elapsed())
    }

    /// Records that `leader` has sent a message as the leader of `term`. If it is newer than every leader
    /// heard before, this wakes the tasks that wait on `roles_changed`.
    pub fn heard_leader(&self, term: u64, leader: NodeId) {
        let sender = Some((term, leader));
        let mut heard = lock(&self.heard);
        if sender > heard.leader {
            heard.leader = sender;
            drop(heard);
            self.roles_changed.notify_waiters();
        }
    }

    /// Returns the newest leader that has sent this node a message, if that leader's term is later than
    /// `term`.
    ///
    /// Raft's metrics show a new leader only after Raft has saved the new term to disk. This method also
    /// works while the disk hangs.
    pub fn leader_after(&self, term: u64) -> Option<NodeId> {
        lock(&self.heard).leader.filter(|(heard, _)| *heard > term).map(|(_, leader)| leader)
    }

    /// Waits until `find` returns `Some` for Raft's current vote, role, leader and members, and returns that
    /// value.
    ///
    /// Unlike a wait on Raft's metrics, this wakes only for elections and membership changes, and keeps
    /// waiting after Raft stops. `find` must be quick, because Raft cannot update its metrics while `find`
    /// runs.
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
                // After a restart, a former leader's stored vote still names it as the leader, although it
                // does not lead. So check this node's role too.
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

    /// Notifies `roles_changed` whenever Raft's vote, role, leader or members change, until Raft ends.
    /// `await_roles` cannot wait on openraft's server metrics directly: they include the time of the leader's
    /// last message, and so would wake each caller for every append.
    ///
    /// Each change also calls `forget_removed` with the current membership.
    pub(super) fn follow_roles(
        self: Arc<Self>,
        raft: &RaftHandle,
        forget_removed: ForgetRemoved,
    ) -> impl Future<Output = ()> + use<> {
        let mut metrics = raft.server_metrics();
        let mut last = None;
        async move {
            while metrics.changed().await.is_ok() {
                let mut now = metrics.borrow_watched().clone();
                now.last_leader_contact = None;
                if last.as_ref() != Some(&now) {
                    forget_removed(&now.membership_config);
                    last = Some(now);
                    self.roles_changed.notify_waiters();
                }
            }
        }
    }

    /// Returns the time as of which the applied state is known to be current: the state holds every write
    /// that was acknowledged before that time. Returns `None` if no such time is known yet.
    pub fn fresh_at(&self, applied_index: Option<u64>) -> Option<Instant> {
        lock(&self.heard).staleness.fresh_at(applied_index)
    }

    /// Returns how far this node's applied state lags behind the leader, as a duration.
    ///
    /// The lag starts when the state was last known to be current, and ends when a majority last confirmed
    /// the leader. It is zero if this node has applied all entries that the leader had reported with those
    /// confirmations.
    pub fn lag(&self, applied_index: Option<u64>) -> Duration {
        lock(&self.heard).staleness.lag(applied_index)
    }

    /// The time since a majority last confirmed the leader, or `None` if this node knows of no confirmation.
    pub fn last_confirmed(&self) -> Option<Duration> {
        lock(&self.heard).staleness.confirmed_at().map(|at| at.elapsed())
    }

    /// When the last message from a leader arrived, if any has.
    pub fn heard_at(&self) -> Option<Instant> {
        lock(&self.heard).heard_at
    }

    /// The time since the last message from a leader, if any has arrived.
    pub fn last_heard(&self) -> Option<Duration> {
        lock(&self.heard).heard_at.map(|at| at.elapsed())
    }

    /// Returns the longest recent gap between two consecutive messages from the same leader. Returns `None`
    /// until this node has watched such messages for at least `observed_for`.
    pub fn longest_gap(&self, observed_for: Duration) -> Option<Duration> {
        let heard = lock(&self.heard);
        (heard.gaps.observed() >= observed_for).then(|| heard.gaps.longest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_of_a_later_term_is_known_before_raft_knows_it() {
        let consensus = ConsensusState::default();
        assert_eq!(consensus.leader_after(0), None);
        consensus.heard_leader(4, NodeId(2));
        assert_eq!(consensus.leader_after(3), Some(NodeId(2)));
        assert_eq!(consensus.leader_after(4), None);
    }
}
