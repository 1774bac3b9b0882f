//! The reconciler's whole input: the committed membership, the replicated records of members and machines, and each member's
//! settings and report.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::{Admitted, ClusterVersion, Declaration, NodeId, NodeInfo, PublicKey};
use aspen_store::mvcc::machine::Machine;

/// How a member answers the leader, from the worst to the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    Silent,
    /// It has not answered within an election timeout, but has not been unresponsive for long enough to count as `Silent`.
    #[default]
    Doubtful,
    Answers,
    /// It has been caught up for long enough to vote.
    Steady,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub id: NodeId,
    pub info: NodeInfo,
    pub contact: Contact,
    /// Whether its disk keeps it from catching up.
    pub lacks_space: bool,
    pub admitted: Option<Admitted>,
    /// The boot ID of the member's last process that the leader has accepted.
    pub boot: Option<u64>,
    /// What the member's settings declare, if it has reported in this round.
    pub declaration: Option<Declaration>,
    pub machine: Machine,
}

impl Seen {
    pub fn key(&self) -> PublicKey {
        self.info.public_key
    }

    pub fn answers(&self) -> bool {
        self.contact >= Contact::Answers
    }

    /// Whether the member is to be promoted. It is if it has joined as a future voter, or if it was a voter before an unfinished
    /// removal that was to give its machine a new ID.
    pub fn wants_vote(&self) -> bool {
        self.admitted.is_some_and(|admitted| admitted.wants_vote)
            || self.machine.has_released(self.id) && self.machine.returns_to_vote == Some(true)
    }

    pub fn label(&self) -> String {
        format!("node {}", self.id.named(Some(&self.machine.name)))
    }
}

/// The cluster as its leader sees it in one round.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub leader: NodeId,
    pub version: ClusterVersion,
    pub is_joint: bool,
    pub voters: BTreeSet<NodeId>,
    pub members: BTreeMap<NodeId, Seen>,
    /// Members that are to leave, each with the node that replaces it.
    pub departures: BTreeMap<NodeId, Option<NodeId>>,
    /// The nodes that this leader has admitted because the voters' member lists named them. The lists may drop one before it joins.
    pub admitted_by_list: BTreeSet<NodeId>,
    pub now_ms: u64,
}

impl View {
    pub fn votes(&self, member: &Seen) -> bool {
        self.voters.contains(&member.id)
    }

    /// Whether a requested removal has begun: the member's successor has been added or, if it has none, the member has no vote. The
    /// recorded request alone does not count, because the leader may have failed right after recording it.
    pub fn is_departing(&self, member: &Seen) -> bool {
        self.departures.get(&member.id).is_some_and(|successor| match successor {
            Some(new) => self.members.contains_key(new),
            None => !self.votes(member),
        })
    }

    pub fn voting(&self) -> impl Iterator<Item = &Seen> {
        self.members.values().filter(|member| self.votes(member))
    }

    /// How many more failures the voters survive after a change. Returns `None` if no majority of them answers.
    pub fn tolerance(&self, promoted: &[NodeId], removed: &[NodeId]) -> Option<usize> {
        let voters = || self.voters.iter().chain(promoted).filter(|id| !removed.contains(id));
        voters().filter(|id| self.members[id].answers()).count().checked_sub(voters().count() / 2 + 1)
    }
}
