//! `aspen context`, which changes the user's file of contexts. It contacts no node.
//!
//! # Invariants
//!
//! The file is replaced in one step, so readers need no lock. Writers hold a lock from reading to replacing,
//! so none loses another's change.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path};
use std::time::Duration;

use aspen_client::environment::context::{Connection, Contexts, NONE};
use aspen_client::environment::{self, Environment};
use aspen_client::printable::secret_path;
use aspen_client::tls::Connector;
use aspen_client::token::HttpToken;
use aspen_client::{Address, BuildError, ContextError, home};
use clap::Subcommand;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::arguments::context_name;
use crate::commands::prelude::*;
use crate::connection::parent::{PARENT_CONTEXT, Parent};
use crate::connection::password;

/// Longest wait for other commands that change the file. Each of them needs two syncs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause between two attempts to take the lock. It is about as long as a sync.
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// The JSON of `aspen context list`. Unlike the file, it has the unset fields.
#[derive(serde::Serialize)]
struct Listing<'a> {
    current: Option<&'a str>,
    contexts: BTreeMap<&'a str, Listed<'a>>,
}

#[derive(serde::Serialize)]
#[serde(untagged)]
enum Listed<'a> {
    Usable(Box<Connection>),
    AsStored(&'a serde_json::Value),
}

const HELP: &str = "\
A context names a cluster's addresses, and the files with which you connect to it. Contexts are stored in
aspen/contexts.json under XDG_CONFIG_HOME or ~/.config.

Flags win over variables, and variables over the current context. So --context ignores variables such as ASPEN_ADDR.
An address that the context does not list gets none of its credentials.

Examples:
  aspen context add home --addr https://berlin,https://paris --ca-cert ca.pem --token-file token
  aspen context use home
  aspen --context work status";

const ADD_HELP: &str = "\
It saves --addr, --cluster-id, --token-file, --user, --password-file, --ca-cert, --cert and --cert-key, and ignores
their variables. It checks the files and stores their paths, so they must stay where they are. It contacts no node.

Examples:
  aspen context add home --addr https://berlin --ca-cert ca.pem --token-file token";

/// Save the addresses and credentials of clusters under names, and choose the one that commands use
#[derive(Debug, Subcommand)]
#[command(after_help = HELP)]
pub(crate) enum ContextCommand {
    /// Save --addr and the other flags of a connection under a name
    #[command(after_help = ADD_HELP)]
    Add {
        /// The context's name
        #[arg(value_parser = new_name)]
        name: String,
        /// Replace a context that has this name
        #[arg(long)]
        replace: bool,
    },
    /// Change the settings that you pass, such as --addr, and keep the context's others
    #[command(
        after_help = "Examples:\n  aspen context change home --addr https://berlin,https://paris,https://oslo"
    )]
    Change {
        /// The context's name
        #[arg(value_parser = context_name)]
        name: String,
    },
    /// Make a context the current one, which commands use by default
    Use {
        /// The context's name, or none to use no context
        #[arg(value_parser = context_name)]
        name: String,
    },
    /// List the contexts, and mark the current one
    List,
    /// Forget a context; its files stay, and its token stays valid
    #[command(aliases = ["delete", "del"])]
    Remove {
        /// The context's name
        #[arg(value_parser = context_name)]
        name: String,
    },
}

fn new_name(text: &str) -> Result<String, String> {
    if text == NONE { Err(format!("the name {NONE} stands for no context")) } else { context_name(text) }
}

impl Run for ContextCommand {
    fn row(&self) -> Row {
        let hint = matches!(self, Self::Use { .. })
            .then_some("this shell keeps its cluster; start another one to switch");
        Row::new(Contact::None, Effect::Ordinary, Output::Data, Writing::Once).with_shell_hint(hint)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let target = &session.target;
        match self {
            Self::Add { name, replace } => {
                let context = checked(target.typed.clone())?;
                let is_current = change(|saved| {
                    let dropped = saved.get(&name).ok().and_then(|old| dropped_flag(&old, &context));
                    if saved.insert(&name, &context) && !replace {
                        return Err(Failure::usage("bad_context", format!("the context {name} already exists; nothing was saved"), "choose another name, add --replace, or use `aspen context change`"));
                    }
                    if let Some(flag) = dropped {
                        return Err(Failure::usage("bad_context", format!("the new context would lack the {flag} that {name} has now; nothing was saved"), "to change some settings and keep the others, use `aspen context change`. To drop that one, run `aspen context remove` first"));
                    }
                    Ok(saved.current.as_ref() == Some(&name))
                })
                .await?;
                terminal.result(&json!({ "added": name }), &format!("context {name} is saved"))?;
                if !is_current && terminal.is_interactive {
                    terminal.note(&format!("to make it the default, run `aspen context use {name}`"));
                }
            }
            Self::Change { name } => {
                let flags = &target.typed;
                if *flags == Connection::default() {
                    return Err(Failure::bad_input(
                        "no flag says what to change; nothing was saved",
                        "pass the new settings, such as the members' addresses with --addr",
                    ));
                }
                change(|saved| {
                    // This gives each address the scheme with which commands use it.
                    let old = Connection::default().over(&name, saved.get(&name)?)?;
                    saved.insert(&name, &checked(flags.clone().replacing(old))?);
                    Ok(())
                })
                .await?;
                terminal.result(&json!({ "changed": name }), &format!("context {name} is changed"))?;
            }
            Self::Use { name } => {
                let current = Some(name).filter(|name| name != NONE);
                change(|saved| {
                    if let Some(name) = &current {
                        saved.get(name)?;
                    }
                    saved.current.clone_from(&current);
                    Ok(())
                })
                .await?;
                let text = format!("the current context is {}", current.as_deref().unwrap_or(NONE));
                terminal.result(&json!({ "current": current }), &text)?;
                warn_of_variables(terminal);
            }
            Self::List => list(terminal)?,
            Self::Remove { name } => {
                let was_current = change(|saved| {
                    saved.contexts.remove(&name).ok_or_else(|| ContextError::unknown(&name))?;
                    Ok(saved.current.take_if(|current| *current == name).is_some())
                })
                .await?;
                terminal.result(&json!({ "removed": name }), &format!("context {name} is removed"))?;
                if was_current {
                    terminal.note("no context is current now, so commands go to the node on this machine");
                }
            }
        }
        Ok(Exit::Done)
    }
}

/// Returns the flag of a CA or a login that `old` has, and for which `new` has nothing in its place.
fn dropped_flag(old: &Connection, new: &Connection) -> Option<&'static str> {
    let login = [
        (old.token_file.is_some(), "--token-file"),
        (old.user.is_some(), "--user"),
        (old.cert.is_some(), "--cert"),
    ];
    let ca = (old.ca_cert.is_some() && new.ca_cert.is_none()).then_some("--ca-cert");
    login.into_iter().find(|(has, _)| *has && !new.has_credential()).map(|(_, flag)| flag).or(ca)
}

/// Checks that later commands can use these settings, and makes their paths absolute.
fn checked(mut context: Connection) -> Result<Connection, Failure> {
    let Connection { addr, token_file, user, password_file, .. } = &context;
    if addr.is_empty() {
        return Err(Failure::usage(
            "no_address",
            "a context needs the flag --addr; nothing was saved",
            "pass the addresses of all members with --addr",
        ));
    }
    match user {
        Some(_) if token_file.is_some() => {
            return Err(Failure::bad_input(
                "a context has either a token or a user; nothing was saved",
                "leave out --token-file or --user",
            ));
        }
        Some(user) if user.contains(':') && password_file.is_none() => {
            return Err(password::in_argument());
        }
        None if password_file.is_some() => return Err(password::without_user()),
        _ => {}
    }
    for path in context.paths() {
        match path::absolute(&*path) {
            Ok(absolute) if absolute.is_file() && absolute.to_str().is_some() => *path = absolute,
            _ => {
                return Err(Failure::bad_input(
                    format!("found no regular file at {}; nothing was saved", secret_path(path)),
                    "pass the path of a file that stays, because each command reads it again",
                ));
            }
        }
    }
    if let Some(path) = &context.token_file {
        HttpToken::read(path)?;
    }
    if let Some(path) = &context.password_file {
        Environment::of_process().read_password(path)?;
    }
    let Connection { ca_cert, cert, cert_key, .. } = context.clone();
    let is_for_tls = ca_cert.is_some() || cert.is_some();
    Connector::new(&environment::tls_files(ca_cert, cert, cert_key), &[]).map_err(BuildError::from)?;
    context.protect_credential();
    // The token would be sent in clear text before the member could say that it requires TLS.
    let is_plain = |address: &&Address| address.to_string().starts_with("http://");
    if let Some(address) = context.addr.iter().find(is_plain).filter(|_| is_for_tls) {
        return Err(Failure::bad_input(
            format!("the context has a certificate or a CA, but {address} is without TLS; nothing was saved"),
            "begin each address with https://",
        ));
    }
    Ok(context)
}

fn list(terminal: &mut Terminal<'_>) -> Result<(), Failure> {
    let saved = Environment::of_process().contexts()?;
    if terminal.is_json() {
        let contexts = saved.contexts.iter().map(|(name, stored)| {
            (name.as_str(), saved.get(name).map(Box::new).map_or(Listed::AsStored(stored), Listed::Usable))
        });
        return terminal.json(&Listing { current: saved.current.as_deref(), contexts: contexts.collect() });
    }
    if saved.contexts.is_empty() {
        terminal.note("there are no contexts; add one with `aspen context add NAME --addr ADDRESSES`");
        return Ok(());
    }
    let row = |name: &String| {
        let mark = if saved.current.as_ref() == Some(name) { "*" } else { "" };
        let context = match saved.get(name) {
            Ok(context) => context,
            Err(error) => return vec![mark.to_owned(), name.clone(), "-".to_owned(), error.to_string()],
        };
        let addresses: Vec<_> = context.addr.iter().map(ToString::to_string).collect();
        let login = match context {
            Connection { user: Some(user), .. } => format!("user {user}"),
            Connection { token_file: Some(path), .. } => format!("token {}", path.display()),
            Connection { cert: Some(path), .. } => format!("certificate {}", path.display()),
            _ => "-".to_owned(),
        };
        vec![mark.to_owned(), name.clone(), addresses.join(","), login]
    };
    terminal.table(&["CURRENT", "NAME", "ADDRESSES", "LOGIN"], saved.contexts.keys().map(row))?;
    warn_of_variables(terminal);
    Ok(())
}

fn warn_of_variables(terminal: &mut Terminal<'_>) {
    let mut variables = Environment::of_process().overriding_variables();
    variables.extend(Parent::find().map(|_| PARENT_CONTEXT));
    if !variables.is_empty() {
        terminal
            .note(&format!("these variables win over the current context here: {}", variables.join(", ")));
    }
}

/// Applies `edit` to the saved contexts, and saves them unless it fails.
async fn change<T>(edit: impl FnOnce(&mut Contexts) -> Result<T, Failure>) -> Result<T, Failure> {
    let path = Environment::of_process().contexts_file().ok_or_else(|| {
        Failure::usage(
            "bad_output",
            "there is no home directory in which to store contexts",
            "set HOME or XDG_CONFIG_HOME to an absolute path",
        )
    })?;
    let unwritable = |error| {
        Failure::usage(
            "bad_output",
            format!("cannot write {}: {error}", path.display()),
            "check the owner of its directory, and the free space",
        )
    };
    let _lock = lock(&path).await.map_err(unwritable)?;
    let mut contexts = Contexts::read(&path)?;
    let result = edit(&mut contexts)?;
    save(&path, &contexts).map_err(unwritable)?;
    Ok(result)
}

/// Locks a file beside `path`. The file at `path` cannot carry the lock, because each change replaces it.
async fn lock(path: &Path) -> io::Result<File> {
    home::create_private_dir(directory_of(path))?;
    let lock = path.with_extension("lock");
    // Only a new file changes its owner, because an existing one may be a link to any file.
    let file = match File::options().create_new(true).append(true).mode(0o600).open(&lock) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            File::options().append(true).open(&lock)?
        }
        created => created.inspect(|file| home::keep_owner(file, path))?,
    };
    let wait = async {
        loop {
            match file.try_lock() {
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
                locked => return locked,
            }
        }
    };
    let busy = |_| io::Error::other("another command keeps the file locked");
    tokio::time::timeout(LOCK_TIMEOUT, wait).await.map_err(busy)??;
    Ok(file)
}

fn save(path: &Path, contexts: &Contexts) -> io::Result<()> {
    // A symbolic link, as into a repository of the user's settings, stays one.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut draft = NamedTempFile::new_in(directory_of(&path))?;
    draft.write_all((serde_json::to_string_pretty(contexts)? + "\n").as_bytes())?;
    home::keep_owner(draft.as_file(), &path);
    draft.as_file().sync_all()?;
    draft.persist(&path)?;
    File::open(directory_of(&path))?.sync_all()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().expect("the file is in a directory")
}
