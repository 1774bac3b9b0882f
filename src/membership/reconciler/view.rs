//! The input from which the leader's reconciler chooses membership changes:
//!
//! - the committed membership
//! - the replicated records of members and machines
//! - each member's settings and status report

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::{Admitted, ClusterVersion, Declaration, NodeId, NodeInfo, PublicKey};
use aspen_store::mvcc::machine::Machine;

/// How responsive and up to date a member is, as the leader sees it. The variants are ordered from worst to
/// best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    Silent,
    /// The member has not answered within an election timeout, but has not been unresponsive for long enough
    /// to count as `Silent`.
    #[default]
    Doubtful,
    Answers,
    /// The member has been reachable and caught up for long enough to be promoted to a voter.
    Steady,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    pub id: NodeId,
    pub info: NodeInfo,
    pub contact: Contact,
    /// Whether the member lacks the disk space to catch up with the leader.
    pub lacks_space: bool,
    pub admitted: Option<Admitted>,
    /// The boot ID of the member's last process that the leader has accepted.
    pub boot: Option<u64>,
    /// What the member's settings declare, such as its name and its member list. `None` if the member has not
    /// answered the leader's latest poll.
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

    /// Whether this member should be promoted to a voter. True if it joined in order to become one. Also true
    /// if it was a voter before an unfinished removal, whose purpose was to give its machine a new ID.
    pub fn wants_vote(&self) -> bool {
        self.admitted.is_some_and(|admitted| admitted.wants_vote)
            || self.machine.has_released(self.id) && self.machine.returns_to_vote == Some(true)
    }

    pub fn label(&self) -> String {
        format!("node {}", self.id.named(Some(&self.machine.name)))
    }
}

/// The cluster as its leader sees it in one round of the reconciler. The reconciler chooses the next
/// membership change from this view.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub leader: NodeId,
    pub version: ClusterVersion,
    pub is_joint: bool,
    pub voters: BTreeSet<NodeId>,
    pub members: BTreeMap<NodeId, Seen>,
    /// Members that are to leave, each with the node that replaces it.
    pub departures: BTreeMap<NodeId, Option<NodeId>>,
    /// The nodes that this leader has admitted because the voters' member lists named them. This is
    /// remembered because a node may be taken off the lists before it joins.
    pub admitted_by_list: BTreeSet<NodeId>,
    pub now_ms: u64,
}

impl View {
    pub fn votes(&self, member: &Seen) -> bool {
        self.voters.contains(&member.id)
    }

    /// Whether a requested removal of `member` has begun to change the membership. If the request names a
    /// replacement, that is once the replacement is a member. Otherwise it is once `member` is no longer a
    /// voter. The recorded request alone does not count, because the leader may have failed right after
    /// recording it.
    pub fn is_departing(&self, member: &Seen) -> bool {
        self.departures.get(&member.id).is_some_and(|successor| match successor {
            Some(new) => self.members.contains_key(new),
            None => !self.votes(member),
        })
    }

    pub fn voting(&self) -> impl Iterator<Item = &Seen> {
        self.members.values().filter(|member| self.votes(member))
    }

    /// Returns how many more voters could fail without losing the quorum, once `promoted` are voters and
    /// `removed` are gone. Returns `None` if the responsive voters would not be a majority.
    pub fn tolerance(&self, promoted: &[NodeId], removed: &[NodeId]) -> Option<usize> {
        let voters = || self.voters.iter().chain(promoted).filter(|id| !removed.contains(id));
        voters().filter(|id| self.members[id].answers()).count().checked_sub(voters().count() / 2 + 1)
    }
}
