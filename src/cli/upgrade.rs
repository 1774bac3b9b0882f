//! `aspen upgrade finalize`, which raises the cluster version. This module also builds the lines about a
//! pending upgrade that `aspen status` prints.

use aspen_client::KvClient;
use aspen_model::{ClusterStatus, PendingUpgrade};

use crate::args::UpgradeCommand;
use crate::error::{CliError, Exit};
use crate::output::{Terminal, time_of};

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    UpgradeCommand::Finalize: UpgradeCommand,
) -> Result<Exit, CliError> {
    let finalized = client.admin().finalize_upgrade().await?;
    let version = finalized.cluster_version;
    let text = if finalized.raised {
        format!("raised the cluster version to {version}")
    } else {
        format!("the cluster is already at version {version}")
    };
    terminal.result(&finalized, &text)?;
    Ok(Exit::Done)
}

pub(super) fn status_lines(status: &ClusterStatus) -> Vec<String> {
    let (Some(upgrade), Some(current)) = (status.upgrade.as_deref(), status.cluster_version) else {
        return Vec::new();
    };
    let PendingUpgrade { version, rollback_until_ms, held_by, waiting, .. } = upgrade;
    let until = match rollback_until_ms {
        Some(until_ms) => format!("until {}, or until `aspen upgrade finalize`", time_of(*until_ms)),
        None => "while a member holds the version back".to_owned(),
    };
    let mut lines =
        vec![format!("a downgrade to a build with cluster version {current} is possible {until}")];
    lines.extend(held_by.iter().map(|hold| format!("version {version} is held back: {hold}")));
    if !waiting.is_empty() {
        lines.push(format!("waiting for version {version}: {}", waiting.join(", ")));
    }
    lines
}
