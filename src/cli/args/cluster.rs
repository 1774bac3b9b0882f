//! Arguments of the commands about a cluster as a whole, its nodes, and who may join.

use std::path::PathBuf;

use aspen_client::Address;
use aspen_model::{NodeId, TicketId, limits};
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Subcommand};

/// Arguments of `aspen ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Only print the address, as --json does too
    #[arg(long)]
    pub no_open: bool,
}

/// Arguments of `aspen backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The file
    #[arg(value_parser = backup_file())]
    pub file: PathBuf,
    /// Replace the file if it is there
    #[arg(long, conflicts_with = "check")]
    pub force: bool,
    /// Read the file and say whether it is whole; no node is asked
    #[arg(long)]
    pub check: bool,
}

/// Arguments of `aspen restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup
    #[arg(required_unless_present = "abort", value_parser = backup_file())]
    pub file: Option<PathBuf>,
    /// Replace the keys that the cluster holds; without it only an empty cluster is restored to
    #[arg(long)]
    pub replace: bool,
    /// Throw away what a restore that was cut short has sent to the cluster
    #[arg(long, conflicts_with_all = ["file", "replace"])]
    pub abort: bool,
}

/// Arguments of `aspen import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Where the etcd listens for clients; https:// uses --ca-cert, --cert and --cert-key
    #[arg(value_name = "http://HOST:PORT")]
    pub old: Address,
    /// End when all keys are copied, and do not follow: leases end unless programs renew them from then on
    #[arg(long)]
    pub once: bool,
}

/// A command about tickets.
#[derive(Debug, Subcommand)]
pub enum TicketCommand {
    /// Make a ticket with which a new node joins: `aspen-node --join TICKET`. It is a secret
    New {
        /// How long it can be used
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = ttl_s)]
        ttl: u64,
        /// How many nodes may join with it
        #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::JOIN_TICKET_USES_MAX_COUNT)))]
        uses: u32,
    },
    /// List the tickets that nodes can still join with, without their secrets
    List,
    /// Have a ticket taken no more; who has joined with it stays
    Revoke {
        /// Its id, as listed
        #[arg(value_name = "ID")]
        id: TicketId,
    },
}

/// A command about members.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members with their roles and addresses
    List,
    /// Add a node without a vote, and wait until it has caught up
    AddLearner {
        /// The new node's ticket: `aspen ticket` there, or the file 'endpoint' in its data directory
        ticket: String,
    },
    /// Give learners a vote
    Promote {
        /// Their ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
    },
    /// Remove members from the cluster for good; a leader hands over first
    Remove {
        /// Their ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<NodeId>,
        /// Do it although too few of the voters that are left would answer; says what is at stake
        #[arg(long)]
        force: bool,
    },
    /// Put a new node in a member's place: add it, wait until it has caught up, give it the vote, remove
    /// the other
    Replace {
        /// The member that goes
        #[arg(value_name = "OLD")]
        old: NodeId,
        /// The new node's ticket: `aspen ticket` there, or the file 'endpoint' in its data directory
        #[arg(long = "with", value_name = "TICKET")]
        ticket: String,
    },
    /// Hand the leadership over to a voter, or to the one whose log is longest
    TransferLeader {
        /// The voter that shall lead
        #[arg(value_name = "ID")]
        id: Option<NodeId>,
    },
}

/// A command about one node.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Show how a node is
    Show {
        /// Its id
        #[arg(value_name = "ID")]
        id: NodeId,
    },
    /// Make a snapshot of a node's state, which lets it shorten its log
    Snapshot {
        /// Its id
        #[arg(value_name = "ID")]
        id: NodeId,
    },
    /// Copy a node's state into a file without free pages
    CompactFiles {
        /// Its id
        #[arg(value_name = "ID")]
        id: NodeId,
    },
    /// Have a node stand for election; a leader that a majority hears stays
    Elect {
        /// Its id
        #[arg(value_name = "ID")]
        id: NodeId,
    },
    /// Have a node log by another filter until it is started again
    LogFilter {
        /// Its id
        #[arg(value_name = "ID")]
        id: NodeId,
        /// The filter, such as info,aspen_node::transport=debug [default: what it was started with]
        #[arg(value_name = "FILTER")]
        filter: Option<String>,
    },
    /// Print all that is needed to find out what is wrong with a node, as JSON and without secrets
    SupportBundle {
        /// Its id
        #[arg(value_name = "ID")]
        id: NodeId,
    },
}

/// A file by its name. A backup is renamed once it is whole, and read twice for a restore: no pipe can be either.
fn backup_file() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        if path.as_os_str() == "-" { Err("it must be a file: a backup is in no pipe") } else { Ok(path) }
    })
}

pub(super) fn ttl_s(text: &str) -> Result<u64, String> {
    let max = limits::JOIN_TICKET_TTL_MAX_S;
    let (number, unit_s) = match text.split_at_checked(text.len().saturating_sub(1)) {
        Some((number, "s")) => (number, 1),
        Some((number, "m")) => (number, 60),
        Some((number, "h")) => (number, 60 * 60),
        Some((number, "d")) => (number, 24 * 60 * 60),
        _ => (text, 1),
    };
    let ttl_s = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_s));
    let ttl_s = ttl_s.filter(|ttl_s| (1..=max).contains(ttl_s));
    ttl_s.ok_or_else(|| {
        format!("it must be a time such as 90s, 30m, 1h or 7d, of at most {} days", max / 86_400)
    })
}
