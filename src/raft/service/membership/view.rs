//! All that the reconciler decides from: the committed membership, the records, and what members declare and report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_model::{Admitted, ClusterVersion, Declaration, KvError, NodeId, NodeInfo, PublicKey};
use aspen_store::mvcc::machine::Machine;
use tokio::time::Instant;

use crate::consensus::membership::{PROMOTION_LAG_MAX_ENTRIES, matched_index};
use crate::consensus::observe::{self, Metrics};
use crate::service::reconfiguration::join::Admissions;
use crate::service::unreadable;

/// Time for which a learner must have been caught up and reachable without a break before it becomes a voter.
/// A voter that comes and goes would weaken the quorum.
const PROMOTION_AFTER_MS: u64 = 3_000;

/// Time without an answer after which a member is silent, unless two election timeouts are longer. Silence alone removes nobody.
const SILENT_AFTER_MS: u64 = 3_000;

/// How a member answers the leader, from the worst to the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contact {
    Silent,
    /// It takes no entries now, but its process may well run.
    #[default]
    Doubtful,
    Answers,
    /// It has been caught up for long enough to vote.
    Steady,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub id: NodeId,
    pub info: NodeInfo,
    pub contact: Contact,
    pub admitted: Option<Admitted>,
    /// The number of its last process that the leader has accepted.
    pub boot: Option<u64>,
    /// Absent if it has not reported in this round.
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

    pub fn wants_vote(&self) -> bool {
        self.admitted.is_some_and(|admitted| admitted.wants_vote)
    }

    pub fn label(&self) -> String {
        format!("node {}", self.id.named(Some(&self.machine.name)))
    }
}

/// The cluster as its leader sees it in one round.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub leader: NodeId,
    pub version: ClusterVersion,
    pub is_joint: bool,
    pub voters: BTreeSet<NodeId>,
    pub members: BTreeMap<NodeId, Seen>,
    /// Members that are to leave, each with the node that replaces it.
    pub departures: BTreeMap<NodeId, Option<NodeId>>,
    /// The nodes that this leader has admitted by the lists, which may have dropped them before they joined.
    pub admitted_by_list: BTreeSet<NodeId>,
    pub now_ms: u64,
}

impl View {
    pub fn of(
        admissions: &Admissions,
        metrics: &Metrics,
        contacts: &BTreeMap<NodeId, Contact>,
        mut declarations: BTreeMap<NodeId, Declaration>,
    ) -> Result<Self, KvError> {
        let (replica, membership) = (&admissions.replica, &metrics.membership_config);
        let recorded: BTreeMap<_, _> = replica.recorded_members().map_err(unreadable)?.into_iter().collect();
        let mut members = BTreeMap::new();
        for (&id, info) in membership.nodes() {
            let declaration = declarations.remove(&id);
            let least = if declaration.is_some() { Contact::Doubtful } else { Contact::Silent };
            let unrecorded = || Machine { node_id: id, ..Machine::default() };
            let seen = Seen {
                id,
                info: info.clone(),
                contact: contacts[&id].max(least),
                admitted: recorded.get(&id).copied().flatten(),
                boot: replica.peers.process_of(&info.public_key).map(|process| process.boot),
                declaration,
                machine: admissions.machine(&info.public_key)?.unwrap_or_else(unrecorded),
            };
            members.insert(id, seen);
        }
        Ok(Self {
            leader: metrics.id,
            version: replica.cluster_version()?,
            is_joint: membership.get_joint_config().len() > 1,
            voters: membership.voter_ids().collect(),
            members,
            departures: replica.reader.departures().map_err(unreadable)?,
            admitted_by_list: BTreeSet::new(),
            now_ms: replica.reader.clock().now_ms(),
        })
    }

    pub fn votes(&self, member: &Seen) -> bool {
        self.voters.contains(&member.id)
    }

    /// Whether a member's recorded departure has begun. A leader that fails earlier leaves a record without effect.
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

/// Since when this leader has known each member, and since when that has been caught up.
#[derive(Default)]
pub(super) struct Contacts(BTreeMap<NodeId, (Instant, Option<Instant>)>);

impl Contacts {
    pub fn update(&mut self, metrics: &Metrics, election_timeout: Duration) -> BTreeMap<NodeId, Contact> {
        let now = Instant::now();
        let close = metrics.last_log_index.unwrap_or(0).saturating_sub(PROMOTION_LAG_MAX_ENTRIES);
        let silent_after = Duration::from_millis(SILENT_AFTER_MS).max(election_timeout * 2);
        self.0.retain(|id, _| metrics.membership_config.get_node(id).is_some());
        let mut contact = |id: NodeId| {
            let (known, caught_up) = self.0.entry(id).or_insert((now, None));
            let answers = observe::answers(metrics, id, election_timeout);
            *caught_up =
                (answers && matched_index(metrics, id) >= Some(close)).then(|| caught_up.unwrap_or(now));
            match *caught_up {
                Some(since) if now - since >= Duration::from_millis(PROMOTION_AFTER_MS) => Contact::Steady,
                _ if answers => Contact::Answers,
                _ if now - *known < silent_after || observe::answers(metrics, id, silent_after) => {
                    Contact::Doubtful
                }
                _ => Contact::Silent,
            }
        };
        metrics.membership_config.nodes().map(|(id, _)| (*id, contact(*id))).collect()
    }
}
