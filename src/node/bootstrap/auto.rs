//! Decides whether a node bootstraps a single-node cluster automatically. Also warns once such a cluster has
//! more members, because the node would then bootstrap a second cluster if it lost its data directory.

use crate::config::Config;
use crate::startup::raft::StartedRaft;

/// Whether a node with this configuration bootstraps a single-node cluster when it starts with an empty data
/// directory. `joins` is true if the node has a join ticket, in which case it never bootstraps.
pub(crate) fn bootstraps_by_itself(config: &Config, joins: bool) -> bool {
    config.starts_alone() && !joins
}

/// Waits until the cluster has more than one member, and then logs a warning. The warning says that this node
/// would bootstrap a second cluster if it lost its data directory.
pub(crate) async fn warn_once_there_are_others(StartedRaft { raft, consensus, .. }: StartedRaft) {
    consensus.await_roles(&raft, |roles| (roles.membership_config.nodes().count() > 1).then_some(())).await;
    tracing::warn!(
        "this node now has other members, but bootstrap is \"auto\" and no peers are configured. If its data directory were lost or not mounted, the next start would bootstrap a second, empty cluster at this address. Set bootstrap = \"manual\", or list the other members' tickets in peers"
    );
}
