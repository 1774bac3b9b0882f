//! Arguments of the commands about keys, leases, locks and elections.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use aspen_backup::history::AuthorName;
use clap::{ArgGroup, Args, Subcommand};

use super::backup::SourceArgs;
use super::duration::{lease_ttl_s, lock_ttl_s};
use super::moment::Moment;

/// Arguments of `aspen get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// The key
    pub key: OsString,
    /// Which state is read.
    #[command(flatten)]
    pub state: StateArgs,
}

/// Arguments that choose which version of the keys to read: an earlier revision or time, the node's local
/// data, or a backup.
#[derive(Debug, Args)]
pub struct StateArgs {
    /// Read at this revision
    #[arg(long, value_name = "REVISION")]
    pub rev: Option<u64>,
    /// Read as of the start of this second, such as 14:05 (today, in this machine's zone),
    /// 2026-03-01T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", conflicts_with_all = ["rev", "stale"])]
    pub at: Option<Moment>,
    /// Serializable read: use the node's local data, which needs no quorum but may be out of date
    #[arg(long, conflicts_with_all = ["backup", "backup_access"])]
    pub stale: bool,
    /// A backup in place of the cluster.
    #[command(flatten)]
    pub offline: OfflineArgs,
}

/// Arguments that make a command read from a backup instead of the cluster.
#[derive(Debug, Args)]
// Make the decryption and S3 flags require `--backup`. Otherwise, a user who forgot it would read the live
// cluster's keys, and believe that they came from a backup.
#[command(group = ArgGroup::new("backup_access").multiple(true).requires("backup")
    .args(["identity", "s3_endpoint", "s3_region", "s3_credentials_file", "s3_ca_cert"]))]
pub struct OfflineArgs {
    /// Read this backup, etcd snapshot or directory of a backup chain, without contacting a node
    #[arg(long, value_name = "LOCATION", value_parser = super::home_path())]
    pub backup: Option<PathBuf>,
    /// How to read the backup.
    #[command(flatten)]
    pub source: SourceArgs,
}

/// Arguments of `aspen put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// The key
    pub key: OsString,
    /// The value, or - to read it from standard input
    #[arg(allow_hyphen_values = true, required_unless_present = "file")]
    pub value: Option<OsString>,
    /// Store the bytes of this file as the value
    #[arg(long, value_name = "FILE", conflicts_with = "value", value_parser = super::home_path())]
    pub file: Option<PathBuf>,
    /// Store the input even if it is empty
    #[arg(long)]
    pub allow_empty: bool,
    /// Delete the key after this time, by attaching it to a new lease
    #[arg(long, value_name = "TIME", conflicts_with = "lease", value_parser = lock_ttl_s)]
    pub ttl: Option<u64>,
    /// Only create the key; if it exists, change nothing and exit with 1
    #[arg(long)]
    pub if_absent: bool,
    /// Attach the key to this lease (hexadecimal ID); the key is deleted when the lease expires
    #[arg(long, value_name = "ID", value_parser = hexadecimal)]
    pub lease: Option<u64>,
}

/// Arguments of `aspen del`.
#[derive(Debug, Args)]
pub struct DelArgs {
    /// The key, or the prefix
    #[arg(required_unless_present = "all")]
    pub key: Option<OsString>,
    /// Delete all keys with the prefix KEY
    #[arg(long)]
    pub prefix: bool,
    /// Also delete longer names, such as config-test for the prefix config
    #[arg(long, requires = "prefix")]
    pub include_longer_names: bool,
    /// Delete every key
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    pub all: bool,
    /// List and count the keys that would be deleted, without deleting them
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `aspen range`.
#[derive(Debug, Args)]
pub struct RangeArgs {
    /// List only keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "to")]
    pub prefix: Option<OsString>,
    /// Start at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    pub from: Option<OsString>,
    /// Stop at this key (exclusive)
    #[arg(long, value_name = "KEY")]
    pub to: Option<OsString>,
    /// Maximum number of keys to list
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Print only the keys
    #[arg(long)]
    pub keys_only: bool,
    /// Which state is read.
    #[command(flatten)]
    pub state: StateArgs,
}

/// Arguments of `aspen history`.
#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The key, or the prefix [default: all keys, if you pass a period, --by, --summary or --limit]
    #[arg(required_unless_present_any = ["named_key", "from", "since", "rev", "at", "limit", "by", "summary"])]
    pub key: Option<OsString>,
    /// Another way to pass the key, as in `aspen undo`
    #[arg(long = "key", value_name = "KEY", conflicts_with_all = ["key", "prefix"])]
    pub named_key: Option<OsString>,
    /// List the changes of all keys with the prefix KEY
    #[arg(long, requires = "key")]
    pub prefix: bool,
    /// Start at this revision (inclusive)
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub from: Option<u64>,
    /// Start at this time, such as 14:05 (today, in this machine's zone), 2026-03-01T12:00:00Z, or 10m for
    /// ten minutes ago
    #[arg(long, value_name = "TIME", conflicts_with = "from")]
    pub since: Option<Moment>,
    /// Stop at this revision (inclusive)
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub rev: Option<u64>,
    /// Stop at the start of this second
    #[arg(long, value_name = "TIME", conflicts_with = "rev")]
    #[arg(visible_alias = "until")]
    pub at: Option<Moment>,
    /// Leave the values out
    #[arg(long)]
    pub keys_only: bool,
    /// List only the newest COUNT changes
    #[arg(long, value_name = "COUNT")]
    pub limit: Option<NonZeroUsize>,
    /// Show what each change did to the value: - marks the lines that it removed, and + those that it added
    #[arg(long, conflicts_with = "keys_only")]
    pub diff: bool,
    /// With --diff, show the changed fields of JSON values instead of their lines, as on a terminal
    #[arg(long, requires = "diff")]
    pub fields: bool,
    /// Show who made each change, which is the default
    #[arg(long)]
    pub authors: bool,
    /// List only the changes of this author, such as web, client:web, user:web, node-token or expiry
    #[arg(long, value_name = "NAME")]
    pub by: Option<AuthorName>,
    /// Count the changes by author and prefix, instead of listing them
    #[arg(long, conflicts_with_all = ["diff", "fields", "limit"])]
    pub summary: bool,
    /// A backup in place of the cluster.
    #[command(flatten)]
    pub offline: OfflineArgs,
}

/// Arguments of `aspen watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// The key, or the prefix [default: all keys]
    pub key: Option<OsString>,
    /// Watch all keys with the prefix KEY
    #[arg(long, requires = "key")]
    pub prefix: bool,
    /// Start at this revision (inclusive)
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub from: Option<u64>,
    /// Keep something up to date: run the command at the start, once after each burst of changes, and after a
    /// restore
    #[arg(long, requires = "command", conflicts_with = "from")]
    pub sync: bool,
    /// Also run the command at the start, with ASPEN_EVENT=start and, for one key that exists, its value
    #[arg(long, requires = "command", conflicts_with = "from")]
    pub initial: bool,
    /// Run the command once for all changes of a transaction, with the variables of the last one
    #[arg(long, requires = "command")]
    pub per_revision: bool,
    /// Stop when the command fails, with its exit code
    #[arg(long, requires = "command")]
    pub exit_on_failure: bool,
    /// Command to run for each change
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// A command about leases. Their ids are hexadecimal, as `etcdctl` has them.
#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Create a lease, and print its ID
    Grant {
        /// Time to live, such as 60, 30m or 1h
        #[arg(value_name = "TIME", value_parser = lease_ttl_s)]
        ttl: u64,
    },
    /// Renew a lease until interrupted
    KeepAlive {
        /// The lease ID, in hexadecimal
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
    /// Show a lease's remaining time to live and its keys
    #[command(alias = "get")]
    Show {
        /// The lease ID, in hexadecimal
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
    /// List all leases; on a terminal, with their times and keys
    List,
    /// Revoke a lease, and delete its keys
    #[command(aliases = ["delete", "remove", "del"])]
    Revoke {
        /// The lease ID, in hexadecimal
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
}

fn hexadecimal(id: &str) -> Result<u64, String> {
    u64::from_str_radix(id, 16).map_err(|_| match id.parse::<u64>() {
        Ok(decimal) => {
            format!("expected a hexadecimal lease ID; if this is the decimal one of --json, pass {decimal:x}")
        }
        Err(_) => "expected a hexadecimal lease ID, as shown by `aspen lease list`".to_owned(),
    })
}

/// Arguments of `aspen txn`.
#[derive(Debug, Args)]
pub struct TxnArgs {
    /// File with the transaction as JSON, or - for standard input
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// Decode the transaction's keys and values from base64
    #[arg(long)]
    pub base64: bool,
}
