//! Arguments of the commands that manage the cluster, its nodes and its join tickets.

use aspen_model::{NodeId, TicketId, limits};
use clap::{Args, Subcommand};

use super::duration::ticket_ttl_s;
use super::member_ref::MemberRef;

/// Arguments of `aspen ui`.
#[derive(Debug, Args)]
pub struct UiArgs {
    /// Print the URL without opening a browser; implied by --json
    #[arg(long)]
    pub no_open: bool,
    /// Serve the console on this computer until Ctrl-C, with the CA and the login of this command
    #[arg(long)]
    pub serve: bool,
}

/// The commands of `aspen upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// End the downgrade window and raise the cluster version now; the previous release cannot be reinstalled
    /// afterwards
    Finalize,
}

/// A command about tickets.
#[derive(Debug, Subcommand)]
pub enum TicketCommand {
    /// Create a secret join ticket; a new node joins with `aspen-node --join TICKET`
    New {
        /// How long the ticket is valid, such as 30m or 7d
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = ticket_ttl_s)]
        ttl: u64,
        /// How many nodes may join with it
        #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::JOIN_TICKET_USES_MAX_COUNT)))]
        uses: u32,
    },
    /// List the join tickets that are still valid, without their secrets
    List,
    /// Revoke a join ticket; nodes that have already joined with it remain members
    #[command(aliases = ["delete", "remove", "del"])]
    Revoke {
        /// The ticket ID, as shown by `aspen ticket list`
        #[arg(value_name = "ID")]
        id: TicketId,
    },
}

/// A command about members.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members with their roles, addresses and names
    List,
    /// Add a node as a learner (a non-voting member), and wait until it has caught up
    AddLearner {
        /// The new node's ticket: run `aspen ticket` on that node, or read the file 'endpoint' in its data
        /// directory
        ticket: String,
    },
    /// Promote learners to voters
    Promote {
        /// The node IDs or names
        #[arg(required = true, value_name = "MEMBER")]
        ids: Vec<MemberRef>,
    },
    /// Demote voters to learners; a leader transfers leadership first
    Demote {
        /// The node IDs or names
        #[arg(required = true, value_name = "MEMBER")]
        ids: Vec<MemberRef>,
        /// Demote them even if too few of the remaining voters are reachable to form a quorum
        #[arg(long)]
        force: bool,
    },
    /// Permanently remove members; a leader transfers leadership first
    #[command(aliases = ["delete", "del"])]
    Remove {
        /// The node IDs or names
        #[arg(required = true, value_name = "MEMBER")]
        ids: Vec<MemberRef>,
        /// Remove them even if too few of the remaining voters are reachable to form a quorum
        #[arg(long)]
        force: bool,
    },
    /// Replace a member: add the new node, wait until it has caught up, promote it, and remove the old one
    Replace {
        /// The node ID or name of the member to remove
        #[arg(value_name = "OLD")]
        old: MemberRef,
        /// The new node's ticket: run `aspen ticket` on that node, or read the file 'endpoint' in its data
        /// directory
        #[arg(long = "with", value_name = "TICKET")]
        ticket: String,
    },
    /// Transfer leadership to another voter; it moves on within seconds if a voter has a higher
    /// leader_priority
    TransferLeader {
        /// The node ID or name of the new leader [default: the voter with the longest log]
        #[arg(value_name = "MEMBER")]
        id: Option<MemberRef>,
    },
}

/// A command about one node.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Show a node's state, log position, storage and peer connections
    #[command(alias = "get")]
    Show {
        /// The node ID or name
        #[arg(value_name = "MEMBER")]
        id: MemberRef,
    },
    /// Take a Raft snapshot on a node, so that it can purge its log; use backup to save the keys to a file
    Snapshot {
        /// The node ID or name
        #[arg(value_name = "MEMBER")]
        id: MemberRef,
    },
    /// Defragment a node's state file to free disk space
    CompactFiles {
        /// The node ID or name
        #[arg(value_name = "MEMBER")]
        id: MemberRef,
    },
    /// Make a node start a Raft election; a leader that still has a quorum keeps leadership
    Elect {
        /// The node ID or name
        #[arg(value_name = "MEMBER")]
        id: MemberRef,
    },
    /// Change a node's log filter until its next restart
    LogFilter {
        /// The node ID or name
        #[arg(value_name = "MEMBER")]
        id: MemberRef,
        /// The filter, such as info,aspen_transport=debug [default: the node's configured filter]
        #[arg(value_name = "FILTER")]
        filter: Option<String>,
    },
    /// Print a node's diagnostic data as JSON, without secrets
    SupportBundle {
        /// The node ID or name
        #[arg(value_name = "MEMBER")]
        id: MemberRef,
    },
}

/// A command about the peers of one node.
#[derive(Debug, Subcommand)]
pub enum PeerCommand {
    /// List the known nodes with their addresses and connections
    List,
    /// Admit nodes as peers, or update their addresses; this does not make them members
    Add {
        /// The nodes' tickets: run `aspen ticket` on each, or read the file 'endpoint' in its data directory
        #[arg(required = true, value_name = "TICKET")]
        tickets: Vec<String>,
    },
    /// Disconnect and forget a peer that is not a member; repeat it on each node that lists the peer
    #[command(aliases = ["delete", "del"])]
    Remove {
        /// The node ID, as shown by `aspen peer list`
        #[arg(value_name = "ID")]
        id: NodeId,
    },
}
