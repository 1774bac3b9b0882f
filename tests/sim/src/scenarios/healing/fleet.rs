//! The hosts as their operator sees them, and the operator's commands.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_membership::entry::Ticket;
use aspen_model::status::Finding;
use aspen_model::{ClusterVersion, MembershipChange, NodeId, PublicKey, SecretHash};
use aspen_raft::backend::ClusterController;
use madsim::rand::random;
use madsim::time::sleep;

use super::rules::{BACKOFF_S, Rules};
use super::server::{List, Server};
use super::{POLL_INTERVAL, lists, until};
use crate::chance;
use crate::cluster::Cluster;
use crate::machine::{Config, Host, Running};
use crate::network::CLIENTS;
use crate::world::lock;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
const COMMAND_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const TICKET_TTL_MS: u64 = 3_600_000;

/// Time in which a step that was decided before shows: a poll and a round.
const REST: Duration = Duration::from_millis(1_500);

/// How the machines prove that they belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JoinMethod {
    /// Each lists the keys of all.
    Keys,
    /// Each lists the host names of all, and has the cluster's secret.
    Names,
    /// One starts alone, and the others join with tickets.
    Tickets,
}

impl JoinMethod {
    pub const ALL: &[Self] = &[Self::Keys, Self::Names, Self::Tickets];
}

/// See the module.
pub(super) struct Fleet {
    pub cluster: Cluster,
    pub join_method: JoinMethod,
    /// The version that the settings hold the cluster at.
    version: ClusterVersion,
    pub rules: Arc<Mutex<Rules>>,
    /// The hosts in the newest list.
    pub declared: Vec<Arc<Server>>,
    /// The hosts that have joined by ticket, and are in no list.
    pub guests: Vec<Arc<Server>>,
    /// The hosts that were taken off the list, and may still run.
    pub dropped: Vec<Arc<Server>>,
    /// The keys of a list that was reverted. They may have joined too late to be recorded as declared.
    pub withdrawn: BTreeSet<PublicKey>,
    hosts_count: u64,
}

impl Fleet {
    pub fn new(cluster: &Cluster, join_method: JoinMethod, version: ClusterVersion) -> Self {
        cluster.world().milestone(CLIENTS, format_args!("a cluster of version {version} by {join_method:?}"));
        cluster.world().count(format!("form: {join_method:?}"));
        cluster.world().count(format!("version: {version}"));
        let (declared, guests, dropped, withdrawn) = Default::default();
        let (rules, cluster) = (Arc::new(Mutex::new(Rules::new(cluster.clone()))), cluster.clone());
        Self { cluster, join_method, version, rules, declared, guests, dropped, withdrawn, hosts_count: 0 }
    }

    /// Forms the cluster, whose reconciler raises the version and records the members as declared.
    pub async fn form(&mut self) {
        self.cluster.begin_watching();
        let rules = self.rules.clone();
        tokio::spawn(async move {
            loop {
                lock(&rules).observe();
                sleep(POLL_INTERVAL).await;
            }
        });
        let mut count = self.cluster.settings().voters;
        if self.join_method == JoinMethod::Tickets {
            let first = self.new_server();
            first.configure(|config| config.starts_alone = true);
            first.machine.start();
            (self.declared, count) = (vec![first], count - 1);
            self.settle().await;
        }
        self.grow(count).await;
        let has_risen = |node: Running| node.reader.cluster_version().is_ok_and(|it| it == self.version);
        until(|| leader(&self.cluster).is_some_and(has_risen)).await;
    }

    /// Declares more hosts, starts them in any order, and returns them once they vote.
    pub async fn grow(&mut self, count: u64) -> Vec<Arc<Server>> {
        let added = Vec::from_iter((0..count).map(|_| self.new_server()));
        self.declared.extend(added.clone());
        self.declared.iter().for_each(|server| server.set_list(&self.list()));
        let mut waiting = added.clone();
        while !waiting.is_empty() {
            let ticket =
                if self.join_method == JoinMethod::Tickets { Some(self.ticket().await) } else { None };
            lists::take_any(&mut waiting).start_empty(ticket);
            sleep(chance::millis(0, 1_000)).await;
        }
        self.settle().await;
        // Once the first has lost its data, it must not form another cluster.
        if self.join_method == JoinMethod::Tickets && count > 0 {
            let ticket = Some(self.ticket().await);
            self.declared[0].configure(|config| (config.starts_alone, config.ticket) = (false, ticket));
        }
        added
    }

    pub fn new_server(&mut self) -> Arc<Server> {
        self.hosts_count += 1;
        self.successor(self.hosts_count, format!("host{}", self.hosts_count))
    }

    /// A host with a new key, which is off and takes this name.
    pub fn successor(&self, number: u64, name: String) -> Arc<Server> {
        let version_max = Some(self.version);
        let config = Config { name, version_max, healing_backoff_s: BACKOFF_S, ..Config::default() };
        let server = self.server(number, PublicKey(random()), config);
        self.cluster.network().point(&server.name(), server.machine.address());
        if !self.cluster.settings().faults.is_empty() {
            server.machine.crash_between_actions(chance::between(0, 4));
        }
        server
    }

    /// A host with the key and the settings of another, which is off. No name leads to it.
    pub fn copy_of(&self, original: &Server) -> Arc<Server> {
        let config = original.host.config.borrow().clone();
        self.server(original.number, original.key, config)
    }

    fn server(&self, number: u64, key: PublicKey, config: Config) -> Arc<Server> {
        let (rules, checking) = (self.rules.clone(), Arc::downgrade(&self.rules));
        let check = move |application: &_, id| {
            if let Some(rules) = checking.upgrade() {
                lock(&rules).check_admission(application, id);
            }
        };
        let host = Host::new(key, config, Box::new(check));
        Arc::new(Server { number, key, machine: self.cluster.add_host(host.clone()), host, rules })
    }

    pub fn list(&self) -> List {
        let (all, mut list) = (self.declared.iter(), List::default());
        match self.join_method {
            JoinMethod::Keys => list.peers.extend(all.map(|it| it.machine.peer_as(NodeId(it.number)))),
            JoinMethod::Names => list.names.extend(all.map(|it| it.name())),
            JoinMethod::Tickets => {}
        }
        list.names.sort();
        list
    }

    /// Waits until a declared host leads.
    pub async fn leader(&self) -> Arc<Server> {
        loop {
            let leader = self.cluster.leader();
            match self.declared.iter().find(|it| it.machine.is_observed() && Some(it.machine.id()) == leader)
            {
                Some(server) => return server.clone(),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until the logs of all running nodes have all committed entries on disk.
    pub async fn converge(&self) {
        let committed = self.cluster.committed_index();
        until(|| self.cluster.views().iter().all(|view| view.flushed >= committed)).await;
    }

    /// The hosts that are to vote.
    pub fn wanted(&self) -> Vec<Arc<Server>> {
        [&self.declared[..], &self.guests[..]].concat()
    }

    /// Waits until the wanted hosts vote, and no other is a member.
    pub async fn settle(&self) {
        while !self.is_settled() {
            match self.unrecorded_member() {
                Some(id) => {
                    self.cluster.world().count("joined after their list was reverted");
                    self.remove(id).await;
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Switches the dropped hosts off, and waits until no step is under way.
    pub async fn rest(&mut self) {
        self.dropped.drain(..).for_each(|host| host.stop());
        while tokio::time::timeout(REST, until(|| !self.is_settled())).await.is_ok() {
            self.settle().await;
        }
    }

    fn is_settled(&self) -> bool {
        let wanted: Option<BTreeSet<NodeId>> = self.wanted().iter().map(|host| host.member_id()).collect();
        let Some(wanted) = wanted else { return false };
        let agrees = |id: &NodeId| {
            self.cluster.machine(*id).and_then(|node| node.view().zip(node.running())).is_some_and(
                |(view, node)| {
                    view.membership == view.settled
                        && view.settled.get_joint_config() == std::slice::from_ref(&wanted)
                        && view.settled.nodes().count() == wanted.len()
                        && node.station.refusal().is_none()
                },
            )
        };
        let has_records = self.join_method != JoinMethod::Tickets && self.version >= ClusterVersion::FOURTH;
        wanted.iter().all(agrees)
            && (!has_records || self.declared.iter().all(|host| self.is_recorded(host.key) == Some(true)))
    }

    /// Whether the leader's record of a machine calls it declared, if there is such a record.
    fn is_recorded(&self, key: PublicKey) -> Option<bool> {
        Some(leader(&self.cluster)?.reader.machine(&key).ok()??.entry.is_some())
    }

    /// A member that no list can remove, and that the leader reports to the operator.
    fn unrecorded_member(&self) -> Option<NodeId> {
        let membership = self.withdrawn.first().and_then(|_| self.cluster.settled())?;
        let is_unrecorded = |key| self.withdrawn.contains(&key) && self.is_recorded(key) != Some(true);
        let is_reported = |id: &NodeId| {
            let command = format!("`aspen member remove {id}`");
            findings(&self.cluster)
                .iter()
                .any(|it| it.code == "member_not_declared" && it.action.contains(&command))
        };
        membership
            .nodes()
            .filter(|(_, info)| is_unrecorded(info.public_key))
            .map(|(id, _)| *id)
            .find(is_reported)
    }

    /// Repeats `aspen member remove` until the member is gone.
    pub async fn remove(&self, id: NodeId) {
        lock(&self.rules).released(id);
        while lock(&self.rules).is_member(id) {
            if let Some(leader) = self.cluster.leader() {
                let change = MembershipChange { remove: [id].into(), ..MembershipChange::default() };
                self.cluster.reconfigure(leader, COMMAND_TIMEOUT, None, change).await.ok();
            }
            sleep(COMMAND_RETRY_INTERVAL).await;
        }
    }

    /// Repeats `aspen ticket new` until it succeeds.
    pub async fn ticket(&self) -> Ticket<SecretHash> {
        let secret = SecretHash(random());
        loop {
            if let Some(leader) = self.cluster.leader().and_then(|id| self.cluster.machine(id)) {
                let issued = leader.in_process(|node| async move {
                    node.cluster.issue_ticket(secret, TICKET_TTL_MS, 1).await.ok()?;
                    Some(Ticket {
                        cluster_id: node.metadata.cluster_id()?,
                        members: node.station.book.members(),
                        secret,
                    })
                });
                if let Some(ticket) = issued.await.flatten() {
                    return ticket;
                }
            }
            sleep(COMMAND_RETRY_INTERVAL).await;
        }
    }
}

fn leader(cluster: &Cluster) -> Option<Running> {
    cluster.machine(cluster.leader()?)?.running()
}

/// What the leader reports to `aspen doctor`.
pub(super) fn findings(cluster: &Cluster) -> Vec<Finding> {
    leader(cluster).map(|leader| leader.services.replica.findings.all()).unwrap_or_default()
}
