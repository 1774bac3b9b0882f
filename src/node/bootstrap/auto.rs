//! Decides whether a node bootstraps a cluster by itself. Once such a node's cluster has other members, the node warns that
//! losing its data directory would bootstrap a second cluster.

use crate::config::Config;
use crate::startup::raft::StartedRaft;

/// Whether a node with this configuration bootstraps a cluster when it starts on an empty directory. `joins`
/// is whether it has a ticket to join one with.
pub(crate) fn bootstraps_by_itself(config: &Config, joins: bool) -> bool {
    config.starts_alone() && !joins
}

/// Waits until the cluster has other members, and then warns that a lost data directory would bootstrap a
/// second cluster.
pub(crate) async fn warn_once_there_are_others(StartedRaft { raft, consensus, .. }: StartedRaft) {
    consensus.await_roles(&raft, |roles| (roles.membership_config.nodes().count() > 1).then_some(())).await;
    tracing::warn!(
        "this node now has other members, but bootstrap is \"auto\" and no peers are configured. If its data directory were lost or not mounted, the next start would bootstrap a second, empty cluster at this address. Set bootstrap = \"manual\", or list the other members' tickets in peers"
    );
}
