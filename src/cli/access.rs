//! `aspen client` and `aspen audit`.

use aspen_client::KvClient;
use aspen_model::clock::now_ms;
use aspen_model::json::{AuditRecordForm, ClientForm, NewClient, NewClientForm, RightsForm};

use super::args::{AddClientArgs, ClientCommand, Globals};
use super::client_files::ClientFiles;
use super::error::{CliError, Exit};
use super::hints::{Reach, Words};
use super::output::{Terminal, readable, time_of};
use super::rotate::Rotation;

pub(super) async fn client(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    globals: &Globals,
    command: ClientCommand,
) -> Result<Exit, CliError> {
    match command {
        ClientCommand::Add(args) => Box::pin(add(client, terminal, globals, args)).await?,
        ClientCommand::List => list(client, terminal, &Reach::of(globals)).await?,
        ClientCommand::Rotate { name, out } => {
            Box::pin(Rotation { client, globals, name, out }.run(terminal)).await?;
        }
        ClientCommand::Revoke { name } => {
            client.admin().revoke_client(&name).await?;
            terminal.result(&serde_json::json!({ "revoked": name }), &format!("client {name} is revoked"))?;
        }
    }
    Ok(Exit::Done)
}

async fn add(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    globals: &Globals,
    args: AddClientArgs,
) -> Result<(), CliError> {
    let AddClientArgs { name, prefix, range, role, read_only, token, out, public_key, ttl } = args;
    let files = match out {
        Some(directory) => Some(ClientFiles::prepare(client, globals, &name, &directory).await?),
        None => None,
    };
    let rights =
        RightsForm { roles: role, prefixes: prefix, ranges: range.as_chunks().0.to_vec(), read_only };
    let added =
        client.admin().add_client(&NewClientForm { name, rights, public_key, token, ttl_s: ttl }).await?;
    if let (Some(files), NewClient::Token(token)) = (files, &added) {
        return files.finish(terminal, token);
    }
    if terminal.is_json() {
        return terminal.json(&added);
    }
    let (secret, hint) = match &added {
        NewClient::Ticket(ticket) if public_key.is_some() => {
            (ticket, "on the client's machine, run `aspen connect --key-file FILE TICKET` with this ticket")
        }
        NewClient::Ticket(ticket) => {
            (ticket, "on the client's machine, run `aspen connect TICKET` with this ticket")
        }
        NewClient::Token(token) => (
            token,
            "save this token in a file, and pass that file with --token-file; the token is not shown again",
        ),
    };
    if terminal.is_interactive {
        terminal.note(hint);
    }
    terminal.line(secret)
}

async fn list(client: &KvClient, terminal: &mut Terminal<'_>, reach: &Reach) -> Result<(), CliError> {
    let all = client.admin().clients().await?;
    if terminal.is_json() {
        return terminal.json(&all);
    }
    if all.clients.is_empty() && all.configured.is_empty() {
        let add = reach.aspen(&Words::of(&["client", "add", "NAME"]));
        terminal.note(&format!("there are no clients; add one with `{add}`"));
        return Ok(());
    }
    let row = |client: &ClientForm, origin: &str| {
        let credential = match (client.public_key, client.ticket_expires_at_ms) {
            (Some(key), _) => format!("key {}{origin}", key.short()),
            (None, Some(at_ms)) if at_ms <= now_ms() => "expired ticket".to_owned(),
            (None, Some(at_ms)) => format!("unused ticket, until {}", time_of(at_ms)),
            (None, None) => "token".to_owned(),
        };
        vec![client.name.clone(), readable(client.rights.to_string().as_bytes()), credential]
    };
    let configured = all.configured.iter().map(|client| row(client, ", in this node's settings"));
    terminal.table(
        &["NAME", "RIGHTS", "ADMITTED BY"],
        all.clients.iter().map(|client| row(client, "")).chain(configured),
    )
}

pub(super) async fn audit(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    limit: usize,
) -> Result<Exit, CliError> {
    let log = client.admin().audit(limit).await?;
    if terminal.is_json() {
        return terminal.json(&log).map(|()| Exit::Done);
    }
    if !log.is_current {
        terminal.note("the node has no quorum, so the newest records may be missing");
    }
    let row = |AuditRecordForm { at_ms, node_id, user, action, detail, outcome, .. }| {
        vec![time_of(at_ms), node_id.to_string(), user, action, detail, outcome]
    };
    terminal
        .table(&["TIME", "NODE", "USER", "ACTION", "DETAIL", "OUTCOME"], log.records.into_iter().map(row))?;
    Ok(Exit::Done)
}
