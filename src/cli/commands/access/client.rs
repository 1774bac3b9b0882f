//! `aspen client`.

mod files;
mod rotate;

use std::path::PathBuf;

use aspen_backup::moment::time_of;
use aspen_client::KvClient;
use aspen_model::clock::now_ms;
use aspen_model::json::{ClientForm, ClientsForm, NewClient, NewClientForm, RightsForm};
use aspen_model::{PublicKey, code};
use clap::Subcommand;

use self::files::ClientFiles;
use self::rotate::Rotation;
use crate::arguments::duration::ticket_ttl_s;
use crate::arguments::home_path;
use crate::arguments::mistakes::refuse_star;
use crate::commands::Reach;
use crate::commands::prelude::*;
use crate::terminal::readable;
use crate::words::Words;

const IN_SETTINGS: &str = ", in this node's settings";

/// Add, list, change and revoke clients, each with its own key or token and its own permissions, and
/// rotate tokens
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  aspen client add app --prefix app/ --token --out app\n  aspen client change app --add-read-prefix web/\n  aspen client revoke app"
)]
pub(crate) enum ClientCommand {
    /// Add a client, and print its ticket for `aspen connect` or its token
    #[command(after_help = ADD_HELP)]
    Add(AddClientArgs),
    /// List the clients and their permissions
    List,
    /// Show one client's permissions and its credential
    #[command(alias = "get", after_help = "Examples:\n  aspen client show app")]
    Show {
        /// The client's name
        name: String,
    },
    /// Add or remove permissions of a client, which keeps its token or key
    #[command(after_help = CHANGE_HELP)]
    Change(ChangeClientArgs),
    /// Give a client a new token with the same permissions, and end its old one
    #[command(after_help = ROTATE_HELP)]
    Rotate {
        /// The client's name
        name: String,
        /// Write the files token and ca.pem into this directory [default: replace the token file that this
        /// command uses, if it is this client's]
        #[arg(long, value_name = "DIR", value_parser = home_path())]
        out: Option<PathBuf>,
    },
    /// Revoke a client's key, token or ticket, and close its connections and watches
    #[command(aliases = ["delete", "remove", "del"])]
    Revoke {
        /// The client's name
        name: String,
    },
}

/// Arguments of `aspen client add`.
#[derive(Debug, Args)]
pub(crate) struct AddClientArgs {
    /// The client's name, as shown in lists and in the audit log
    name: String,
    /// Grant access to the keys with this prefix; repeatable
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Allow reads and watches of the keys with this prefix; repeatable
    #[arg(long, value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    read_prefix: Vec<String>,
    /// Grant access to the keys from FROM (inclusive) to TO (exclusive); repeatable
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    range: Vec<String>,
    /// Grant the permissions of this role (`aspen role list`); root may administer the cluster; repeatable
    #[arg(long)]
    role: Vec<String>,
    /// Allow only reads and watches
    #[arg(long)]
    read_only: bool,
    /// Print a bearer token instead of a ticket, for an application that connects to a node directly
    #[arg(long, group = "credential")]
    token: bool,
    /// Write the files token and ca.pem into this directory, and print how to use them instead of the token
    #[arg(long, value_name = "DIR", requires = "token", conflicts_with_all = ["public_key", "ttl"], value_parser = home_path())]
    out: Option<PathBuf>,
    /// Admit this public key, as printed by `aspen-node keygen`; the ticket then contains no secret
    #[arg(long, value_name = "KEY", group = "credential")]
    public_key: Option<PublicKey>,
    /// Time within which the ticket must be used, such as 30m or 7d [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = ticket_ttl_s, group = "credential")]
    ttl: Option<u64>,
}

/// Arguments of `aspen client change`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("changes").multiple(true).required(true))]
pub(crate) struct ChangeClientArgs {
    /// The client's name
    name: String,
    /// Allow reads and writes of the keys with this prefix; repeatable
    #[arg(long, group = "changes", value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    add_prefix: Vec<String>,
    /// Allow only reads and watches of the keys with this prefix; repeatable
    #[arg(long, group = "changes", value_name = "PREFIX", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    add_read_prefix: Vec<String>,
    /// Remove a prefix of either kind; '' removes the permission for all keys; repeatable
    #[arg(long, group = "changes", value_name = "PREFIX")]
    remove_prefix: Vec<String>,
    /// Grant access to the keys from FROM (inclusive) to TO (exclusive); repeatable
    #[arg(long, group = "changes", num_args = 2, value_names = ["FROM", "TO"])]
    add_range: Vec<String>,
    /// Remove this range; repeatable
    #[arg(long, group = "changes", num_args = 2, value_names = ["FROM", "TO"])]
    remove_range: Vec<String>,
    /// Grant the permissions of this role; repeatable
    #[arg(long, group = "changes", value_name = "ROLE")]
    add_role: Vec<String>,
    /// Remove this role; repeatable
    #[arg(long, group = "changes", value_name = "ROLE")]
    remove_role: Vec<String>,
    /// Forbid all writes, or with --read-only=false allow them again
    #[arg(long, group = "changes", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    read_only: Option<bool>,
}

const ADD_HELP: &str = "\
Without a prefix, a range or a role, the client may use all keys. Administration requires --role root.
A ticket admits the first machine that uses it. Tickets and tokens are shown only once.

Examples:
  aspen client add laptop --role root
  aspen client add ci --prefix builds/
  aspen client add app --prefix /app/ --read-prefix /web/ --token --out app
  aspen client add dashboard --read-only --token > dashboard.token";

const CHANGE_HELP: &str = "\
The change applies at once, also to the client's open watches. It is one step, and keeps all permissions that it does
not name. A client that loses its last permission may use no key. It needs cluster version 7.

Examples:
  aspen client change app --add-read-prefix /web/
  aspen client change app --remove-prefix /old/ --add-prefix /new/";

const ROTATE_HELP: &str = "\
The old token ends at once, so give the program its new one next. A token file is replaced only if it holds this
client's current token. The new token is saved beside that file before it is sent. After an interruption, repeat the
command. It needs cluster version 6.

Examples:
  aspen client rotate app --out app
  aspen --context home client rotate laptop";

impl Run for ClientCommand {
    fn row(&self) -> Row {
        let (effect, output, writing) = match self {
            Self::Add(args) if args.out.is_none() => (Effect::Administers, Output::NewSecret, Writing::Once),
            Self::Add(_) => (Effect::Administers, Output::Data, Writing::Once),
            Self::List | Self::Show { .. } => (Effect::Ordinary, Output::Data, Writing::Once),
            Self::Change(_) | Self::Revoke { .. } => (Effect::Destroys, Output::Data, Writing::Once),
            Self::Rotate { .. } => (Effect::Destroys, Output::Data, Writing::InSteps),
        };
        let row = Row::new(Contact::LogsIn, effect, output, writing);
        if let Self::Add(_) = self { row.suggested(Suggested::ForElsewhere) } else { row }
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        match self {
            Self::Add(args) => refuse_star(args.prefix.iter().chain(&args.read_prefix)),
            Self::Change(args) => refuse_star(args.add_prefix.iter().chain(&args.add_read_prefix)),
            _ => Ok(()),
        }
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, reach, .. } = session;
        match self {
            Self::Add(args) => Box::pin(add(session, terminal, args)).await?,
            Self::List => list(client, terminal, reach).await?,
            Self::Show { name } => show(client, terminal, name).await?,
            Self::Change(args) => Box::pin(change(client, terminal, args)).await?,
            Self::Rotate { name, out } => {
                Box::pin(Rotation { client, target, name, out }.run(terminal)).await?;
            }
            Self::Revoke { name } => {
                client.admin().revoke_client(&name).await?;
                terminal
                    .result(&serde_json::json!({ "revoked": name }), &format!("client {name} is revoked"))?;
            }
        }
        Ok(Exit::Done)
    }
}

async fn add(session: &Session, terminal: &mut Terminal<'_>, args: AddClientArgs) -> Result<(), Failure> {
    let Session { client, target, .. } = session;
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

async fn list(client: &KvClient, terminal: &mut Terminal<'_>, reach: &Reach) -> Result<(), Failure> {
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
async fn find(client: &KvClient, name: &str) -> Result<(ClientForm, &'static str), Failure> {
    let ClientsForm { clients, configured } = client.admin().clients().await?;
    let mut all =
        configured.into_iter().map(|it| (it, IN_SETTINGS)).chain(clients.into_iter().map(|it| (it, "")));
    all.find(|(it, _)| it.name == name).ok_or_else(|| {
        Failure::negative(
            code::NOT_FOUND,
            format!("the cluster has no client {name}"),
            "pass a name that `aspen client list` shows",
        )
    })
}

async fn show(client: &KvClient, terminal: &mut Terminal<'_>, name: String) -> Result<(), Failure> {
    let (found, origin) = find(client, &name).await?;
    terminal.json_or(&found, |terminal| {
        terminal.line(&format!("client {name} is admitted by its {}{origin}", credential(&found)))?;
        print_rights(terminal, &found.rights)
    })
}

fn print_rights(terminal: &mut Terminal<'_>, rights: &RightsForm) -> Result<(), Failure> {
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
) -> Result<(), Failure> {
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
