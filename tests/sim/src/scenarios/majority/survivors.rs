//! The majority that is healed while all other faults stay.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use aspen_model::NodeId;

use crate::chance;
use crate::cluster::Cluster;
use crate::machine::End;
use crate::network::CLIENTS;

/// Pause between two checks whether the healed nodes are still a majority.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The healed nodes.
pub(super) struct Survivors {
    pub(super) nodes: BTreeSet<NodeId>,
    cluster: Cluster,
    dead: Option<NodeId>,
    sync_ms: (u64, u64),
}

impl Survivors {
    /// Heals a random majority of the initial voters without `dead`, whose syncs then take `sync_ms`.
    /// Some of the other machines die.
    pub(super) fn heal(cluster: &Cluster, dead: Option<NodeId>, sync_ms: (u64, u64)) -> Self {
        let mut survivors = Self { nodes: BTreeSet::new(), cluster: cluster.clone(), dead, sync_ms };
        survivors.heal_majority_of(&(1..=cluster.settings().voters).map(NodeId).collect());
        for machine in cluster.machines() {
            if !survivors.nodes.contains(&machine.id()) && chance::happens(0.5) {
                machine.end(End::PowerCut);
            }
        }
        survivors
    }

    /// Heals further nodes if the voters have changed, so that the healed ones are a majority of each set in
    /// force.
    pub(super) async fn keep_majority(&mut self) -> Infallible {
        loop {
            let committed = self.cluster.settled().unwrap_or_default();
            let views = self.cluster.views().into_iter().filter(|view| self.nodes.contains(&view.node));
            let later =
                views.map(|view| view.membership).filter(|logged| logged.log_id() > committed.log_id());
            let in_force: Vec<_> = later.chain([committed.clone()]).collect();
            for voters in in_force.iter().flat_map(|membership| membership.get_joint_config()) {
                self.heal_majority_of(voters);
            }
            madsim::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn heal_majority_of(&mut self, voters: &BTreeSet<NodeId>) {
        while voters.intersection(&self.nodes).count() <= voters.len() / 2 {
            let others = voters.difference(&self.nodes).copied().filter(|node| Some(*node) != self.dead);
            let node = chance::one_of(&Vec::from_iter(others));
            self.nodes.insert(node);
            let cluster = &self.cluster;
            cluster.world().milestone(
                CLIENTS,
                format_args!("node {node} is healed, with syncs of {:?} ms", self.sync_ms),
            );
            cluster.network().weather().heal_among(&self.nodes, cluster.settings().delay_ms);
            let machine = cluster.machine(node).expect("this scenario destroys no machine");
            machine.set_sync_ms(self.sync_ms);
            machine.resume();
            machine.start();
        }
    }
}
