//! Arguments of the commands that hold a lock, a leadership or a registration while they run.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args};

use super::duration::{lock_ttl_s, period, wait, wait_or_zero};

/// Arguments of `aspen lock`.
#[derive(Debug, Args)]
pub struct LockArgs {
    /// The name of the lock
    pub name: OsString,
    /// TTL of the lock's lease: the lock expires after this time if this machine fails
    #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = lock_ttl_s)]
    pub ttl: u64,
    /// Skip the command if it has started within this time, on any machine that passes this flag
    #[arg(long, value_name = "TIME", value_parser = period)]
    pub skip_within: Option<Duration>,
    /// The exit code if the command is skipped or the lock is held; with 0, only a terminal gets a message
    #[arg(long, value_name = "CODE", default_value_t = 1)]
    pub conflict_exit_code: u8,
    /// Give up and name the holder if the lock is not free within this time, which may be 0 [default: no
    /// limit]
    #[arg(long, value_name = "TIME", value_parser = wait_or_zero)]
    pub wait: Option<Duration>,
    /// The name under which others see this holder, such as the machine's
    #[arg(long, value_name = "TEXT")]
    pub holder: Option<OsString>,
    /// Command to run while the lock is held
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Arguments of `aspen elect`.
#[derive(Debug, Args)]
pub struct ElectArgs {
    /// The name of the election
    pub name: OsString,
    /// The value to publish as leader, such as this machine's address
    pub value: OsString,
    /// TTL of the campaign's lease: leadership expires after this time if this machine fails
    #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = lock_ttl_s)]
    pub ttl: u64,
}

/// Arguments of `aspen register`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("condition").args(["check", "command"]).multiple(true).required(true))]
pub struct RegisterArgs {
    /// The key; give each instance of a program its own
    pub key: OsString,
    /// The value, such as the program's address
    pub value: OsString,
    /// Keep the key only while this shell command exits with 0
    #[arg(long, value_name = "SCRIPT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub check: Option<String>,
    /// Time from the start of one check to the next; a check that takes longer is killed, and has failed
    #[arg(long, value_name = "TIME", default_value = "5s", requires = "check", value_parser = wait)]
    pub check_every: Duration,
    /// TTL of the key's lease: the key expires after this time if this machine fails
    #[arg(long, value_name = "TIME", default_value_t = 10, value_parser = lock_ttl_s)]
    pub ttl: u64,
    /// Run this command, and keep the key only while it runs
    #[arg(last = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

pub(super) const LOCK_HELP: &str = "\
The lock is released when the command exits, and expires after --ttl if this machine fails. It is the same lock
that etcd clients take under this name. If its lease cannot be renewed, the command and its descendants get
SIGTERM and then SIGKILL, both before the lease can expire. --timeout limits each request, and --wait the wait for
the lock. Once aspen has reached the cluster, it waits through an outage, and queues again if it has lost its place.
It exits with 3 if an address answers for a recovery of its cluster, and none for the cluster itself.

--skip-within counts from the last start, by the cluster's clock, whether or not that run has succeeded. For a job from
cron, pass about half of its period. The key NAME.last-start holds that time, and deleting it allows another run.

Processes that the command leaves in the background, such as a daemon, keep running after a normal exit. To hold the
lock for them, end the script with `wait`.

Signals such as SIGHUP, SIGINT and SIGTERM go to the command and its descendants, which are continued if they were
stopped. Those that outlive the command by 5 s get SIGTERM. The lock is held until all of them have ended, so a job
that ignores the signals keeps it. SIGUSR1 and SIGUSR2 go only to the command. After Ctrl-C, aspen dies by SIGINT.
Ctrl-Z suspends the job too. The job can outlast its lock if aspen gets SIGSTOP, or may not signal one of its processes.

If aspen itself is killed, the job gets SIGTERM, and SIGKILL before the lease can expire.

The command gets ASPEN_LOCK_KEY and ASPEN_LOCK_REVISION. The lock is held while that key has this create_revision,
which a transaction can compare. Each later holder has a higher revision, so it also serves as a fencing token.
An aspen in the job uses this command's context (ASPEN_PARENT_CONTEXT), and refuses another cluster. To choose one
there, pass --context or --addr.

Examples:
  aspen lock invoices --skip-within 12h --conflict-exit-code 0 -- send-invoices
  aspen lock worker --holder berlin -- /usr/local/bin/worker";

pub(super) const REGISTER_HELP: &str = "\
The command starts at once, and keeps running through an outage of the cluster. The key returns by itself after an
outage, and if another client deletes it. With both a command and --check, the key needs both.

A signal such as SIGTERM deletes the key, and then goes to the command and its descendants. SIGHUP, SIGUSR1 and SIGUSR2
only go to the command, which may reload its settings. aspen exits with the command's code. If the cluster refuses the
key, as after a revoked token, aspen stops the command and fails.

Examples:
  aspen register web/berlin 10.0.0.1:80 --check 'curl -fs http://localhost/'
  aspen register api/berlin 10.0.0.1:8080 -- /usr/local/bin/api";
