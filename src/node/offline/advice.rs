//! The instructions that `repair` and `recover` print, for the steps that the operator must do by hand.

use std::path::Path;

use aspen_store::offline::recover::{Recovered, RecoveryPlan};
use aspen_store::offline::verify::Report;
use aspen_store::suggest::quoted;

use crate::Host;
use crate::startup::banner::reachable;

/// How a node with an empty data directory joins a cluster.
#[derive(Clone, Copy)]
pub(super) enum JoinsBy {
    /// The node joins by itself, because the setting `peers` or `initial_cluster` lists the members.
    List,
    Ticket,
}

impl Host {
    /// Returns the step that starts a node on the empty directory `dir` with a join ticket.
    fn join_step(self, dir: &str) -> String {
        match self {
            Self::AspenNode => format!("aspen-node --data-dir {dir} --join TICKET"),
            Self::Program => "# Put the ticket into the file of the setting join_ticket_file.".to_owned(),
        }
    }
}

/// Returns instructions for the operator on how to replace a node whose Raft log can no longer be trusted.
pub(super) fn replacement(dir: &Path, report: &Report, joins_by: JoinsBy, host: Host) -> String {
    let id = report.node_id.map_or("NAME".to_owned(), |id| id.to_string());
    // The suggested `mv` command needs a path that ends in the directory's own name, without a trailing
    // slash. If `dir` has no such name (like `.`) or is a symbolic link, use the working directory: this
    // process has already changed into the data directory.
    let named = dir.file_name().map(|name| dir.with_file_name(name)).filter(|named| !named.is_symlink());
    let dir = quoted(named.or_else(|| std::env::current_dir().ok()).unwrap_or_else(|| dir.to_owned()));
    let otherwise = match joins_by {
        JoinsBy::List => format!(
            "If it exits instead, make sure that `healing` is on, move the data directory away, and start it again:\n\
             \x20 mv {dir} {dir}.damaged"
        ),
        JoinsBy::Ticket => format!(
            "If it exits instead, or `healing` is off, replace it:\n\
             \x20 1. On another member, remove this node and create a join ticket:\n\
             \x20      aspen member remove {id}\n\
             \x20      aspen ticket new\n\
             \x20 2. On this machine, start the node on an empty data directory, with its usual settings but without node_id:\n\
             \x20      mv {dir} {dir}.damaged\n\
             \x20      {}",
            host.join_step(&dir)
        ),
    };
    format!(
        "The node must not vote again with this data. Start it with its usual settings: once the other members have a\n\
         quorum, it sets corrupt files aside and joins them under a new ID.\n\
         {otherwise}\n\
         If the others cannot form a quorum, recover one of them. If this is the only node, restore a backup."
    )
}

/// Returns the instructions that the operator follows after `recover` has made this node the only member of a
/// new cluster.
pub(super) fn new_cluster(
    plan: &RecoveryPlan,
    recovered: &Recovered,
    joins_by: JoinsBy,
    host: Host,
) -> String {
    let Recovered { cluster_id, log_id } = recovered;
    let id = plan.node_id;
    let own = plan.members.iter().find(|member| member.node_id == id);
    let addr = own.and_then(|member| member.info.http_addr).map(reachable);
    // Without a scheme, a credential beyond loopback would need TLS. `aspen` knows if the local node has TLS.
    let addr =
        addr.map(|addr| if addr.ip().is_loopback() { addr.to_string() } else { format!("http://{addr}") });
    let addr = addr.map_or_else(String::new, |addr| format!(" --addr {}", quoted(addr)));
    let (aspen, as_whom) = match host {
        Host::AspenNode => (
            format!("aspen{addr} --cluster-id {cluster_id}"),
            "as root on this machine. `aspen` takes the token and the certificate from the settings in\n\
             \x20    ASPEN_CONFIG or /etc/aspen/aspen.toml. If the node has users and no token, add --user root.",
        ),
        Host::Program => ("aspen".to_owned(), "as the program's user or as root on this machine."),
    };
    let (settings, join) = match joins_by {
        JoinsBy::List => ("", "with its usual settings. It joins by itself.".to_owned()),
        JoinsBy::Ticket => (
            ", but without a join ticket",
            format!(
                "with a new ticket and without node_id:\n\
                 \x20      {aspen} ticket new\n\
                 \x20      {}",
                host.join_step("DIR")
            ),
        ),
    };
    format!(
        "node {id} is the only member of the new cluster {cluster_id}, as of log entry {log_id}. Next:\n\
         \x20 1. Start the node with its usual settings{settings}.\n\
         \x20    If this directory is only a copy to read, start it with free ports and no other settings, and skip step 3.\n\
         \x20 2. Check its data, {as_whom}\n\
         \x20      {aspen} status\n\
         \x20      {aspen} range --limit 10\n\
         \x20 3. Start each other node on an empty data directory, {join}\n\
         Lost members that return with their data stop serving once they meet this node."
    )
}
