//! The reconciler's safety rules, checked against what the simulator has done to the hosts.
//!
//! ```text
//! a host is admitted      only under an ID that no other data directory has had,
//!                         after the removal of its old ID is committed,
//!                         and neither with diverged data nor after an operator's removal
//! a member leaves         only at its own or an operator's request, or
//!                         if it has lost its data, and any backoff is over, or
//!                         if a clone applies, and the member may have been silent, or
//!                         if it was declared, all other reachable voters (a majority) have dropped it,
//!                             and it may have been silent or has agreed
//! a learner gets a vote   only with disk space, and with all that was committed before the incident
//! the voters survive      as many failures as those before the incident would, or as a shorter list does
//! ```
//!
//! A step can be committed long after it was decided, so a condition counts if it has held at any time in the
//! incident.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_membership::application::{Application, Cause};
use aspen_model::{NodeId, Peer, PublicKey};
use aspen_store::types::StoredMembership;

use crate::cluster::Cluster;
use crate::machine::{Host, Machine};
use crate::world::Violation;

pub const NEW_ID: &str = "healing: an ID is never used again";
pub const REMOVAL_FIRST: &str = "healing: no file moves before the removal";
pub const DIVERGED: &str = "healing: a diverged node waits";
pub const CLONE: &str = "healing: a member that answers is not replaced";
pub const BACKOFF: &str = "healing: repeated healing backs off";
pub const BARRED: &str = "healing: a removed key stays out";
pub const SILENCE: &str = "healing: silence removes nobody";
pub const UNDECLARED: &str = "healing: lists remove only declared members";
pub const ALL_LISTS: &str = "healing: a removal needs all reachable lists";
pub const CONSENT: &str = "healing: a dropped member is silent or agrees";
pub const PROMOTION: &str = "healing: a new voter has the data";
pub const TOLERANCE: &str = "healing: no step lowers the fault tolerance";

/// The hosts' setting `healing_backoff_s`. Two healings without a backoff take less.
pub(super) const BACKOFF_S: u64 = 12;

/// Healings that the manual promises without a backoff.
pub(super) const FREE_HEALINGS_COUNT: usize = 3;

/// Time after a fault in which the leader may not have heard from the member again: a lost poll and a round.
const SILENCE_LASTS: Duration = Duration::from_secs(3);

/// See the module.
pub(super) struct Rules {
    /// The key that an operator has removed.
    pub barred: Option<PublicKey>,
    /// The key whose host holds entries that the cluster lacks.
    pub diverged: Option<PublicKey>,
    /// The key whose host lacks disk space.
    pub small: Option<PublicKey>,
    cluster: Cluster,
    /// All nodes that have ever stood for their IDs.
    nodes: BTreeMap<NodeId, Node>,
    ever_listed: BTreeSet<PublicKey>,
    committed: Arc<StoredMembership>,
    incident: Facts,
}

struct Node {
    key: PublicKey,
    host: Arc<Host>,
    /// When a fault last kept it from answering.
    troubled_at: Option<Instant>,
}

impl Node {
    fn may_be_silent(&self) -> bool {
        self.troubled_at.is_some_and(|at| at.elapsed() < SILENCE_LASTS)
    }

    /// Whether its list has a key, if it has a list.
    fn lists(&self, key: PublicKey) -> Option<bool> {
        let peers = &self.host.config.borrow().peers;
        (!peers.is_empty()).then(|| peers.iter().any(|peer| peer.info.public_key == key))
    }
}

/// What has held at some time in the current incident.
#[derive(Default)]
struct Facts {
    voters_before: BTreeSet<NodeId>,
    listed_before: usize,
    committed_before: Option<u64>,
    shorter_list: Option<usize>,
    cloned: Option<PublicKey>,
    lost: BTreeMap<NodeId, Instant>,
    released: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    agreed: BTreeSet<NodeId>,
    dropped_by_one: BTreeSet<NodeId>,
    dropped_by_all: BTreeSet<NodeId>,
}

impl Rules {
    pub fn new(cluster: Cluster) -> Self {
        let (nodes, ever_listed, committed, incident) = Default::default();
        Self { barred: None, diverged: None, small: None, cluster, nodes, ever_listed, committed, incident }
    }

    pub fn begin_incident(&mut self, listed_before: usize) {
        self.observe();
        let committed_before = self.cluster.committed_index();
        let voters_before = self.committed.voter_ids().collect();
        self.incident = Facts { voters_before, listed_before, committed_before, ..Facts::default() };
    }

    /// A host has got a list of keys.
    pub fn listed(&mut self, list: &[Peer]) {
        self.ever_listed.extend(list.iter().map(|peer| peer.info.public_key));
        if (1..self.incident.listed_before).contains(&list.len()) {
            self.incident.shorter_list = Some(list.len());
        }
        self.note_lists();
    }

    /// A node has lost its data, and its host asks to replace it.
    pub fn lost(&mut self, id: NodeId) {
        self.observe();
        self.incident.lost.insert(id, Instant::now());
    }

    /// An operator, or the running node itself, asks for a node's removal.
    pub fn released(&mut self, id: NodeId) {
        self.observe();
        self.incident.released.insert(id);
    }

    pub fn cloned(&mut self, key: PublicKey) {
        self.incident.cloned = Some(key);
    }

    pub fn is_member(&self, id: NodeId) -> bool {
        self.committed.get_node(&id).is_some()
    }

    /// Checks an answer on which a host sets its files aside, and starts a node.
    pub fn check_admission(&mut self, application: &Application, id: NodeId) {
        self.observe();
        let Application { joiner, cause, held, .. } = *application;
        let key = Some(joiner.public_key);
        let is_taken = self.cluster.world().register().is_taken(id, joiner.incarnation);
        let (rule, found) = if cause != Cause::Empty && held.owner.is_some_and(|(old, _)| self.is_member(old))
        {
            (REMOVAL_FIRST, "its old ID is a member")
        } else if is_taken {
            (NEW_ID, "another data directory has had that ID")
        } else if self.diverged == key {
            (DIVERGED, "it holds entries that the cluster lacks")
        } else if self.barred == key {
            (BARRED, "an operator has removed it")
        } else {
            return;
        };
        let what = format!("a host was admitted as node {id}");
        self.cluster.world().broken(Violation::new(rule, what, "it waits", found));
    }

    /// Notes what holds now, and checks a membership that was committed since the last call.
    pub fn observe(&mut self) {
        self.note_nodes();
        self.note_faults();
        self.note_lists();
        let Some(now) = self.cluster.settled().filter(|now| now.log_id() > self.committed.log_id()) else {
            return;
        };
        let before = std::mem::replace(&mut self.committed, now.clone());
        self.note_lists();
        let demoted = before.voter_ids().filter(|id| !now.voter_ids().any(|voter| voter == *id));
        let removed = before.nodes().map(|(id, _)| *id).filter(|id| !self.is_member(*id));
        let checked = demoted.chain(removed).try_for_each(|id| self.check_departure(id));
        let mut promoted = now.voter_ids().filter(|id| !before.voter_ids().any(|voter| voter == *id));
        let checked = checked.and_then(|()| promoted.try_for_each(|id| self.check_promotion(id)));
        if let Err(violation) = checked.and_then(|()| self.check_tolerance()) {
            self.cluster.world().broken(violation);
        }
    }

    fn note_nodes(&mut self) {
        for machine in self.cluster.machines() {
            let host = machine.host().expect("all machines of these scenarios are hosts").clone();
            if self.nodes.get(&machine.id()).is_none_or(|node| node.key != host.key) {
                self.nodes.insert(machine.id(), Node { key: host.key, host, troubled_at: None });
            }
        }
    }

    fn note_faults(&mut self) {
        // A leader that is paused hears nobody.
        let mut leaders = self.cluster.machines();
        leaders.retain(|node| node.view().is_some_and(|view| view.leads));
        let weather = self.cluster.network().weather();
        for (&id, node) in &mut self.nodes {
            let misses = |leader: &Arc<Machine>| {
                leader.is_paused() || weather.is_cut(id, leader.id()) || weather.is_cut(leader.id(), id)
            };
            let runs = self.cluster.machine(id).is_some_and(|it| it.running().is_some() && !it.is_paused());
            if !runs || leaders.iter().any(misses) {
                node.troubled_at = Some(Instant::now());
            }
            if node.may_be_silent() {
                self.incident.silent.insert(id);
            }
        }
    }

    fn note_lists(&mut self) {
        let voters: Vec<&Node> = self.committed.voter_ids().filter_map(|id| self.nodes.get(&id)).collect();
        for (&id, node) in &self.nodes {
            let without = voters.iter().filter(|voter| voter.lists(node.key) == Some(false)).count();
            let is_kept = voters.iter().any(|voter| {
                voter.key != node.key && voter.lists(node.key) == Some(true) && !voter.may_be_silent()
            });
            self.incident.agreed.extend((node.lists(node.key) == Some(false)).then_some(id));
            self.incident.dropped_by_one.extend((without > 0).then_some(id));
            self.incident.dropped_by_all.extend((!is_kept && without > voters.len() / 2).then_some(id));
        }
    }

    fn check_departure(&self, id: NodeId) -> Result<(), Violation> {
        let (facts, key) = (&self.incident, self.nodes[&id].key);
        let ensure = |holds: bool, rule: &str, found: &str| match holds {
            true => Ok(()),
            false => Err(Violation::new(rule, format!("node {id} was removed"), "it stays", found)),
        };
        if facts.released.contains(&id) {
            return Ok(());
        }
        if facts.lost.contains_key(&id) {
            let earlier = facts.lost.range(..id).filter(|(earlier, _)| self.nodes[*earlier].key == key);
            let last = earlier.skip(FREE_HEALINGS_COUNT - 1).map(|(_, at)| at.elapsed().as_secs()).min();
            return ensure(last.is_none_or(|ago_s| ago_s >= BACKOFF_S), BACKOFF, "its host has just healed");
        }
        let is_silent = facts.silent.contains(&id);
        if facts.cloned == Some(key) {
            return ensure(is_silent, CLONE, "it has answered all the time");
        }
        ensure(self.ever_listed.contains(&key), UNDECLARED, "no list has ever had it")?;
        ensure(facts.dropped_by_one.contains(&id), SILENCE, "all lists have it")?;
        ensure(facts.dropped_by_all.contains(&id), ALL_LISTS, "too few lists have dropped it")?;
        ensure(is_silent || facts.agreed.contains(&id), CONSENT, "it runs with the old list")
    }

    fn check_promotion(&self, id: NodeId) -> Result<(), Violation> {
        let Some(view) = self.cluster.machine(id).and_then(|machine| machine.view()) else { return Ok(()) };
        let reached = view.flushed.max(view.applied.map(|applied| applied.index));
        let found = if self.small == Some(self.nodes[&id].key) {
            "it lacks disk space".to_owned()
        } else if reached < self.incident.committed_before {
            format!("it has the entries up to {reached:?}")
        } else {
            return Ok(());
        };
        Err(Violation::new(PROMOTION, format!("node {id} was promoted"), "it stays a learner", found))
    }

    fn check_tolerance(&self) -> Result<(), Violation> {
        let facts = &self.incident;
        let [voters] = &self.committed.get_joint_config()[..] else { return Ok(()) };
        let is_failed = |id: &&NodeId| {
            let is_cloned = self.nodes.get(*id).is_some_and(|node| facts.cloned == Some(node.key));
            let is_lost = facts.lost.contains_key(*id) || self.cluster.machine(**id).is_none();
            is_lost || is_cloned || facts.released.contains(*id)
        };
        let tolerance = |count: usize, failed: usize| (count.saturating_sub(1) / 2).saturating_sub(failed);
        let failed = facts.voters_before.union(voters).filter(is_failed).count();
        let due = tolerance(facts.shorter_list.unwrap_or(facts.voters_before.len()), failed);
        let found = tolerance(voters.len(), voters.iter().filter(is_failed).count());
        if found >= due {
            return Ok(());
        }
        let what = format!("the voters {voters:?} survive too few failures");
        Err(Violation::new(TOLERANCE, what, due.to_string(), found.to_string()))
    }
}
