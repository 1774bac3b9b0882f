//! `aspen whoami`, which shows the cluster, the caller and its permissions, and the sources of the
//! connection's settings.

use aspen_client::Caller;
use serde_json::{Map, json};

use crate::commands::prelude::*;

/// The width of the names in front of the values. The longest is `server certificate`.
const NAME_COLUMNS: usize = 18;

/// Show the cluster, who you are there, your permissions, and where each address and credential comes
/// from
#[derive(Debug, Args)]
pub(crate) struct WhoamiArgs;

impl Run for WhoamiArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, .. } = session;
        let context = target.context.clone().map(|(name, chosen_by)| ("context", name, chosen_by.to_owned()));
        let settings = target.settings().into_iter().map(|it| (it.name, it.value, it.source.to_string()));
        let settings = context.into_iter().chain(settings);
        if terminal.is_json() {
            let caller = client.caller().await?;
            let form = |(name, value, source): (&str, String, String)| {
                (name.to_lowercase().replace(' ', "_"), json!({ "value": value, "source": source }))
            };
            let settings: Map<_, _> = settings.map(form).collect();
            terminal.json(
                &json!({ "cluster_id": client.cluster_id(), "caller": caller, "settings": settings }),
            )?;
            return Ok(Exit::Done);
        }
        // The settings come first, because they are needed most if the cluster does not answer or refuses
        // them.
        for (name, value, source) in settings {
            print_line(terminal, name, &format!("{value} (from {source})"))?;
        }
        terminal.flush()?;
        let Caller { kind, name, rights, tunnel_rights, .. } = client.caller().await?;
        print_line(terminal, "cluster", &client.cluster_id().map_or("none".to_owned(), |id| id.to_string()))?;
        print_line(
            terminal,
            "caller",
            &name.map_or_else(|| kind.replace('_', " "), |name| format!("{kind} {name}")),
        )?;
        print_line(terminal, "permissions", &rights.to_string())?;
        if let Some(rights) = tunnel_rights {
            print_line(terminal, "tunnel's limit", &rights.to_string())?;
        }
        Ok(Exit::Done)
    }
}

fn print_line(terminal: &mut Terminal<'_>, name: &str, value: &str) -> Result<(), Failure> {
    terminal.line(&format!("{name:NAME_COLUMNS$}  {value}"))
}
