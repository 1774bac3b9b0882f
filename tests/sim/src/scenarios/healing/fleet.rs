//! The hosts as their operator sees them, and the operator's commands.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::{Finding, Listed, MembershipChange, NodeId, PublicKey, SecretHash};
use aspen_raft::backend::ClusterController;
use madsim::rand::random;
use madsim::time::sleep;

use super::host::Host;
use super::rules::Rules;
use super::{POLL_INTERVAL, until};
use crate::cluster::Cluster;
use crate::machine::Running;
use crate::world::lock;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
const COMMAND_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const TICKET_TTL_MS: u64 = 3_600_000;

/// Time in which a step that was decided before shows: a poll and a round.
const REST: Duration = Duration::from_millis(1_500);

/// See the module.
pub(super) struct Fleet {
    pub cluster: Cluster,
    pub rules: Arc<Mutex<Rules>>,
    /// The hosts in the newest list.
    pub declared: Vec<Arc<Host>>,
    /// The hosts that have joined by ticket, and are in no list.
    pub guests: Vec<Arc<Host>>,
    /// The hosts that were taken off the list, and may still run.
    pub dropped: Vec<Arc<Host>>,
    /// The keys of a list that was rolled back. They may have joined too late to be recorded as declared.
    pub withdrawn: BTreeSet<PublicKey>,
    hosts_count: u64,
}

impl Fleet {
    pub fn new(cluster: &Cluster) -> Self {
        let (declared, guests, dropped, withdrawn) = Default::default();
        let rules = Arc::new(Mutex::new(Rules::new(cluster.clone())));
        Self { cluster: cluster.clone(), rules, declared, guests, dropped, withdrawn, hosts_count: 0 }
    }

    /// Forms the cluster, whose reconciler raises the version and records the members as declared.
    pub async fn form(&mut self) {
        self.declared = (0..self.cluster.settings().voters).map(|_| self.new_host()).collect();
        for host in &self.declared {
            host.set_list(&self.list());
            host.start_node(NodeId(host.number), None);
        }
        self.cluster.form().await.expect("a cluster forms without faults");
        self.declared.iter().for_each(Host::supervise);
        let rules = self.rules.clone();
        tokio::spawn(async move {
            loop {
                lock(&rules).observe();
                sleep(POLL_INTERVAL).await;
            }
        });
        self.settle().await;
    }

    pub fn new_host(&mut self) -> Arc<Host> {
        self.hosts_count += 1;
        self.host(self.hosts_count, PublicKey(random()))
    }

    pub fn host(&self, number: u64, key: PublicKey) -> Arc<Host> {
        Host::new(self.cluster.clone(), self.rules.clone(), number, key)
    }

    pub fn list(&self) -> Vec<Listed> {
        self.declared.iter().map(|host| host.listed()).collect()
    }

    /// The hosts that are to vote.
    pub fn wanted(&self) -> Vec<Arc<Host>> {
        [&self.declared[..], &self.guests[..]].concat()
    }

    /// Waits until the wanted hosts vote, and no other is a member.
    pub async fn settle(&self) {
        while !self.is_settled() {
            match self.unrecorded_member() {
                Some(id) => {
                    self.cluster.world().count("joined after their list was rolled back");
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
        wanted.iter().all(agrees) && self.declared.iter().all(|host| self.is_recorded(host.key) == Some(true))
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
    pub async fn ticket(&self) -> SecretHash {
        let hash = SecretHash(random());
        loop {
            if let Some(leader) = self.cluster.leader().and_then(|id| self.cluster.machine(id)) {
                let issued = leader.in_process(|node| async move {
                    node.cluster.issue_ticket(hash, TICKET_TTL_MS, 1).await
                });
                if matches!(issued.await, Some(Ok(_))) {
                    return hash;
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
