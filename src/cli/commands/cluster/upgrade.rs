//! `aspen upgrade finalize`, which raises the cluster version.

use clap::Subcommand;

use crate::commands::prelude::*;

/// Finish an upgrade of the cluster
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// End the downgrade window and raise the cluster version now; the previous release cannot be reinstalled
    /// afterwards
    Finalize,
}

impl Run for UpgradeCommand {
    fn row(&self) -> Row {
        let Self::Finalize = self;
        Row::new(Contact::LogsIn, Effect::Administers, Output::Report, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let finalized = session.client.admin().finalize_upgrade().await?;
        let version = finalized.cluster_version;
        let text = if finalized.raised {
            format!("raised the cluster version to {version}")
        } else {
            format!("the cluster is already at version {version}")
        };
        terminal.result(&finalized, &text)?;
        Ok(Exit::Done)
    }
}
