//! How this node stands in its cluster. Every way in asks for the [`Standing`] before it answers, and so do
//! readiness, health and a program that embeds the node.
//!
//! One task derives the standing in each heartbeat interval, so that a request to a node that serves only
//! reads a value. In any other standing, each request derives it again, and so sees an improvement at once.
//!
//! # Invariants
//!
//! A node that has caught up has applied all that was committed when it started. It never returns to a
//! standing that says otherwise.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, Weak};
use std::time::{Duration, Instant};

use aspen_membership::entry::SEPARATE_CLUSTER;
use aspen_model::KvError;
use aspen_raft::consensus::observe::{self, Route};
use aspen_store::mutex::lock;
use tokio::sync::watch;

use super::Replica;

/// Time without a leader after which a member counts as cut off, unless its election timeouts need more.
/// Kubernetes' controllers make two attempts of 5 s to renew their leadership, and the second one must not be
/// held.
const CUT_OFF_AFTER_MS: u64 = 3_000;

/// What a node can do for its clients. A member cannot tell whether it has lost its peers or the cluster has
/// lost its quorum, so both count as having no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The node has no cluster yet, or has just started and looks for a leader.
    Waiting,
    /// The node has not caught up since its start, and has had no leader for longer than an election takes.
    Isolated,
    /// The node has a leader, but has not yet applied all that was committed when it started.
    CatchingUp,
    /// The node has caught up. It has a leader, or had one a moment ago.
    Serving,
    /// Like `Serving`, but most hosts of the node's list belong to other clusters.
    Separate,
    /// The node has caught up, but has since had no leader for longer than an election takes.
    CutOff,
    /// The other members refuse the node, so its state no longer advances. Its disk was rolled back, its log
    /// has diverged, or it is about to learn of its removal.
    Excluded,
    /// The node was removed, or a recovery has replaced its cluster.
    Removed,
}

/// What a node knows of itself without asking another.
#[derive(Clone, Copy, Debug, Default)]
struct Facts {
    is_replaced: bool,
    is_excluded: bool,
    is_removed: bool,
    has_caught_up: bool,
    has_leader: bool,
    has_long_lacked_leader: bool,
    is_rejected: bool,
    is_separate: bool,
}

impl Standing {
    fn of(facts: Facts) -> Self {
        match facts {
            Facts { is_replaced: true, .. } => Self::Removed,
            // An excluded node heals by the removal of its old ID, which is no end of its membership.
            Facts { is_excluded: true, .. } => Self::Excluded,
            Facts { is_removed: true, .. } => Self::Removed,
            Facts { has_caught_up: false, has_leader: true, .. } => Self::CatchingUp,
            Facts { has_caught_up: false, has_long_lacked_leader: true, .. } => Self::Isolated,
            Facts { has_caught_up: false, .. } => Self::Waiting,
            // A node needs seconds to be sure of its removal. As `CutOff`, it would meanwhile tell clients
            // that there is no leader, which ends their watches.
            Facts { is_rejected: true, .. } => Self::Excluded,
            Facts { has_leader: false, has_long_lacked_leader: true, .. } => Self::CutOff,
            Facts { is_separate: true, .. } => Self::Separate,
            Facts { .. } => Self::Serving,
        }
    }

    /// Whether the node answers every kind of call.
    pub fn answers_all(self) -> bool {
        matches!(self, Self::Serving | Self::Separate)
    }

    /// Whether the node takes no part in its cluster, so that its state no longer advances.
    pub fn is_outside(self) -> bool {
        matches!(self, Self::Excluded | Self::Removed)
    }

    /// Whether the node has had no leader for longer than an election takes.
    pub fn is_cut_off(self) -> bool {
        matches!(self, Self::Isolated | Self::CutOff)
    }
}

/// The latest standing, and the two facts that only this module keeps.
pub(crate) struct Tracker {
    latest: watch::Sender<Standing>,
    /// When the node last had a leader. Raft forgets a leader's last confirmation when that leader steps
    /// down.
    contact_at: Mutex<Instant>,
    has_caught_up: AtomicBool,
}

impl Tracker {
    pub(crate) fn new() -> Self {
        let latest = watch::Sender::new(Standing::Waiting);
        Self { latest, contact_at: Mutex::new(Instant::now()), has_caught_up: AtomicBool::new(false) }
    }
}

impl Replica {
    /// How this node stands. `Serving` may be one heartbeat interval old.
    pub fn standing(&self) -> Standing {
        let latest = *self.standing.latest.borrow();
        if latest == Standing::Serving { latest } else { self.renew_standing() }
    }

    /// Derives how this node stands now, and tells those who wait for a change.
    pub fn renew_standing(&self) -> Standing {
        let mut now = Standing::Waiting;
        // The facts are read under the channel's lock, so that older facts never replace newer ones.
        self.standing.latest.send_if_modified(|latest| {
            now = Standing::of(self.facts());
            std::mem::replace(latest, now) != now
        });
        now
    }

    /// Waits, without a timeout, until this node has a standing for which `is_awaited` holds.
    pub async fn await_standing(&self, is_awaited: impl Fn(Standing) -> bool) -> Standing {
        let mut changes = self.standing.latest.subscribe();
        self.standing();
        *changes.wait_for(|standing| is_awaited(*standing)).await.expect("the replica holds the sender")
    }

    /// The error that says why this node gives no answer from its own state.
    pub fn refusal(&self) -> KvError {
        if !observe::with_metrics(&self.raft, observe::is_initialized) {
            return KvError::NotInitialized;
        }
        if let Err(outside) = self.ensure_member() {
            return outside;
        }
        if self.standing().is_outside() {
            let reason = "most of the other voters reject its connections".to_owned();
            return KvError::MemberRefused { node_id: self.node_id(), reason };
        }
        if self.has_leader() || self.started_at.elapsed() < self.cut_off_after() {
            return KvError::Recovering;
        }
        let silent = self.consensus.last_heard().unwrap_or(self.started_at.elapsed());
        let reason = "this node reaches no leader. It was restarted, and needs a leader to learn which writes it has missed";
        self.with_own_cause(KvError::NoQuorum { waited_ms: crate::millis(silent), reason: reason.to_owned() })
    }

    /// Whether this node has applied all that was committed when it started. Its state then includes every
    /// revision that its clients saw before a restart, which the node does not store.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.standing.has_caught_up.load(Ordering::Acquire)
            || self.consensus.fresh_at(self.reader.applied_index()) > Some(self.started_at)
    }

    /// Records that this node has applied an index that the leader has confirmed since this node's start.
    pub(crate) fn note_caught_up(&self) {
        if !self.standing.has_caught_up.load(Ordering::Acquire) {
            self.standing.has_caught_up.store(true, Ordering::Release);
            self.renew_standing();
        }
    }

    fn facts(&self) -> Facts {
        let route = self.route();
        let contact_at = {
            let mut known = lock(&self.standing.contact_at);
            *known = self.last_contact(&route).map_or(*known, |at| at.max(*known));
            *known
        };
        Facts {
            is_replaced: self.is_replaced(),
            is_excluded: self.consensus.gate.is_excluded(),
            is_removed: self.is_removed(),
            has_caught_up: self.has_caught_up(),
            has_leader: self.has_leader(),
            has_long_lacked_leader: contact_at.elapsed() >= self.cut_off_after(),
            is_rejected: self.rejected_by().is_some(),
            is_separate: self.findings.first_of(SEPARATE_CLUSTER).is_some(),
        }
    }

    /// Returns when this node last heard a leader, or was confirmed as the leader by a majority.
    fn last_contact(&self, route: &Route) -> Option<Instant> {
        let Self { consensus, raft, .. } = self;
        match route {
            // A node that is no running member never counts as cut off, because it has more precise errors
            // for its clients.
            Route::NotInitialized | Route::Stopped(_) => Some(Instant::now()),
            Route::Local => observe::with_metrics(raft, |metrics| consensus.quorum.confirmed_at(metrics)),
            Route::Remote(_) | Route::NoLeader(_) => consensus.heard_at(),
        }
    }

    fn cut_off_after(&self) -> Duration {
        Duration::from_millis(CUT_OFF_AFTER_MS.max(self.timings.quorum_lost_after_ms()))
    }
}

/// Derives the standing in each heartbeat interval. Runs until the replica is dropped.
pub(crate) async fn keep_renewing(replica: Weak<Replica>) {
    while let Some(replica) = replica.upgrade() {
        replica.renew_standing();
        let pause = Duration::from_millis(replica.timings.heartbeat_interval_ms);
        drop(replica);
        aspen_raft::ticks::pause(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_facts() -> impl Iterator<Item = Facts> {
        (0..=u8::MAX).map(|bits| {
            let has = |bit: u8| bits >> bit & 1 == 1;
            Facts {
                is_replaced: has(0),
                is_excluded: has(1),
                is_removed: has(2),
                has_caught_up: has(3),
                has_leader: has(4),
                has_long_lacked_leader: has(5),
                is_rejected: has(6),
                is_separate: has(7),
            }
        })
    }

    #[test]
    fn only_a_member_that_has_caught_up_may_answer_from_its_own_state() {
        for facts in all_facts() {
            let is_member = !(facts.is_replaced || facts.is_excluded || facts.is_removed);
            let answers =
                matches!(Standing::of(facts), Standing::Serving | Standing::Separate | Standing::CutOff);
            assert_eq!(answers, is_member && facts.has_caught_up && !facts.is_rejected, "{facts:?}");
        }
    }

    #[test]
    fn a_node_that_heals_does_not_count_as_removed() {
        let healing = Facts { is_excluded: true, is_removed: true, ..Facts::default() };
        assert_eq!(Standing::of(healing), Standing::Excluded);
    }

    #[test]
    fn a_new_member_that_the_others_do_not_know_yet_keeps_waiting() {
        assert_eq!(Standing::of(Facts { is_rejected: true, ..Facts::default() }), Standing::Waiting);
    }

    #[test]
    fn an_election_changes_no_standing_of_a_member_that_serves() {
        assert_eq!(Standing::of(Facts { has_caught_up: true, ..Facts::default() }), Standing::Serving);
    }
}
