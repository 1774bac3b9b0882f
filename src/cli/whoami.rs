//! `aspen whoami`, which shows the cluster, the caller and its permissions, and the sources of the
//! connection's settings.

use aspen_client::{Caller, KvClient};
use serde_json::{Map, json};

use crate::error::{CliError, Exit};
use crate::output::Terminal;
use crate::target::Target;

/// The width of the names in front of the values. The longest is `server certificate`.
const NAME_COLUMNS: usize = 18;

pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    target: &Target,
) -> Result<Exit, CliError> {
    let context = target.context.clone().map(|(name, chosen_by)| ("context", name, chosen_by.to_owned()));
    let settings = target.settings().into_iter().map(|it| (it.name, it.value, it.source.to_string()));
    let settings = context.into_iter().chain(settings);
    if terminal.is_json() {
        let caller = client.caller().await?;
        let form = |(name, value, source): (&str, String, String)| {
            (name.to_lowercase().replace(' ', "_"), json!({ "value": value, "source": source }))
        };
        let settings: Map<_, _> = settings.map(form).collect();
        terminal
            .json(&json!({ "cluster_id": client.cluster_id(), "caller": caller, "settings": settings }))?;
        return Ok(Exit::Done);
    }
    // The settings come first, because they are needed most if the cluster does not answer or refuses them.
    for (name, value, source) in settings {
        row(terminal, name, &format!("{value} (from {source})"))?;
    }
    terminal.flush()?;
    let Caller { kind, name, rights, tunnel_rights, .. } = client.caller().await?;
    row(terminal, "cluster", &client.cluster_id().map_or("none".to_owned(), |id| id.to_string()))?;
    row(terminal, "caller", &name.map_or_else(|| kind.replace('_', " "), |name| format!("{kind} {name}")))?;
    row(terminal, "permissions", &rights.to_string())?;
    if let Some(rights) = tunnel_rights {
        row(terminal, "tunnel's limit", &rights.to_string())?;
    }
    Ok(Exit::Done)
}

fn row(terminal: &mut Terminal<'_>, name: &str, value: &str) -> Result<(), CliError> {
    terminal.line(&format!("{name:NAME_COLUMNS$}  {value}"))
}
