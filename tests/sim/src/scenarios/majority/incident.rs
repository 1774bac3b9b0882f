//! Operations that a failure interrupts at a bad moment.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterVersion, JoinCall, Joiner, MembershipChange, NodeId, Peer, SecretHash};
use aspen_raft::backend::ClusterController;
use aspen_raft::forward::{ForwardHandler, ForwardRequest};

use super::until;
use crate::chance;
use crate::cluster::Cluster;
use crate::machine::{End, Machine};
use crate::network::CLIENTS;

/// Longest wait for the moment to strike. Other faults may keep it from coming.
const MOMENT_TIMEOUT: Duration = Duration::from_secs(8);

/// An absence after which the leader has purged what a member needs, and writes it no snapshot until it
/// answers.
const LONG_ABSENCE: Duration = Duration::from_secs(16);

const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);
const TICKET_TTL_MS: u64 = 3_600_000;

/// What happens besides the random faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    /// A node joins with a ticket.
    Join,
    /// A voter is removed.
    Removal,
    /// A new node replaces a voter.
    Replacement,
    /// The target of a leadership transfer dies, often while another voter needs a snapshot.
    Transfer,
    /// The leader dies, and all disks are slow.
    SlowElection,
}

impl Incident {
    /// An incident that leaves at least three voters.
    pub(super) fn choose(cluster: &Cluster) -> Self {
        match cluster.settings().voters {
            2 => Self::Join,
            3 => chance::one_of(&[
                Self::Join,
                Self::Replacement,
                Self::Transfer,
                Self::Transfer,
                Self::SlowElection,
            ]),
            _ => chance::one_of(&[Self::Removal, Self::Replacement, Self::Transfer, Self::SlowElection]),
        }
    }

    /// The time of a sync on the healed machines. Any incident may meet slow disks.
    pub(super) fn sync_ms(self, cluster: &Cluster) -> (u64, u64) {
        match self == Self::SlowElection || chance::happens(0.1) {
            true => chance::one_of(&[(400, 600), (1, 2_000), (1_900, 2_000)]),
            false => cluster.settings().sync_ms,
        }
    }

    /// Returns at the moment at which all faults are to become permanent, with a node that is to stay dead.
    /// `old` is the voter to remove or replace.
    pub(super) async fn provoke(self, cluster: &Cluster, old: NodeId) -> Option<NodeId> {
        cluster.world().milestone(CLIENTS, format_args!("FAULT {self:?}"));
        cluster.world().count(format!("incident: {self:?}"));
        let caller = chance::one_of(&cluster.machines());
        let operator = caller.clone();
        match self {
            Self::Transfer => return fail_transfer(cluster).await,
            Self::SlowElection => {
                cluster.machines().iter().for_each(|machine| machine.set_sync_ms(self.sync_ms(cluster)));
                kill_leader(cluster);
                return None;
            }
            Self::Join => drop(tokio::spawn(join(cluster.clone(), cluster.add_machine().peer()))),
            Self::Removal => {
                let change = MembershipChange { remove: [old].into(), ..MembershipChange::default() };
                tokio::spawn(async move {
                    operator
                        .in_process(|node| async move { node.cluster.change_membership(change).await })
                        .await
                });
            }
            Self::Replacement => {
                let new = cluster.add_machine().peer();
                tokio::spawn(async move {
                    operator.in_process(|node| async move { node.cluster.replace(old, new).await }).await
                });
            }
        }
        await_membership_entries(cluster, chance::one_of(&[1, 2, 2, 3])).await;
        madsim::time::sleep(chance::millis(0, 2 * cluster.settings().delay_ms.1)).await;
        kill_leader(cluster);
        if chance::happens(0.7) {
            caller.end(End::Kill);
        }
        None
    }
}

fn leader(cluster: &Cluster) -> Option<Arc<Machine>> {
    cluster.machine(cluster.leader()?)
}

fn kill_leader(cluster: &Cluster) {
    if let Some(leader) = leader(cluster) {
        leader.end(chance::one_of(&[End::Kill, End::PowerCut]));
    }
}

/// Waits until so many further memberships are in some log.
async fn await_membership_entries(cluster: &Cluster, count: u64) {
    let newest = || cluster.views().iter().filter_map(|view| *view.membership.log_id()).max();
    let written = async {
        for _ in 0..count {
            let before = newest();
            while newest() <= before {
                madsim::time::sleep(Duration::from_millis(2)).await;
            }
        }
    };
    tokio::time::timeout(MOMENT_TIMEOUT, written).await.ok();
}

/// Asks to be added until that is done, as a node with a ticket does. The promotion is left to the cluster.
async fn join(cluster: Cluster, Peer { node_id, info }: Peer) {
    let (hash, public_key) = (SecretHash([1; 32]), info.public_key);
    let joiner = Joiner { public_key, incarnation: 1, wants_vote: true, supports: ClusterVersion::NEWEST };
    while !cluster.members().contains(&node_id) {
        let call = ForwardRequest::Join(JoinCall { hash, joiner, info: Some(info.clone()) });
        if let Some(leader) = leader(&cluster) {
            let asked = leader.in_process(|node| async move {
                node.cluster.issue_ticket(hash, TICKET_TTL_MS, 1).await?;
                node.services.forwarded.handle(call).await
            });
            tokio::time::timeout(MOMENT_TIMEOUT, asked).await.ok();
        }
        madsim::time::sleep(JOIN_RETRY_INTERVAL).await;
    }
}

async fn fail_transfer(cluster: &Cluster) -> Option<NodeId> {
    if chance::happens(0.6) {
        kill_follower(cluster);
        madsim::time::sleep(LONG_ABSENCE).await;
    }
    tokio::time::timeout(MOMENT_TIMEOUT, until(|| cluster.leader().is_some())).await.ok();
    let (leader, to) = (leader(cluster)?, kill_follower(cluster));
    tokio::spawn(async move {
        leader.in_process(|node| async move { node.cluster.transfer_leader(to).await }).await
    });
    madsim::time::sleep(chance::millis(10, 3_000)).await;
    to
}

fn kill_follower(cluster: &Cluster) -> Option<NodeId> {
    let mut followers = cluster.machines();
    followers.retain(|machine| machine.is_on() && Some(machine.id()) != cluster.leader());
    let follower = (!followers.is_empty()).then(|| chance::one_of(&followers))?;
    follower.end(End::Kill);
    Some(follower.id())
}
