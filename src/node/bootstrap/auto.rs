//! A node that bootstraps a cluster by itself, and the warning that it logs once there are other members.

use aspen_raft::RaftHandle;
use openraft::async_runtime::WatchReceiver;

use crate::config::Config;

/// Whether a node with this configuration bootstraps a cluster when it starts on an empty directory. `joins`
/// is whether it has a ticket to join one with.
pub(crate) fn bootstraps_by_itself(config: &Config, joins: bool) -> bool {
    config.starts_alone() && !joins
}

/// Waits until the cluster has other members, and then warns that a lost data directory would bootstrap a
/// second cluster.
pub(crate) async fn warn_once_there_are_others(raft: RaftHandle) -> Result<(), anyhow::Error> {
    let mut metrics = raft.server_metrics();
    loop {
        if metrics.borrow_watched().membership_config.nodes().count() > 1 {
            tracing::warn!(
                "this node now has other members, but bootstrap is \"auto\" and no peers are configured. If its data directory were lost or not mounted, the next start would bootstrap a second, empty cluster at this address. Set bootstrap = \"manual\", or list the other members' tickets in peers"
            );
            return Ok(());
        }
        metrics.changed().await?;
    }
}
