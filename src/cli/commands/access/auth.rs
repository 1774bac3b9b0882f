//! `aspen auth`.

use clap::Subcommand;
use serde_json::json;

use crate::commands::prelude::*;

/// Show, enable or disable the authentication of users
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Show whether clients must log in
    Status,
    /// Make clients log in; the user root must exist and have the role root
    Enable,
    /// Stop enforcing users and their roles
    Disable,
}

impl Run for AuthCommand {
    fn row(&self) -> Row {
        let effect = match self {
            Self::Status => Effect::Ordinary,
            Self::Enable => Effect::Administers,
            Self::Disable => Effect::Destroys,
        };
        Row::new(Contact::LogsIn, effect, Output::Report, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let enabled = match self {
            Self::Status => client.admin().is_auth_enabled().await?,
            Self::Enable => client.admin().enable_auth().await.map(|()| true)?,
            Self::Disable => client.admin().disable_auth().await.map(|()| false)?,
        };
        terminal.result(
            &json!({ "enabled": enabled }),
            if enabled { "authentication is enabled" } else { "authentication is disabled" },
        )?;
        Ok(Exit::Done)
    }
}
