//! `aspen import`. [`aspen_backup::import`] copies a running etcd, and the module [`files`] applies an
//! export.

mod files;

use std::cell::RefCell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use aspen_backup::import::{CHANGED_IN_BOTH, Import, SourceSettings};
use aspen_backup::restore::Users;
use aspen_backup::undo::PlanId;
use aspen_client::environment::tls_files;
use aspen_client::{Address, secret_file};

use crate::arguments::mistakes::refuse_star;
use crate::arguments::selection::users_choice;
use crate::arguments::{Globals, home_path};
use crate::commands::prelude::*;
use crate::connection::Target;
use crate::terminal::signals::Interrupts;
use crate::words::quoted;

const HELP: &str = "\
An import of files exits with 1 if it leaves a key with another value than its file has, unless --missing-only asks for
that. It changes no key that has a lease. It is atomic if its changes fit into one write, and otherwise says so first.
After an interruption, repeat it, with the same --plan.

For etcd, the cluster at --addr must be empty. It receives all keys in one step, then every later change. A new cluster
continues the source's revisions, so applications can resume their watches. Users come without their passwords.
To switch over, stop the applications, interrupt this command, and then start them against this cluster.

Examples:
  aspen import --dir config --prefix config/ --replace --dry-run --diff
  aspen import --dir config --prefix config/ --replace --plan 12-3-9f86d081
  aspen import --file config.json --overwrite
  aspen import http://old:2379
  aspen import http://old:2379 --source-user root --source-password-file root.password
  aspen import https://old:2379 --source-ca-cert ca.crt --source-cert client.crt --source-cert-key client.key";

/// Apply a directory or a file of `aspen export`; or copy a running etcd, and mirror its changes until
/// interrupted
#[derive(Debug, Args)]
#[command(after_help = HELP)]
#[command(group = clap::ArgGroup::new("of_file").args([
    "file", "dir", "prefix", "overwrite", "replace", "missing_only", "include_longer_names", "dry_run", "diff", "exit_code", "plan",
]).multiple(true).conflicts_with_all([
    "old", "once", "plain", "source_user", "source_password_file", "source_ca_cert", "source_cert", "source_cert_key",
]))]
pub(crate) struct ImportArgs {
    /// Client URL of the source etcd, at which it serves gRPC
    #[arg(value_name = "http://HOST:PORT", required_unless_present_any = ["file", "dir"], value_parser = source_address)]
    old: Option<Address>,
    /// Import this file of `aspen export` instead, or - for standard input
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    file: Option<PathBuf>,
    /// Import each file in this directory as a key, instead of an etcd
    #[arg(long, value_name = "DIR", requires = "prefix", conflicts_with = "file", value_parser = home_path())]
    dir: Option<PathBuf>,
    /// With --dir, put this before each file's path to get its key
    #[arg(long, value_name = "PREFIX", requires = "dir", conflicts_with = "file")]
    prefix: Option<OsString>,
    /// Also write the keys whose values differ from the files, and delete none; by default, only missing keys
    /// are added
    #[arg(long, conflicts_with = "replace")]
    overwrite: bool,
    /// Like --overwrite, and also delete the keys of the prefix that the files lack
    #[arg(long)]
    replace: bool,
    /// Add the missing keys, and succeed although other keys differ from the files
    #[arg(long, conflicts_with_all = ["overwrite", "replace"])]
    missing_only: bool,
    /// Let --replace delete longer names too, such as config-test for the prefix config
    #[arg(long, requires = "replace")]
    include_longer_names: bool,
    /// List the keys that differ from the files, and print the value for --plan; change nothing
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, also show the values: - marks the cluster's lines, and + those of the files
    #[arg(long, requires = "dry_run")]
    diff: bool,
    /// With --dry-run, exit with 1 if the keys of the prefix differ from the files in any way
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    /// Make exactly the changes that the dry run with this value has shown; if a key or a file has changed
    /// since, name it and exit with 1
    #[arg(long, value_name = "VALUE", conflicts_with = "dry_run")]
    plan: Option<PlanId>,
    /// Exit after the initial copy, and jump past the source's revisions; the copied leases then expire
    /// unless applications renew them
    #[arg(long)]
    once: bool,
    /// Copy only the keys and their leases, by ordinary writes, which need no administrator. Revisions,
    /// versions and the order of locks change
    #[arg(long)]
    plain: bool,
    /// What to do with the source's users and roles [default: add if the cluster has no users or clients]
    #[arg(long, value_name = "ACTION", value_parser = users_choice(), conflicts_with_all = ["file", "dir"])]
    users: Option<Users>,
    /// Log in to the source as this user; only root can read its users and roles
    #[arg(long, value_name = "NAME", requires = "source_password_file")]
    source_user: Option<String>,
    /// File that contains the password of --source-user
    #[arg(long, value_name = "FILE", requires = "source_user")]
    source_password_file: Option<PathBuf>,
    /// PEM file with the CA certificates of the source [default: --ca-cert]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    source_ca_cert: Option<PathBuf>,
    /// PEM file with a client certificate for the source [default: --cert]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    source_cert: Option<PathBuf>,
    /// PEM file with the private key of --source-cert [default: the file of --source-cert]
    #[arg(long, value_name = "FILE", requires = "source_cert", value_parser = home_path())]
    source_cert_key: Option<PathBuf>,
}

/// Parses the address of the etcd to import from. Refuses text that is probably a file name: the path of an
/// existing file, or any text without a colon, which has neither a scheme nor a port.
fn source_address(text: &str) -> Result<Address, String> {
    if Path::new(text).is_dir() {
        return Err(
            "it is no URL such as http://old:2379; to import a directory, pass it with --dir".to_owned()
        );
    }
    if !text.contains(':') || Path::new(text).is_file() {
        return Err("it is no URL such as http://old:2379; to import a file, pass it with --file".to_owned());
    }
    let address = text.parse::<Address>().map_err(|error| error.to_string())?;
    // Require a port. Without one, the address would get Aspen's default port, which differs from etcd's.
    if !text.starts_with("unix:") && !text.contains(address.authority()) {
        return Err("it needs a port, as in http://old:2379".to_owned());
    }
    Ok(address)
}

impl Run for ImportArgs {
    fn row(&self) -> Row {
        let effect = Effect::destroys_unless(self.dry_run);
        Row::new(Contact::LogsIn, effect, Output::Data, Writing::InSteps).reading(self.file.as_deref())
    }

    fn adapt(&mut self, globals: &mut Globals) {
        globals.shares_certificates = self.old.is_some();
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        refuse_star(&self.prefix)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Some(address) = &self.old else { return Box::pin(files::import(session, terminal, &self)).await };
        let terminal = RefCell::new(terminal);
        let note = |text: &str| terminal.borrow_mut().note(text);
        let source = source_settings(address.clone(), &self, &session.target)?;
        let url = source.address.to_string();
        let import = Import::new(&session.client, source, &note)?;
        let mut interrupted = Interrupts::on_demand();
        let mut follower = match self.plain {
            true => Box::pin(import.copy_plainly(self.users)).await?,
            false => Box::pin(import.copy(self.users, &mut interrupted)).await?,
        };
        note(&format!("copied all keys at revision {} of {url}", follower.revision()));
        if self.once {
            follower.finish().await?;
        } else {
            let followed = Box::pin(follower.follow(interrupted)).await;
            followed.map_err(|error| behind(error.into(), &url, follower.revision()))?;
            note(&format!("everything up to revision {} was copied", follower.revision()));
        }
        Ok(Exit::Done)
    }
}

/// Says how to reach the etcd at `address`, and reads its password.
fn source_settings(
    mut address: Address,
    args: &ImportArgs,
    target: &Target,
) -> Result<SourceSettings, Failure> {
    let password = args.source_password_file.as_deref().map(|path| secret_file::read_once(path, None));
    // The source is not among a context's addresses, so it gets only the files of flags and variables.
    let given = target.given();
    let (cert, cert_key) = match &args.source_cert {
        Some(cert) => (Some(cert.clone()), args.source_cert_key.clone()),
        None => (given.cert, given.cert_key),
    };
    let tls = tls_files(args.source_ca_cert.clone().or(given.ca_cert), cert, cert_key);
    if args.source_user.is_some() || args.source_cert.is_some() {
        address.protect_credential(tls.authorities.as_deref());
    }
    let login = args.source_user.clone().zip(password.transpose()?);
    Ok(SourceSettings { address, tls, login, timeout: target.timeout })
}

/// The failure of an import that has stopped after it copied the changes of `url` up to `revision`.
fn behind(failure: Failure, url: &str, revision: u64) -> Failure {
    let message =
        format!("imported {url} up to its revision {revision}, but later changes may be missing: {failure}");
    if failure.code() == CHANGED_IN_BOTH {
        let (url, from) = (quoted(url), revision + 1);
        return failure.explained(|_| message).with_advice(format!("list the missing changes with `etcdctl --endpoints {url} watch --prefix '' --rev {from}`; ignore keys whose leases expired in the source"));
    }
    Failure::unavailable("behind", message, "if the source has changed since that revision, import it again into a new cluster; one that was only emptied may not keep the revisions").with_exit(failure.exit)
}
