//! Arguments of the commands about keys, and about what holds on to keys: leases, locks and elections.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Arguments of `aspen get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// The key
    pub key: OsString,
    /// Read as of this revision
    #[arg(long, value_name = "REVISION")]
    pub rev: Option<u64>,
    /// Take what the asked node has, without waiting for a quorum: it may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `aspen put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// The key
    pub key: OsString,
    /// The value, or - to read it from the standard input
    #[arg(allow_hyphen_values = true)]
    pub value: OsString,
    /// The lease with which the key ends
    #[arg(long, value_name = "ID", value_parser = hexadecimal)]
    pub lease: Option<u64>,
}

/// Arguments of `aspen del`.
#[derive(Debug, Args)]
pub struct DelArgs {
    /// The key, or the prefix
    #[arg(required_unless_present = "all")]
    pub key: Option<OsString>,
    /// Delete all keys that start so
    #[arg(long)]
    pub prefix: bool,
    /// Delete every key
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    pub all: bool,
}

/// Arguments of `aspen range`.
#[derive(Debug, Args)]
pub struct RangeArgs {
    /// Only keys that start so
    #[arg(long, value_name = "PREFIX", conflicts_with = "to")]
    pub prefix: Option<OsString>,
    /// From this key on
    #[arg(long, value_name = "KEY")]
    pub from: Option<OsString>,
    /// Up to this key, which is left out
    #[arg(long, value_name = "KEY")]
    pub to: Option<OsString>,
    /// At most so many keys
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Leave the values out
    #[arg(long)]
    pub keys_only: bool,
    /// Read as of this revision
    #[arg(long, value_name = "REVISION")]
    pub rev: Option<u64>,
    /// Take what the asked node has, without waiting for a quorum: it may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `aspen watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// The key, or the prefix; every key if absent
    pub key: Option<OsString>,
    /// Watch all keys that start so
    #[arg(long, requires = "key")]
    pub prefix: bool,
    /// Begin with the changes of this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub from: Option<u64>,
    /// Runs for each change
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Arguments of `aspen lock`.
#[derive(Debug, Args)]
pub struct LockArgs {
    /// The name of the lock
    pub name: OsString,
    /// Seconds after which others get the lock if this machine is gone
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(2..))]
    pub ttl: u64,
    /// Runs while the lock is held
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Arguments of `aspen elect`.
#[derive(Debug, Args)]
pub struct ElectArgs {
    /// The name of the election
    pub name: OsString,
    /// The value that others read of the leader, such as its address
    pub value: OsString,
    /// Seconds after which another one is elected if this machine is gone
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(2..))]
    pub ttl: u64,
}

/// A command about leases. Their ids are hexadecimal, as `etcdctl` has them.
#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Make a lease, and print its id: keys that are put with it end when it does
    Grant {
        /// Time to live
        #[arg(value_name = "SECONDS")]
        ttl: u64,
    },
    /// Renew a lease until interrupted
    KeepAlive {
        /// Its id
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
    /// Show what is left of a lease, and its keys
    Show {
        /// Its id
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
    /// List all leases
    List,
    /// End a lease now, and delete its keys
    Revoke {
        /// Its id
        #[arg(value_parser = hexadecimal)]
        id: u64,
    },
}

fn hexadecimal(id: &str) -> Result<u64, String> {
    u64::from_str_radix(id, 16)
        .map_err(|_| "it is no id of a lease: `aspen lease list` shows them".to_owned())
}

/// Arguments of `aspen txn`.
#[derive(Debug, Args)]
pub struct TxnArgs {
    /// File that holds it as JSON, or - for the standard input
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// Its keys and values are base64
    #[arg(long)]
    pub base64: bool,
}
