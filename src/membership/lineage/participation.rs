//! The state machine that decides whether this node votes and serves in its cluster, and which peers it
//! accepts.
//!
//! ```text
//! asking -> deferring <-> member          any state -> barred | diverged
//!    `--> disputed --^
//! ```
//!
//! It keeps what other nodes have reported, and derives its [`Stage`] from that. A node is barred if its data
//! directory is proven to be rolled back, and diverged if it holds writes that its cluster lacks. `meeting`
//! handles another node's introduction, and `elections` handles votes.
//!
//! # Invariants
//! - [`Action::Store`] follows each change of the proofs of rollbacks. A proof holds, and is passed on, even
//!   if writing it to disk fails.
//! - A barred or diverged node stays so until its process exits. Only a diverged node can take part again,
//!   after its next start.
//! - A barred node records no position of another node, and adopts no proof against one. What it knew before
//!   still counts.

mod elections;
mod meeting;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::{ClusterId, NodeId, PublicKey, Revision};
use aspen_store::integrity::log_lineage::Position;
use aspen_store::metadata::proofs::{Exclusion, Proof, Proofs};
use aspen_store::metadata::rollback::{DurablePosition, Process};
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};
use aspen_store::types::{LogId, StoredMembership};

pub use self::meeting::{Meeting, Refusal, Verdict};
use super::comparison::Outcome;
use super::evidence::Evidence;
use super::testimony::{Introduction, Prospect, Response, Stage, Testimony};

/// The maximum number of rollback proofs that a node keeps. A rolled-back node stores the proof against
/// itself, so the others need only recent proofs.
const PROOFS_MAX_COUNT: usize = 16;

/// The timeouts and intervals that `Participation` uses to decide whether this node votes and serves.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The timeout of one poll, in which this node asks the other nodes whether it was rolled back.
    pub ask: Duration,
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// How long a follower refuses to vote for any candidate after it has last heard from its leader.
    pub lease: Duration,
}

impl Timing {
    /// How long another node's answer to a poll stays valid: 2.5 times the poll timeout `ask`. That keeps the
    /// answer valid if the next poll fails.
    fn fresh(&self) -> Duration {
        self.ask * 5 / 2
    }
}

/// This node's own log, membership and contact with a leader, at the moment of an event.
#[derive(Clone, Debug)]
pub struct Own {
    /// The time of the event.
    pub now: Instant,
    /// How this process identifies itself to peers. The field `testimony`, which reports on the node's log,
    /// is not filled in here.
    pub introduction: Introduction,
    /// The last entry of this node's log, or the last entry applied to its state if that is later.
    pub end: Option<LogId>,
    /// The last log entry that this node knows to be committed.
    pub committed: Option<LogId>,
    /// The current revision of this node's key-value state.
    pub revision: Revision,
    /// The last membership in this node's log, committed or not.
    pub membership: Arc<StoredMembership>,
    /// The log ID of the last committed membership.
    pub committed_membership: Option<LogId>,
    /// Whether this node's Raft is in the leader state.
    pub leads: bool,
    /// Whether this node is a leader that reaches a majority, or has recently heard from a leader.
    pub has_leader: bool,
    /// Whether this node has caught up with a leader at least once since its start, by applying all that the
    /// leader had committed.
    pub has_caught_up: bool,
    /// Whether this node's disk is healthy enough for it to campaign, at least as a last resort.
    pub is_electable: bool,
    /// On a leader, when Raft last heard from each follower. On a follower, when it last heard from the
    /// leader.
    pub heard_at: BTreeMap<NodeId, Instant>,
}

impl Own {
    pub(super) fn node_id(&self) -> NodeId {
        self.introduction.node_id
    }

    /// Whether the voters for which `counts` returns true form a majority. In a joint membership, they must
    /// be a majority of both the old and the new voters.
    pub(super) fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        crate::members::is_quorum(&self.membership, counts)
    }

    pub(super) fn is_sole_voter(&self) -> bool {
        self.membership.voter_ids().eq([self.node_id()])
    }

    pub(super) fn is_voter(&self, node_id: NodeId) -> bool {
        self.membership.voter_ids().any(|voter| voter == node_id)
    }
}

/// An input of the state machine that decides whether this node votes and serves.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// Time has passed.
    Tick,
    /// A poll of the other nodes has ended: every known node has answered or timed out.
    Asked,
    /// Another node has sent its `Introduction`: its identity, and a report on its process and its log.
    Met(&'a Meeting<'a>),
    /// The node with this key and ID has answered that it is in a different cluster than this node.
    Foreign(PublicKey, NodeId, ClusterId),
    /// Another node's process reports its durable position.
    Told {
        /// The public key of the reporting node.
        key: PublicKey,
        /// The boot ID of the process.
        boot: u64,
        /// The process's last committed entry and its vote.
        reached: DurablePosition,
    },
    /// A member has answered with the furthest durable position that this node has ever reported to it. If
    /// this node now lacks that position, its data directory was rolled back.
    Reminded(NodeId, DurablePosition),
    /// This node has compared its log with the log of the leader that has this public key and node ID.
    Compared(PublicKey, NodeId, Outcome),
    /// With `true`, the members now reject this node because it was removed from the cluster. With `false`,
    /// they have stopped doing so.
    Removed(bool),
    /// A leader has found that this node runs on a copy: another process with the same node ID takes part in
    /// the cluster.
    Copy,
}

/// The I/O that `Participation::step` asks its caller to carry out, in the order in which it is returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Put [`Participation::to_store`] on disk.
    Store,
    /// Close all connections to the node with this key.
    Disconnect(PublicKey),
    /// Poll the other nodes now. The poll exchanges each side's `Introduction`, which also sends them this
    /// node's rollback proofs.
    Ask,
    /// Log that another node's data directory is proven to be rolled back.
    Report(Proof),
    /// Answer [`Event::Met`]. The `Verdict` says whether the two nodes may connect. The `Response` tells the
    /// other node what this node has found out about it.
    Answer(Verdict, Response),
    /// Answer [`Event::Told`] with the furthest durable position that the sending node has reported.
    Remind(DurablePosition),
}

/// The last `Introduction` that another node has sent, and when it arrived.
#[derive(Clone, Debug)]
pub(super) struct Witnessed {
    pub introduction: Introduction,
    pub at: Instant,
    /// Since when the other node has been reporting that it reaches no majority.
    no_quorum_since: Option<Instant>,
    /// When the other node was last found to have committed different entries than this node.
    differed_at: Option<Instant>,
}

/// The state machine that decides whether this node votes and serves, and which peers it accepts.
#[derive(Debug)]
pub struct Participation {
    timing: Timing,
    started_at: Instant,
    stage: Stage,
    has_asked: bool,
    /// The voters that this starting node must hear from, according to the leader. Once they have answered,
    /// this node stops waiting for the other nodes.
    awaited: Option<BTreeSet<NodeId>>,
    has_caught_up: bool,
    deferring_since: Option<Instant>,
    /// The member that still hears from an earlier process of this node, and when it said so. This process
    /// may then run on a copied data directory. The objection expires unless the member repeats it.
    pub(super) objection: Option<(NodeId, Instant)>,
    proofs: Proofs,
    /// Whether this node, which was excluded as diverged, may take part again after its next start. Set once
    /// a leader has shown that it has all of this node's log entries.
    has_divergence_ended: bool,
    /// The members that may not have received this node's newest rollback proof yet. They are polled even if
    /// they are connected.
    untold: BTreeSet<PublicKey>,
    evidence: BTreeMap<PublicKey, Evidence>,
    pub(super) witnessed: BTreeMap<PublicKey, Witnessed>,
    /// For each node ID, when a process with that ID last agreed with this node's history. Old entries
    /// expire.
    pub(super) agreed_at: BTreeMap<NodeId, Instant>,
    /// The known nodes that have recently answered as members of another cluster, by key. Each value holds
    /// the node's ID, the other cluster's ID, and the time of the answer.
    pub(super) foreign: BTreeMap<PublicKey, (NodeId, ClusterId, Instant)>,
}

impl Participation {
    /// Creates the state machine from the stored proofs and the remembered processes of other nodes. A node
    /// without a log skips the initial poll of the others, which checks for a rollback.
    pub fn new(own: &Own, timing: Timing, stored: Proofs, processes: Vec<(PublicKey, Process)>) -> Self {
        let is_own =
            stored.owner == own.introduction.cluster_id.map(|cluster_id| (cluster_id, own.node_id()));
        let has_asked = own.end.is_none();
        #[cfg(madsim)]
        let has_asked = has_asked || planted::has(Bug::VotesWithoutAsking);
        let mut participation = Self {
            timing,
            started_at: own.now,
            stage: Stage::Asking,
            has_asked,
            awaited: None,
            has_caught_up: false,
            deferring_since: None,
            objection: None,
            proofs: if is_own { stored } else { Proofs::default() },
            has_divergence_ended: false,
            untold: BTreeSet::new(),
            evidence: processes.into_iter().map(|(key, known)| (key, Evidence::recalled(known))).collect(),
            witnessed: BTreeMap::new(),
            agreed_at: BTreeMap::new(),
            foreign: BTreeMap::new(),
        };
        participation.settle(own);
        participation
    }

    /// Handles one event, and returns the actions that the caller must carry out, in order.
    pub fn step(&mut self, own: &Own, event: Event<'_>) -> Vec<Action> {
        let before = self.proofs.clone();
        self.forget_what_is_stale(own.now);
        let mut last = Vec::new();
        match event {
            Event::Tick => {}
            Event::Asked => self.has_asked = true,
            Event::Met(meeting) => last = self.meet(own, meeting),
            Event::Foreign(key, node_id, cluster_id) => {
                self.foreign.insert(key, (node_id, cluster_id, own.now));
            }
            Event::Told { reached, .. } if !self.may_learn(own, &self.proofs.known) => {
                last.push(Action::Remind(reached));
            }
            Event::Told { key, boot, reached } => {
                let furthest = self.evidence.get_mut(&key).map(|it| it.advance(boot, reached, own.now));
                last.push(Action::Remind(furthest.unwrap_or(reached)));
            }
            // The reported position is compared with the end of this node's log. The commit index would not
            // do, because a power cut may lower it without any rollback.
            Event::Reminded(by, furthest) if own.introduction.process.reached.lacks(&furthest) => {
                self.bar_itself(own, by);
            }
            Event::Reminded(..) => {}
            Event::Compared(key, leader, outcome) => self.act_on_comparison(own, key, leader, outcome),
            Event::Removed(is_removed) => self.proofs.is_removed = is_removed,
            Event::Copy => self.bar_itself(own, own.node_id()),
        }
        self.settle(own);
        assert!(before.exclusion.is_none_or(|it| self.proofs.exclusion == Some(it)), "an exclusion lasts");
        self.check_stage(own);
        let mut actions = self.follow_up(own, &before);
        debug_assert!(self.proofs == before || actions.contains(&Action::Store), "changed proofs are stored");
        actions.extend(last);
        actions
    }

    /// Returns this node's current `Stage`, which says whether it may vote and serve.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Whether this node's only obstacle to voting and serving is a suspicion that it runs on a copied data
    /// directory. The suspicion arises when a member still hears from an earlier process with this node's ID.
    /// It proves no loss of data.
    pub fn is_taken_for_copy(&self) -> bool {
        self.proofs.exclusion.is_none() && self.objection.is_some()
    }

    /// Lets a diverged node take part again after its next start, unless its data directory is proven to be
    /// rolled back.
    ///
    /// The node also forgets the log positions that other nodes have reported. Those positions may come from
    /// an abandoned history, and would then make the members look rolled back. Excluding such members would
    /// save no write, because a quorum already has every entry of this node.
    pub fn end_divergence(&mut self) {
        if self.stage == Stage::Diverged {
            self.has_divergence_ended = true;
            self.evidence.clear();
        }
    }

    /// The proofs of rollbacks, and any reason why this node is excluded from its cluster, to store for the
    /// next start.
    pub fn to_store(&self) -> Proofs {
        let mut proofs = self.proofs.clone();
        if let Some((_, own)) = proofs.owner.filter(|_| self.has_divergence_ended) {
            proofs.exclusion = None;
            // Drops the proofs in which this node has declared other nodes rolled back, because they may be
            // wrong. Under release 0.1.4, a diverged node creates such proofs against intact members, by
            // comparing them with log positions from an abandoned history.
            proofs.known.retain(|proof| proof.witness != own || proof.node_id == own);
        }
        proofs
    }

    /// The proofs of rollbacks that this process knows, and any reason why it is excluded from its cluster.
    pub fn proofs(&self) -> &Proofs {
        &self.proofs
    }

    /// For each other node's key, the last process that has taken part in the cluster. The caller stores
    /// these from time to time.
    pub fn processes(&self) -> impl Iterator<Item = (PublicKey, Process)> {
        self.evidence.iter().filter_map(|(key, evidence)| Some((*key, evidence.known?)))
    }

    /// Returns the most recently accepted process of the node with this key.
    pub fn process_of(&self, key: &PublicKey) -> Option<Process> {
        self.evidence.get(key)?.latest()
    }

    /// Whether the node with this key may stay connected. False if this node is excluded from its cluster, or
    /// if the other node's last accepted process is proven to be rolled back.
    pub fn still_accepts(&self, key: &PublicKey) -> bool {
        let Some(process) = self.process_of(key) else { return !self.stage.is_excluded() };
        let introduction =
            self.witnessed.get(key).map(|it| &it.introduction).filter(|it| it.process.boot == process.boot);
        !self.stage.is_excluded()
            && !self
                .proofs
                .known
                .iter()
                .any(|proof| (proof.starts, proof.boot) == (process.starts, process.boot))
            && !introduction.is_some_and(|it| self.is_barred(it))
    }

    /// Whether this node's polls about rollbacks must go to all known nodes, including the members that are
    /// already connected. True until this node has caught up with a leader, and whenever its stage is not
    /// `Member`.
    pub fn asks_all(&self) -> bool {
        !self.has_caught_up || self.stage != Stage::Member
    }

    /// Whether the member with this key may not have received the newest rollback proof yet. If so, it must
    /// be polled even though it is connected.
    pub fn is_untold(&self, key: &PublicKey) -> bool {
        self.untold.contains(key)
    }

    /// Builds this node's report to a peer: how far its log goes, whether it votes and serves, and which
    /// rollbacks it knows of. Returns `None` if the node has no log. `committed` is the position of
    /// [`Own::committed`].
    pub fn testimony(
        &self,
        own: &Own,
        committed: Option<Position>,
        response: Option<Response>,
    ) -> Option<Testimony> {
        own.end.map(|_| Testimony {
            stage: self.stage,
            prospect: self.prospect(own),
            end: own.end,
            committed,
            membership: own.committed_membership,
            revision: own.revision,
            proofs: self.proofs.known.clone(),
            response,
        })
    }

    /// Returns the nodes of this cluster that have recently reported on their log, each with its report.
    pub(super) fn testimonies(&self) -> impl Iterator<Item = (&Witnessed, &Testimony)> {
        self.witnessed.values().filter_map(|it| Some((it, it.introduction.testimony.as_ref()?)))
    }

    /// Returns the nodes that have recently answered and whose committed entries conflict with this node's,
    /// each with its report.
    pub(super) fn differing(&self) -> impl Iterator<Item = (NodeId, &Testimony)> {
        let differing = self.testimonies().filter(|(it, _)| it.differed_at.is_some());
        differing.map(|(it, testimony)| (it.introduction.node_id, testimony))
    }

    pub(super) fn is_barred(&self, other: &Introduction) -> bool {
        self.proofs.known.iter().any(|proof| other.is_bound_by(proof))
    }

    /// Whether this node may record log positions and proofs that could show other nodes to be rolled back.
    ///
    /// False if this node is itself proven to be rolled back, either already or by one of `proofs`. It may
    /// then be a copy in a restore test, and its peers may be copies too. What those copies do says nothing
    /// about their originals.
    fn may_learn(&self, own: &Own, proofs: &BTreeSet<Proof>) -> bool {
        #[cfg(madsim)]
        if planted::has(Bug::BarredNodeAccuses) || planted::has(Bug::BarredNodeVotes) {
            return true;
        }
        self.stage != Stage::Barred && !proofs.iter().any(|proof| own.introduction.is_bound_by(proof))
    }

    /// Checks the stage that `settle` has just derived. The checks hold whatever peers or the disk report.
    fn check_stage(&self, own: &Own) {
        #[cfg(madsim)]
        if planted::skips_assertions() {
            return;
        }
        if matches!(self.stage, Stage::Member | Stage::Deferring) {
            assert!(self.proofs.exclusion.is_none(), "an excluded node never votes");
            assert!(
                !self.is_barred(&own.introduction),
                "a node that is proven to be rolled back never votes"
            );
            assert!(self.has_asked, "a node votes only after it has asked whether it was rolled back");
        }
    }

    fn forget_what_is_stale(&mut self, now: Instant) {
        let fresh = self.timing.fresh();
        let is_fresh = |at: &Instant| now.saturating_duration_since(*at) < fresh;
        self.witnessed.retain(|_, witnessed| is_fresh(&witnessed.at));
        self.witnessed.values_mut().for_each(|it| it.differed_at = it.differed_at.filter(is_fresh));
        self.agreed_at.retain(|_, at| is_fresh(at));
        self.foreign.retain(|_, (.., at)| is_fresh(at));
        self.objection = self.objection.filter(|(_, at)| is_fresh(at));
    }

    /// Recomputes `stage`, which says whether this node votes and serves. The inputs are the rollback proofs
    /// and the recent answers of other nodes.
    fn settle(&mut self, own: &Own) {
        if let Some(proof) = self.proofs.known.iter().find(|proof| own.introduction.is_bound_by(proof)) {
            self.proofs.exclusion.get_or_insert(Exclusion::RolledBack { witness: proof.witness });
        }
        self.forget_old_proofs(own);
        let has_answered = |id: &NodeId| self.witnessed.values().any(|it| it.introduction.node_id == *id);
        // A starting node stops waiting once the voters that the leader named (`awaited`) have answered. It
        // still waits at least one heartbeat interval, because the voters that the leader left out as
        // unresponsive may have just returned.
        self.has_asked |= own.now >= self.started_at + self.timing.heartbeat
            && self.awaited.as_ref().is_some_and(|awaited| awaited.iter().all(has_answered));
        self.has_caught_up |= own.has_caught_up && self.has_asked;
        if own.has_leader {
            // If this node has a leader, a majority of the voters shares its history. A follower does not
            // know which voters form that majority, so all voters are recorded as agreeing.
            self.agreed_at.extend(own.membership.voter_ids().map(|voter| (voter, own.now)));
        }
        // The check for divergence waits for the first poll to end, because nodes on copied data directories
        // may answer before the real voters do.
        if self.has_asked {
            self.stop_if_outvoted(own);
        }
        self.stage = match self.proofs.exclusion {
            Some(Exclusion::RolledBack { .. }) => Stage::Barred,
            Some(Exclusion::Diverged { .. }) => Stage::Diverged,
            None if self.has_caught_up => Stage::Member,
            None if self.objection.is_some() && self.has_asked => Stage::Disputed,
            None if !self.has_asked => Stage::Asking,
            None if self.longer_log(own) > own.end => Stage::Deferring,
            None => Stage::Member,
        };
        #[cfg(madsim)]
        if planted::has(Bug::BarredNodeVotes) && self.stage != Stage::Diverged {
            self.stage = Stage::Member;
        }
        if own.has_leader {
            // Resets the timer that limits how long this node leaves an election to a voter with a longer
            // log. Otherwise the time could run out while this node catches up with the leader, and none
            // would be left for the next election.
            self.deferring_since = None;
        } else if self.stage == Stage::Deferring {
            self.deferring_since.get_or_insert(own.now);
        }
    }

    /// Excludes this node as diverged if the cluster has gone on without it. Both of these must hold:
    ///
    /// - A node whose committed entries conflict with this node's is serving.
    /// - So many voters have conflicting entries that the rest, including this node, are no majority.
    ///
    /// A voter does not count as conflicting if any process with its ID has recently agreed with this node's
    /// history, because the conflicting process may run on a copy.
    fn stop_if_outvoted(&mut self, own: &Own) {
        #[cfg(madsim)]
        if planted::has(Bug::CopiesOutvote) {
            self.agreed_at.clear();
        }
        // A serving node with an older membership does not count. It may be a rolled-back sole voter, which
        // stops once it has heard from this node.
        let index = |membership: Option<LogId>| membership.map(|it| it.index);
        let serving = self.differing().find(|(_, it)| {
            it.prospect == Prospect::Serves && index(it.membership) >= index(own.committed_membership)
        });
        let Some((other, revision)) = serving.map(|(other, testimony)| (other, testimony.revision)) else {
            return;
        };
        let differs = |voter| self.differing().any(|(other, _)| other == voter);
        if !own.is_quorum(|voter| self.agreed_at.contains_key(&voter) || !differs(voter)) {
            self.proofs.exclusion.get_or_insert(Exclusion::Diverged { other, revision: Some(revision) });
        }
    }

    fn act_on_comparison(&mut self, own: &Own, key: PublicKey, leader: NodeId, outcome: Outcome) {
        // This node may have been excluded while it waited for the leader's reply. Its log then proves
        // nothing.
        let may_accuse = self.stage != Stage::Diverged && self.may_learn(own, &self.proofs.known);
        match (outcome, self.process_of(&key)) {
            (Outcome::LeaderRolledBack, Some(Process { starts, boot, .. })) if may_accuse => {
                self.add_proof(Proof {
                    node_id: leader,
                    starts,
                    boot,
                    known_boot: boot,
                    witness: own.node_id(),
                });
            }
            (Outcome::Diverged, _) => {
                let stated = self.witnessed.get(&key).and_then(|it| it.introduction.testimony.as_ref());
                let revision = stated.map(|testimony| testimony.revision);
                self.proofs.exclusion.get_or_insert(Exclusion::Diverged { other: leader, revision });
            }
            _ => {}
        }
    }

    fn bar_itself(&mut self, own: &Own, witness: NodeId) {
        let Process { starts, boot, .. } = own.introduction.process;
        self.add_proof(Proof { node_id: own.node_id(), starts, boot, known_boot: boot, witness });
    }

    fn add_proof(&mut self, proof: Proof) {
        #[cfg(madsim)]
        if planted::has(Bug::ProofLapses) {
            return;
        }
        self.proofs.known.insert(proof);
    }

    /// Drops proofs of rollbacks until their number is within the limit. Proofs against removed nodes go
    /// first, then those against the node that has the most.
    fn forget_old_proofs(&mut self, own: &Own) {
        let known = &mut self.proofs.known;
        while known.len() > PROOFS_MAX_COUNT {
            let is_member = |proof: &&Proof| own.membership.get_node(&proof.node_id).is_some();
            let oldest = known
                .iter()
                .min_by_key(|proof| (is_member(proof), Reverse(proofs_against_node(known, proof))));
            let oldest = *oldest.expect("there are proofs");
            known.remove(&oldest);
        }
    }

    /// Returns the actions to take if the rollback proofs have changed since `before`: store them, disconnect
    /// the nodes that are no longer accepted, and send and log any new proofs.
    fn follow_up(&mut self, own: &Own, before: &Proofs) -> Vec<Action> {
        if self.proofs == *before {
            return Vec::new();
        }
        self.proofs.owner = own.introduction.cluster_id.map(|cluster_id| (cluster_id, own.node_id()));
        let mut actions = vec![Action::Store];
        let new: Vec<Proof> = self.proofs.known.difference(&before.known).copied().collect();
        let refused = self.evidence.keys().filter(|key| !self.still_accepts(key));
        actions.extend(refused.map(|key| Action::Disconnect(*key)));
        if !new.is_empty() {
            self.untold = own.membership.nodes().map(|(_, info)| info.public_key).collect();
            actions.push(Action::Ask);
        }
        actions.extend(new.into_iter().filter(|proof| proof.node_id != own.node_id()).map(Action::Report));
        actions
    }
}

fn proofs_against_node(known: &BTreeSet<Proof>, proof: &Proof) -> usize {
    known.iter().filter(|other| other.node_id == proof.node_id).count()
}
