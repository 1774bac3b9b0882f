//! Arguments of `aspen restore`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum, value_parser};

use super::backup::SourceArgs;
use super::moment::Moment;

/// Arguments of `aspen restore`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("origin").args(["file", "at", "rev"]).multiple(true))]
pub struct RestoreArgs {
    /// The backup or etcd snapshot (a file, s3://BUCKET/KEY, or - for standard input), or the directory of a backup chain
    #[arg(required_unless_present_any = ["abort", "prefix"])]
    pub file: Option<PathBuf>,
    /// Restore only the keys with this prefix; without FILE, they come from the cluster's history
    #[arg(long, value_name = "PREFIX", requires = "origin", conflicts_with_all = ["users", "bump_revision"])]
    pub prefix: Option<OsString>,
    /// Restore the state of the history or the chain at this time, such as 2026-03-01T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", conflicts_with = "rev")]
    pub at: Option<Moment>,
    /// Restore the state of the history or the chain at this revision
    #[arg(long, value_name = "REVISION", value_parser = value_parser!(u64).range(1..))]
    pub rev: Option<u64>,
    /// Overwrite and delete existing keys; without this flag, the cluster must be empty, or --prefix only adds missing keys
    #[arg(long)]
    pub replace: bool,
    /// List the keys of --prefix that differ, without changing them
    // clap waives `requires` if the required flag conflicts with a given one, and a full restore would then run.
    #[arg(long, requires = "prefix", conflicts_with_all = ["users", "bump_revision"])]
    pub dry_run: bool,
    /// What to do with the backup's users, roles and clients [default: skip for a backup of this cluster, otherwise add]
    #[arg(long, value_name = "ACTION")]
    pub users: Option<RestoreUsers>,
    /// Jump past the revision of an etcd snapshot instead of continuing it; needed if etcd took writes after the snapshot
    #[arg(long)]
    pub bump_revision: bool,
    /// Discard the data that an interrupted restore has uploaded
    #[arg(long, conflicts_with_all = ["file", "prefix", "at", "rev", "replace", "dry_run", "users", "bump_revision"])]
    pub abort: bool,
    /// How to read the backup.
    #[command(flatten)]
    pub source: SourceArgs,
}

/// What a restore does with the users, roles and clients of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RestoreUsers {
    /// Add those whose names are free, and enable authentication if the backup has it enabled
    Add,
    /// Restore only keys and leases
    Skip,
}
