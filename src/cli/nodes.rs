//! `aspen node`, and the table of nodes in `aspen status`.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_client::KvClient;
use aspen_client::printable;
use aspen_model::duration::{human, human_ms};
use aspen_model::status::{MemberReport, MemberView, Overview};
use aspen_model::{
    BackupStatus, ClusterStatus, DiskState, DiskStatus, Election, Member, NodeId, NodeState, PathType,
    PeerPath, Role, Severity,
};
use bytesize::ByteSize;
use indicatif::HumanDuration;

use super::args::NodeCommand;
use super::colour;
use super::error::{CliError, Exit};
use super::names;
use super::output::{Terminal, time_of};

pub(super) const NONE: &str = "-";

/// Prints a table with one row per member, followed by the warnings that the members report. A row shows the
/// status that the member reports about itself. For an unreachable member, it shows when the member became
/// unreachable.
pub(super) fn print_table(terminal: &mut Terminal<'_>, overview: &Overview) -> Result<(), CliError> {
    let own = overview.nodes.iter().find(|view| view.node_id == overview.status.node_id);
    let paths = own.and_then(|own| own.report.as_ref()).map(|report| report.peers.as_slice());
    let paths = paths.unwrap_or_default();
    let header = ["ID", "ROLE", "STATE", "TERM", "APPLIED", "LAG", "DISK", "VERSION", "PATH", "NAME"];
    let rows = overview.nodes.iter().map(|view| {
        // Show no network path for an unreachable member. A connection to a dead member may still be listed,
        // because it stays open until it times out.
        let path = paths.iter().find(|path| path.node_id == view.node_id && view.reachable);
        let path = path.map_or(NONE.to_owned(), path_cell);
        let member = overview.status.members.iter().find(|member| member.node_id == view.node_id);
        let role = member.map_or(NONE.to_owned(), |member| shown_role(&overview.status, member).to_string());
        let mut row = match &view.report {
            Some(report) => reachable_row(&overview.status, view.node_id, report, path),
            None => unreachable_row(view, role, path),
        };
        row.push(member.and_then(|member| member.name.as_deref()).unwrap_or(NONE).to_owned());
        row
    });
    terminal.table(&header, rows)?;
    for view in &overview.nodes {
        // Print why a member has sent no report, unless the first line of the status already gives that
        // reason.
        if let (None, Some(reason)) = (&view.report, &view.reason)
            && !overview.status.detail.contains(reason)
        {
            terminal.line(&format!("node {}: {reason}", view.node_id))?;
        }
    }
    let reports = overview.nodes.iter().filter_map(|view| view.report.as_ref());
    let warnings: BTreeSet<_> = reports
        .flat_map(|report| &report.vitals.findings)
        .filter(|finding| {
            finding.severity != Severity::Note && !overview.status.detail.contains(&finding.message)
        })
        .map(|finding| (finding.severity, &finding.message, &finding.action))
        .collect();
    for (_, message, action) in warnings {
        terminal.line(&format!("warning: {message}; {action}"))?;
    }
    Ok(())
}

fn reachable_row(
    status: &ClusterStatus,
    node_id: NodeId,
    report: &MemberReport,
    path: String,
) -> Vec<String> {
    // For the queried node, take the state from `status` instead of `report`. `status` is newer, because the
    // node made its own report first and then waited for the other members' reports.
    let state = if node_id == status.node_id { status.state } else { report.state };
    vec![
        node_id.to_string(),
        role_in(state, report.role).to_string(),
        state.as_str().to_owned(),
        report.term.to_string(),
        report.applied_index.map_or(NONE.to_owned(), |index| index.to_string()),
        report.lag_entries.to_string(),
        report.disk.map_or(NONE.to_owned(), |disk| disk_state(disk.state).to_owned()),
        report.version.clone(),
        path,
    ]
}

fn unreachable_row(view: &MemberView, role: String, path: String) -> Vec<String> {
    let state = match view.unreachable_since_ms {
        Some(since_ms) => format!("unreachable since {}", time_of(since_ms)),
        None => "unresponsive".to_owned(),
    };
    let unknown = || NONE.to_owned();
    vec![view.node_id.to_string(), role, state, unknown(), unknown(), unknown(), unknown(), unknown(), path]
}

/// Formats the network path from the queried node to a peer as a table cell: "direct" or "relay", and the
/// round-trip time.
pub(super) fn path_cell(path: &PeerPath) -> String {
    let Some(kind) = path.path_type.map(PathType::as_str) else { return NONE.to_owned() };
    match path.rtt_us {
        Some(us) => format!("{kind}, {}.{} ms", us / 1_000, us % 1_000 / 100),
        None => kind.to_owned(),
    }
}

pub(super) async fn node(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    command: NodeCommand,
) -> Result<Exit, CliError> {
    match command {
        NodeCommand::Show { id } => {
            let id = names::id(client, id).await?;
            let report = client.admin().inspect_node(id).await?;
            if terminal.is_json() {
                terminal.json(&report)?;
            } else {
                print_report(terminal, id, &report)?;
            }
        }
        NodeCommand::Snapshot { id } => {
            let id = names::id(client, id).await?;
            let made = client.admin().snapshot_node(id).await?;
            let message = match made.snapshot_index {
                Some(index) => format!("node {id} has a snapshot up to entry {index}"),
                None => format!("node {id} has no snapshot yet"),
            };
            terminal.result(&made, &message)?;
        }
        NodeCommand::CompactFiles { id } => {
            let id = names::id(client, id).await?;
            let done = client.admin().compact_files_of(id).await?;
            let (before, after) = (ByteSize(done.before_bytes), ByteSize(done.after_bytes));
            let message = format!("defragmented the state of node {id} from {before} to {after}");
            terminal.result(&done, &message)?;
        }
        NodeCommand::Elect { id } => {
            let id = names::id(client, id).await?;
            let election = client.admin().elect_node(id).await?;
            terminal.result(&election, &elected(&election))?;
        }
        NodeCommand::LogFilter { id, filter } => {
            let id = names::id(client, id).await?;
            let set = client.admin().set_log_filter_of(id, filter).await?;
            let message = format!("the log filter of node {id} is now {} (was {})", set.filter, set.before);
            terminal.result(&set, &message)?;
        }
        NodeCommand::SupportBundle { id } => {
            let id = names::id(client, id).await?;
            let bundle = client.admin().support_bundle_of(id).await?;
            terminal.line(&serde_json::to_string_pretty(&bundle).expect("what was JSON is JSON"))?;
        }
    }
    Ok(Exit::Done)
}

fn elected(election: &Election) -> String {
    let Election { node_id, leader, term, .. } = election;
    match leader {
        Some(leader) if leader == node_id => format!("node {node_id} is the leader in term {term}"),
        Some(leader) => {
            format!("node {leader} remains the leader in term {term}, because it still has a quorum")
        }
        None => {
            format!("there is no leader in term {term}: node {node_id} did not get a majority of the votes")
        }
    }
}

fn print_report(terminal: &mut Terminal<'_>, id: NodeId, report: &MemberReport) -> Result<(), CliError> {
    let MemberReport { version, uptime_s, role, term, lag_entries, log_filter, .. } = report;
    let role = role_in(report.state, *role);
    let uptime = human(Duration::from_secs(*uptime_s));
    let number = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
    let state = colour::state(report.state.as_str());
    terminal.highlighted(&format!("node {id}: "), state, &format!(" ({})", report.detail))?;
    terminal.line(&format!("{role} in term {term}, version {version}, up for {uptime}"))?;
    terminal.line(&format!(
        "last log index {}, committed {}, applied {} ({lag_entries} behind), snapshot {}",
        number(report.last_log_index),
        number(report.committed_index),
        number(report.applied_index),
        number(report.snapshot_index)
    ))?;
    if let Some(disk) = &report.disk {
        terminal.line(&disk_line(disk))?;
    }
    if let Some(bytes) = report.state_bytes {
        terminal.line(&format!("state size {}", ByteSize(bytes)))?;
    }
    terminal.line(&format!("log filter {log_filter}"))?;
    if let Some(declaration) = &report.vitals.declaration {
        terminal.line(&format!("name {}", declaration.name))?;
    }
    for path in &report.peers {
        let error = path
            .last_error
            .as_ref()
            .map_or(String::new(), |error| format!(" ({})", printable::message(error)));
        terminal.line(&format!("to node {}: {}{error}", path.node_id, path_cell(path)))?;
    }
    Ok(())
}

fn disk_state(state: DiskState) -> &'static str {
    if state == DiskState::Well { "healthy" } else { state.as_str() }
}

/// Formats one line about a node's disk: its health, its free and reserved space, and any fsync in progress.
/// The line says "storage", because an in-memory node reports its memory as its disk.
pub(super) fn disk_line(disk: &DiskStatus) -> String {
    let mut line = format!("storage {}", disk_state(disk.state));
    if let (Some(free), Some(reserve)) = (disk.free_bytes, disk.reserve_bytes) {
        line.push_str(&format!(", {} free, {} reserved", ByteSize(free), ByteSize(reserve)));
    }
    if disk.sync_ms > 0 {
        line.push_str(&format!(", fsync in progress for {}", human_ms(disk.sync_ms)));
    }
    line
}

/// Returns the role that a table shows for `member`. A candidate is shown as a follower. If the queried node
/// has lost its leader, the member that it lists as leader is also shown as a follower. A node keeps listing
/// its former leader until another one is elected.
pub(super) fn shown_role(status: &ClusterStatus, member: &Member) -> Role {
    listed_role(role_in(status.state, member.role))
}

/// Returns the role to show for a node in `state`. A leader in the state `no_leader` has lost its quorum, and
/// is shown as a follower, although Raft still calls it the leader.
fn role_in(state: NodeState, role: Role) -> Role {
    if role == Role::Leader && state == NodeState::NoLeader { Role::Follower } else { role }
}

/// Shows a candidate as a follower, so that scripts see only three roles: leader, follower and learner.
pub(super) fn listed_role(role: Role) -> Role {
    match role {
        Role::Candidate => Role::Follower,
        role => role,
    }
}

/// Prints one line about backups, if the node reports any backup status. It gives the time of the last backup
/// and the time up to which the backup chain can be restored, each with its age.
pub(super) fn print_backups(
    terminal: &mut Terminal<'_>,
    backups: Option<BackupStatus>,
) -> Result<(), CliError> {
    let Some(backups) = backups else { return Ok(()) };
    let with_age = |time_ms: u64| {
        let age = HumanDuration(Duration::from_millis(backups.now_ms.saturating_sub(time_ms)));
        format!("{} ({age} ago)", time_of(time_ms))
    };
    let backup = match backups.last_backup_ms {
        None => "last backup not known yet".to_owned(),
        Some(0) => "no backup recorded".to_owned(),
        Some(time_ms) => format!("last backup {}", with_age(time_ms)),
    };
    terminal.line(&match backups.chain_restorable_ms {
        None => format!("{backup}, no chain reported"),
        Some(0) => format!("{backup}, the chain cannot be restored"),
        Some(time_ms) => format!("{backup}, chain restorable up to {}", with_age(time_ms)),
    })
}
