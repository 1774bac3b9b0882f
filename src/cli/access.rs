//! `aspen client` and `aspen audit`.

use aspen_client::KvClient;
use aspen_model::clock::now_ms;
use aspen_model::json::{AuditRecordForm, ClientForm, ClientsForm, NewClient, NewClientForm, RightsForm};

use super::args::{AddClientArgs, ChangeClientArgs, ClientCommand};
use super::client_files::ClientFiles;
use super::error::{CliError, Exit};
use super::hints::{Reach, Words};
use super::output::{Terminal, readable, time_of};
use super::rotate::Rotation;
use super::target::Target;

const IN_SETTINGS: &str = ", in this node's settings";

pub(super) async fn client(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    target: &Target,
    command: ClientCommand,
) -> Result<Exit, CliError> {
    match command {
        ClientCommand::Add(args) => Box::pin(add(client, terminal, target, args)).await?,
        ClientCommand::List => list(client, terminal, &Reach::of(target)).await?,
        ClientCommand::Show { name } => show(client, terminal, name).await?,
        ClientCommand::Change(args) => Box::pin(change(client, terminal, args)).await?,
        ClientCommand::Rotate { name, out } => {
            Box::pin(Rotation { client, target, name, out }.run(terminal)).await?;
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
    target: &Target,
    args: AddClientArgs,
) -> Result<(), CliError> {
    let AddClientArgs { name, prefix, read_prefix, range, role, read_only, token, out, public_key, ttl } =
        args;
    let files = match out {
        Some(directory) => Some(ClientFiles::prepare(client, target, &name, &directory).await?),
        None => None,
    };
    let rights = RightsForm {
        roles: role,
        prefixes: prefix,
        read_prefixes: read_prefix,
        ranges: range.as_chunks().0.to_vec(),
        read_only,
    };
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
        vec![client.name.clone(), readable(client.rights.to_string().as_bytes()), credential(client) + origin]
    };
    let configured = all.configured.iter().map(|client| row(client, IN_SETTINGS));
    terminal.table(
        &["NAME", "RIGHTS", "ADMITTED BY"],
        all.clients.iter().map(|client| row(client, "")).chain(configured),
    )
}

fn credential(client: &ClientForm) -> String {
    match (client.public_key, client.ticket_expires_at_ms) {
        (Some(key), _) => format!("key {}", key.short()),
        (None, Some(at_ms)) if at_ms <= now_ms() => "expired ticket".to_owned(),
        (None, Some(at_ms)) => format!("unused ticket, until {}", time_of(at_ms)),
        (None, None) => "token".to_owned(),
    }
}

/// Returns the client `name`, and the words that follow its credential.
async fn find(client: &KvClient, name: &str) -> Result<(ClientForm, &'static str), CliError> {
    let ClientsForm { clients, configured } = client.admin().clients().await?;
    let mut all =
        configured.into_iter().map(|it| (it, IN_SETTINGS)).chain(clients.into_iter().map(|it| (it, "")));
    all.find(|(it, _)| it.name == name).ok_or_else(|| CliError::UnknownClient { name: name.to_owned() })
}

async fn show(client: &KvClient, terminal: &mut Terminal<'_>, name: String) -> Result<(), CliError> {
    let (found, origin) = find(client, &name).await?;
    terminal.json_or(&found, |terminal| {
        terminal.line(&format!("client {name} is admitted by its {}{origin}", credential(&found)))?;
        print_rights(terminal, &found.rights)
    })
}

fn print_rights(terminal: &mut Terminal<'_>, rights: &RightsForm) -> Result<(), CliError> {
    if rights.lists_nothing() {
        return terminal.line("  no keys");
    }
    let limit = rights.read_only.then(|| "read-only: it may write none of these".to_owned());
    rights
        .items()
        .into_iter()
        .chain(limit)
        .try_for_each(|item| terminal.line(&format!("  {}", readable(item.as_bytes()))))
}

async fn change(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    args: ChangeClientArgs,
) -> Result<(), CliError> {
    let name = args.name;
    let remove = RightsForm {
        roles: args.remove_role,
        prefixes: args.remove_prefix,
        read_prefixes: Vec::new(),
        ranges: args.remove_range.as_chunks().0.to_vec(),
        read_only: args.read_only == Some(false),
    };
    let add = RightsForm {
        roles: args.add_role,
        prefixes: args.add_prefix,
        read_prefixes: args.add_read_prefix,
        ranges: args.add_range.as_chunks().0.to_vec(),
        read_only: args.read_only == Some(true),
    };
    client.admin().change_client_rights(&name, remove, add).await?;
    // The change has succeeded even if this read fails, as it does if the sender has removed its own role.
    let rights = find(client, &name).await.ok().map(|(found, _)| found.rights);
    terminal.json_or(&serde_json::json!({ "changed": name, "rights": rights }), |terminal| {
        terminal.line(&format!("client {name} is changed"))?;
        rights.iter().try_for_each(|rights| print_rights(terminal, rights))
    })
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
