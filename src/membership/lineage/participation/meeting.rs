//! Handles the `Introduction` that another node sends about its process and its log. First checks whether
//! that message shows this node to be rolled back, and then decides whether to accept the other node.

use std::time::{Duration, Instant};

use aspen_model::{ClusterId, ClusterVersion, NodeId, PublicKey};
use aspen_store::integrity::log_lineage::Relation;
use aspen_store::metadata::proofs::Proof;
use aspen_store::metadata::rollback::Process;
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};
use aspen_store::types::LogId;

use super::{Action, Own, Participation, Witnessed};
use crate::lineage::comparison::are_of_two_logs;
use crate::lineage::evidence::Weight;
use crate::lineage::testimony::{Introduction, Lead, Prospect, Response, Stage, Testimony};

/// The input for deciding whether to connect to another node: what that node says about itself, and what this
/// node knows about it.
#[derive(Clone, Debug)]
pub struct Meeting<'a> {
    /// The other node's key, which belongs to a member or to a declared peer.
    pub key: PublicKey,
    /// What the other node says about its identity, its process and its log.
    pub other: &'a Introduction,
    /// A time before the other node built its message `other`. Anything that this node has learned after this
    /// time may be newer than that message.
    pub began: Instant,
    /// The node ID that this node knows for `key`, or `None` if it does not admit the key.
    pub admitted: Option<NodeId>,
    /// The random ID of the data directory that the cluster has recorded for the other node's ID and key.
    pub incarnation: Option<u64>,
    /// True if the other node, with its present ID and key, has never been a member in this node's history.
    pub is_unknown: bool,
    /// The cluster's version.
    pub version: ClusterVersion,
    /// The last committed entry that the other node has acknowledged to this node, if this node leads.
    pub acknowledged: Option<LogId>,
    /// Whether this node's history has the other node's last committed entry. It is absent if that could not
    /// be found out in time.
    pub relation: Option<Relation>,
    /// Whether `relation` is absent because the disk was slow or the log was truncated meanwhile, and not
    /// because the disk failed.
    pub is_read_unfinished: bool,
    /// Whether an earlier connection with the other node's key is still open.
    pub is_connected: bool,
    /// Whether this is the second check of the other node's message, after the first one returned
    /// [`Verdict::Wait`].
    pub has_waited: bool,
}

impl Meeting<'_> {
    fn testimony(&self) -> Option<&Testimony> {
        self.other.testimony.as_ref()
    }

    /// Whether the other node has committed an entry that this node's history lacks.
    fn is_ahead_or_apart(&self) -> bool {
        self.relation.is_some_and(|relation| relation != Relation::Contains)
    }

    /// Whether the two nodes are known to have committed conflicting entries. The node that has committed
    /// more finds out by looking up the other's last committed entry in its own log, and reports the result.
    /// The node that has committed less can otherwise only compare the log IDs.
    fn differs(&self, own: &Own) -> bool {
        let theirs = self.testimony().and_then(|it| it.committed).map(|position| position.log_id);
        let can_tell =
            |(theirs, own): (LogId, LogId)| theirs.index <= own.index || are_of_two_logs(theirs, own);
        let is_reported = self.testimony().and_then(|it| it.response.as_ref()).is_some_and(|it| it.differs);
        is_reported || self.is_ahead_or_apart() && theirs.zip(own.committed).is_some_and(can_tell)
    }

    /// Whether the two nodes' logs have yet to be compared. True if the other node opened this exchange, and
    /// this node has not found that node's last committed entry in its own history. The other node can
    /// compare the logs only after it has received this node's answer.
    fn is_uncompared(&self) -> bool {
        self.relation != Some(Relation::Contains)
            && self.testimony().is_some_and(|it| it.committed.is_some() && it.response.is_none())
    }
}

/// Whether Raft's messages may pass between this node and the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The two nodes connect.
    Accept,
    /// An earlier process of the other node may still be running. The caller must wait for this time, and
    /// then check the new process again.
    Wait(Duration),
    /// The two nodes do not connect.
    Refuse(Refusal),
}

/// Why two nodes do not connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The other node belongs to a different cluster.
    OtherCluster {
        /// This node's cluster.
        own: ClusterId,
        /// The other node's cluster.
        theirs: ClusterId,
    },
    /// This node knows the other node's key under a different node ID, which is the value, or does not admit
    /// the key at all.
    OtherId(Option<NodeId>),
    /// The other node's build does not support the cluster's version.
    TooOld,
    /// The other node runs on a different data directory than the one that the cluster has recorded for it.
    OtherIncarnation,
    /// The data directory of the named node, which may be either of the two, was rolled back.
    RolledBack(NodeId),
    /// The named node, which may be either of the two, may hold writes that its cluster lacks.
    Diverged(NodeId),
    /// The two nodes have committed conflicting log entries.
    Differs,
    /// The other node may run on a copied data directory, because an earlier process with its ID still
    /// answers.
    Copy,
    /// This node cannot decide yet, so the two nodes must try to connect again.
    Again,
}

impl Participation {
    pub(super) fn meet(&mut self, own: &Own, meeting: &Meeting<'_>) -> Vec<Action> {
        let Meeting { key, other, .. } = *meeting;
        let clusters = own.introduction.cluster_id.zip(other.cluster_id);
        if let Some((own_id, theirs)) = clusters.filter(|(own, theirs)| own != theirs) {
            #[cfg(madsim)]
            if planted::has(Bug::ForeignRefusalCounts) && meeting.incarnation.is_some() {
                return vec![Action::Answer(Verdict::Refuse(Refusal::OtherIncarnation), Response::default())];
            }
            let verdict = Verdict::Refuse(Refusal::OtherCluster { own: own_id, theirs });
            return vec![Action::Answer(verdict, Response::default())];
        }
        self.foreign.remove(&key);
        let differs = self.note(own, meeting);
        if let Some(testimony) = meeting.testimony().filter(|_| clusters.is_some()) {
            self.listen(own, meeting, testimony, differs);
        }
        let verdict = self.judge(own, meeting, differs);
        self.settle(own);
        let verdict = match self.stage {
            Stage::Barred => Verdict::Refuse(Refusal::RolledBack(own.node_id())),
            Stage::Diverged => Verdict::Refuse(Refusal::Diverged(own.node_id())),
            _ => verdict,
        };
        let response = Response {
            differs: meeting.differs(own),
            hears_predecessor: verdict == Verdict::Refuse(Refusal::Copy),
            lead: self.lead(own, other.node_id).filter(|_| verdict == Verdict::Accept),
        };
        let is_accepted = self.evidence.get(&key).is_some_and(|it| it.has_accepted(&other.process));
        let disconnect =
            (verdict == Verdict::Refuse(Refusal::Differs) && is_accepted).then_some(Action::Disconnect(key));
        disconnect.into_iter().chain([Action::Answer(verdict, response)]).collect()
    }

    /// Remembers the other node's introduction, and returns whether the two nodes are known to have committed
    /// different entries.
    fn note(&mut self, own: &Own, meeting: &Meeting<'_>) -> bool {
        let Meeting { key, other, .. } = *meeting;
        let before =
            self.witnessed.remove(&key).filter(|it| it.introduction.process.boot == other.process.boot);
        let has_no_quorum = meeting.testimony().is_some_and(|it| it.prospect == Prospect::NoQuorum);
        let no_quorum_since =
            has_no_quorum.then(|| before.as_ref().and_then(|it| it.no_quorum_since).unwrap_or(own.now));
        let differed_at = meeting.differs(own).then_some(own.now).or(before.and_then(|it| it.differed_at));
        self.witnessed.insert(
            key,
            Witnessed { introduction: other.clone(), at: own.now, no_quorum_since, differed_at },
        );
        let knows_proofs = |it: &Testimony| {
            it.proofs.is_superset(&self.proofs.known) || it.response.as_ref().is_some_and(|it| it.differs)
        };
        if meeting.testimony().is_none_or(knows_proofs) {
            self.untold.remove(&key);
        }
        differed_at.is_some()
    }

    /// Adopts the rollback proofs in the other node's report, `testimony`. Also acts on the report's
    /// `Response`, which says what that node has found out about this one. Both are ignored if the two nodes'
    /// histories may conflict.
    ///
    /// If this node is a sole voter, this also checks whether the other node's log proves that this node was
    /// rolled back.
    fn listen(&mut self, own: &Own, meeting: &Meeting<'_>, testimony: &Testimony, differs: bool) {
        let other = meeting.other.node_id;
        if testimony.stage == Stage::Diverged {
            return;
        }
        if !testimony.stage.is_excluded() && is_sole_voters_future(own, meeting, testimony) {
            self.bar_itself(own, other);
        }
        // The other node's rollback proofs are ignored if this node's log may have continued without that
        // node's entries. Excluding a rolled-back node is meant to save the entries that it has lost, and by
        // then it is too late.
        let is_overruled = differs
            || meeting.relation.is_none() && testimony.committed.is_some()
            || meeting.relation == Some(Relation::Twin)
            || meeting.is_ahead_or_apart() && own.end > testimony.end;
        #[cfg(madsim)]
        let is_overruled = is_overruled && !planted::has(Bug::OutgrownNodeBarred);
        if is_overruled {
            return;
        }
        let may_learn = self.may_learn(own, &testimony.proofs);
        for proof in testimony.proofs.iter().filter(|proof| may_learn || proof.node_id == own.node_id()) {
            #[cfg(madsim)]
            if planted::has(Bug::BarredNodeVotes) && proof.node_id != own.node_id() {
                continue;
            }
            self.add_proof(*proof);
        }
        let Some(response) = &testimony.response else { return };
        if response.hears_predecessor && !self.has_caught_up {
            self.objection = Some((other, own.now));
        }
        let vote = own.introduction.process.reached.vote;
        match &response.lead {
            Some(Lead::HasQuorum) => self.has_asked = true,
            Some(Lead::Awaits(voters)) if vote == meeting.other.process.reached.vote => {
                self.awaited = Some(voters.clone());
            }
            _ => {}
        }
    }

    /// Decides whether to accept the other node's process. Records an accepted process, unless this node is
    /// proven to be rolled back itself.
    fn judge(&mut self, own: &Own, meeting: &Meeting<'_>, differs: bool) -> Verdict {
        let Meeting { key, other, began, .. } = *meeting;
        let (node_id, process) = (other.node_id, other.process);
        let stage = meeting.testimony().map(|it| it.stage);
        let is_barred = self.is_barred(other) || stage == Some(Stage::Barred);
        #[cfg(madsim)]
        let differs = differs && !planted::has(Bug::OutgrownNodeBarred);
        let refusal = match () {
            // A diverged node accuses no other node of a rollback, because the positions that it remembers
            // may be from an abandoned history.
            () if self.stage == Stage::Diverged => Some(Refusal::Diverged(own.node_id())),
            () if meeting.admitted != Some(node_id) => Some(Refusal::OtherId(meeting.admitted)),
            () if process.supports < meeting.version => Some(Refusal::TooOld),
            () if meeting.incarnation.is_some_and(|known| known != process.incarnation) => {
                Some(Refusal::OtherIncarnation)
            }
            () if stage == Some(Stage::Diverged) => Some(Refusal::Diverged(node_id)),
            () if differs => Some(Refusal::Differs),
            () if is_barred => Some(Refusal::RolledBack(node_id)),
            () => None,
        };
        if let Some(refusal) = refusal {
            return Verdict::Refuse(refusal);
        }
        let mut evidence = self.evidence.get(&key).copied().unwrap_or_default();
        let is_new = stage.is_some_and(Stage::waits);
        let quiet_at = own.heard_at.get(&node_id).map(|at| *at + self.timing.heartbeat * 2);
        let still_heard = quiet_at
            .filter(|at| *at > own.now && meeting.is_connected && is_new && !evidence.has_accepted(&process));
        match (evidence.weigh(other, meeting.acknowledged, began), still_heard) {
            (Weight::Behind(known), _)
                if evidence.outgrown_by == Some(process.boot) || has_outgrown(own, meeting, &known) =>
            {
                // The other node was rolled back, but is exempt from exclusion. If the logs are not compared
                // yet, it may be a copy whose original still runs, so its remembered log position is kept.
                // The exception is a node that has a different entry under one of this node's log IDs. Its
                // position is forgotten at once. Otherwise this node would send that position to it, and it
                // would exclude itself as rolled back.
                if meeting.is_uncompared() && meeting.relation != Some(Relation::Twin) {
                    evidence.outgrown_by = Some(process.boot);
                } else {
                    evidence.forgive();
                }
            }
            (Weight::Behind(_), _) if meeting.is_read_unfinished || may_serve_other_history(meeting) => {
                return Verdict::Refuse(Refusal::Again);
            }
            (Weight::Behind(known), _) => {
                let Process { starts, boot, .. } = process;
                self.add_proof(Proof {
                    node_id,
                    starts,
                    boot,
                    known_boot: known.boot,
                    witness: own.node_id(),
                });
                return Verdict::Refuse(Refusal::RolledBack(node_id));
            }
            (_, Some(_)) if meeting.has_waited => return Verdict::Refuse(Refusal::Copy),
            (_, Some(quiet_at)) => return Verdict::Wait(quiet_at - own.now),
            (Weight::Overtaken, None) => return Verdict::Refuse(Refusal::Again),
            (Weight::UpToDate, None) => {}
        }
        if meeting.is_uncompared() {
            evidence.accept_on_trial(process, began, own.now);
        } else {
            evidence.accept(other, began, own.now);
            self.agreed_at.insert(node_id, own.now);
        }
        if self.may_learn(own, &self.proofs.known) {
            self.evidence.insert(key, evidence);
        }
        Verdict::Accept
    }
}

/// Whether the other node, although rolled back, is exempt from exclusion. It is exempt in two cases:
///
/// - It has a different entry under one of this node's log IDs.
/// - It runs a new process whose log is ahead of both this node's log and the position in `known`. Its vote
///   must not be older than the one in `known`.
///
/// In both cases, either the other node has this node's entries too, or a majority has gone on without them.
/// Excluding the other node would save no write, and could stop that majority.
fn has_outgrown(own: &Own, meeting: &Meeting<'_>, known: &Process) -> bool {
    #[cfg(madsim)]
    if planted::has(Bug::OutgrownNodeBarred) {
        return false;
    }
    let Process { boot, reached, .. } = meeting.other.process;
    let is_further = reached.log > own.end.max(known.reached.log) && reached.vote >= known.reached.vote;
    meeting.relation == Some(Relation::Twin) || boot != known.boot && is_further
}

/// Whether the other node is serving clients, and this node has failed to compare their logs. If so, the
/// other node is not excluded as rolled back until a later attempt has compared the logs.
///
/// A node that is not serving is excluded at once. The comparison may have failed because this node's disk is
/// failing, so this node may exit before another attempt.
fn may_serve_other_history(meeting: &Meeting<'_>) -> bool {
    let serves = |it: &Testimony| it.prospect == Prospect::Serves;
    #[cfg(madsim)]
    let serves = |it| serves(it) || planted::has(Bug::FailingWitnessIsSilent);
    meeting.relation.is_none() && meeting.testimony().is_some_and(|it| it.committed.is_some() && serves(it))
}

/// Whether the other node's log proves that this node, a sole voter, was rolled back. It does if it has
/// committed entries beyond the end of this node's log, because nothing can be committed without the sole
/// voter.
fn is_sole_voters_future(own: &Own, meeting: &Meeting<'_>, testimony: &Testimony) -> bool {
    #[cfg(madsim)]
    if planted::has(Bug::SoleVoterIgnoresMembers) {
        return false;
    }
    let is_later =
        |theirs: LogId| own.membership.log_id().is_none_or(|own| theirs > own || theirs.index > own.index);
    // The other node's history must be the newer of the two. A node with an earlier membership and a shorter
    // log may itself be left over from an abandoned history.
    let comes_later =
        meeting.is_unknown || testimony.membership.is_some_and(is_later) || testimony.end > own.end;
    // `meeting.relation` can miss the rollback: without a hash, it assumes that a purged entry matches. So it
    // also counts as proof if the other node has committed a membership at a higher index than this node's
    // last membership.
    let index = |membership: Option<LogId>| membership.map(|it| it.index);
    let lacks_membership = index(testimony.membership) > index(*own.membership.log_id());
    own.is_sole_voter() && (lacks_membership || meeting.is_ahead_or_apart() && comes_later)
}
