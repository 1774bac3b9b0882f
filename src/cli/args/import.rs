//! Arguments of `aspen export` and `aspen import`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use aspen_backup::undo::PlanId;
use aspen_client::Address;
use clap::Args;

use super::keys::StateArgs;
use super::restore::RestoreUsers;

/// Arguments of `aspen export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Export the keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub prefix: OsString,
    /// Write one file for each key into this directory, instead of printing JSON
    #[arg(long, value_name = "DIR", value_parser = super::home_path())]
    pub dir: Option<PathBuf>,
    /// With --dir, overwrite the files that differ, and delete those without a key
    #[arg(long, requires = "dir")]
    pub replace: bool,
    /// Succeed even if no key has the prefix
    #[arg(long)]
    pub allow_empty: bool,
    /// Which state is read.
    #[command(flatten)]
    pub state: StateArgs,
}

/// Arguments of `aspen import`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("of_file").args([
    "file", "dir", "prefix", "overwrite", "replace", "missing_only", "include_longer_names", "dry_run", "diff", "exit_code", "plan",
]).multiple(true).conflicts_with_all([
    "old", "once", "plain", "source_user", "source_password_file", "source_ca_cert", "source_cert", "source_cert_key",
]))]
pub struct ImportArgs {
    /// Client URL of the source etcd, at which it serves gRPC
    #[arg(value_name = "http://HOST:PORT", required_unless_present_any = ["file", "dir"], value_parser = source_address)]
    pub old: Option<Address>,
    /// Import this file of `aspen export` instead, or - for standard input
    #[arg(long, value_name = "FILE", value_parser = super::home_path())]
    pub file: Option<PathBuf>,
    /// Import each file in this directory as a key, instead of an etcd
    #[arg(long, value_name = "DIR", requires = "prefix", conflicts_with = "file", value_parser = super::home_path())]
    pub dir: Option<PathBuf>,
    /// With --dir, put this before each file's path to get its key
    #[arg(long, value_name = "PREFIX", requires = "dir", conflicts_with = "file")]
    pub prefix: Option<OsString>,
    /// Also write the keys whose values differ from the files, and delete none; by default, only missing keys
    /// are added
    #[arg(long, conflicts_with = "replace")]
    pub overwrite: bool,
    /// Like --overwrite, and also delete the keys of the prefix that the files lack
    #[arg(long)]
    pub replace: bool,
    /// Add the missing keys, and succeed although other keys differ from the files
    #[arg(long, conflicts_with_all = ["overwrite", "replace"])]
    pub missing_only: bool,
    /// Let --replace delete longer names too, such as config-test for the prefix config
    #[arg(long, requires = "replace")]
    pub include_longer_names: bool,
    /// List the keys that differ from the files, and print the value for --plan; change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run, also show the values: - marks the cluster's lines, and + those of the files
    #[arg(long, requires = "dry_run")]
    pub diff: bool,
    /// With --dry-run, exit with 1 if the keys of the prefix differ from the files in any way
    #[arg(long, requires = "dry_run")]
    pub exit_code: bool,
    /// Make exactly the changes that the dry run with this value has shown; if a key or a file has changed
    /// since, name it and exit with 1
    #[arg(long, value_name = "VALUE", conflicts_with = "dry_run")]
    pub plan: Option<PlanId>,
    /// Exit after the initial copy, and jump past the source's revisions; the copied leases then expire
    /// unless applications renew them
    #[arg(long)]
    pub once: bool,
    /// Copy only the keys and their leases, by ordinary writes, which need no administrator. Revisions,
    /// versions and the order of locks change
    #[arg(long)]
    pub plain: bool,
    /// What to do with the source's users and roles [default: add if the cluster has no users or clients]
    #[arg(long, value_name = "ACTION", conflicts_with_all = ["file", "dir"])]
    pub users: Option<RestoreUsers>,
    /// Log in to the source as this user; only root can read its users and roles
    #[arg(long, value_name = "NAME", requires = "source_password_file")]
    pub source_user: Option<String>,
    /// File that contains the password of --source-user
    #[arg(long, value_name = "FILE", requires = "source_user")]
    pub source_password_file: Option<PathBuf>,
    /// PEM file with the CA certificates of the source [default: --ca-cert]
    #[arg(long, value_name = "FILE", value_parser = super::home_path())]
    pub source_ca_cert: Option<PathBuf>,
    /// PEM file with a client certificate for the source [default: --cert]
    #[arg(long, value_name = "FILE", value_parser = super::home_path())]
    pub source_cert: Option<PathBuf>,
    /// PEM file with the private key of --source-cert [default: the file of --source-cert]
    #[arg(long, value_name = "FILE", requires = "source_cert", value_parser = super::home_path())]
    pub source_cert_key: Option<PathBuf>,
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

pub(super) const EXPORT_HELP: &str = r#"Keys with a lease are left out. With --dir, a file's path is its key without the prefix, and its bytes are the value. A key
that cannot be such a file, or a link in the directory, stops the export before it writes anything. .git is left alone.

In JSON, a prefix, key or value that is not text is an object with base64:
  {
    "prefix": "config/",
    "keys": [
      {"key": "config/greeting", "value": "hello"},
      {"key": "config/icon", "value": {"base64": "AP8="}}
    ]
  }

Examples:
  aspen export --prefix config/ --dir config
  aspen export --prefix config/ > config.json"#;

pub(super) const IMPORT_HELP: &str = "\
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
