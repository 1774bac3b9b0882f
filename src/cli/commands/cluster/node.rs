//! `aspen node`.

use std::time::Duration;

use aspen_client::printable;
use aspen_model::duration::human;
use aspen_model::status::MemberReport;
use aspen_model::{Election, NodeId};
use bytesize::ByteSize;
use clap::Subcommand;

use super::member_ref::{self, MemberRef};
use crate::commands::overview::{disk_line, path_cell, role_in};
use crate::commands::prelude::*;

/// Inspect and maintain a single node, through any member
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  aspen node show berlin\n  aspen node log-filter berlin debug")]
pub(crate) enum NodeCommand {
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

impl Run for NodeCommand {
    fn row(&self) -> Row {
        let (effect, writing) = match self {
            Self::Show { .. } => (Effect::Ordinary, Writing::Once),
            Self::SupportBundle { .. } => (Effect::Administers, Writing::Once),
            Self::Snapshot { .. }
            | Self::CompactFiles { .. }
            | Self::Elect { .. }
            | Self::LogFilter { .. } => (Effect::Administers, Writing::Uncounted),
        };
        Row::new(Contact::LogsIn, effect, Output::Report, writing)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        match self {
            Self::Show { id } => {
                let id = member_ref::id(client, id).await?;
                let report = client.admin().inspect_node(id).await?;
                terminal.json_or(&report, |terminal| print_report(terminal, id, &report))?;
            }
            Self::Snapshot { id } => {
                let id = member_ref::id(client, id).await?;
                let made = client.admin().snapshot_node(id).await?;
                let message = match made.snapshot_index {
                    Some(index) => format!("node {id} has a snapshot up to entry {index}"),
                    None => format!("node {id} has no snapshot yet"),
                };
                terminal.result(&made, &message)?;
            }
            Self::CompactFiles { id } => {
                let id = member_ref::id(client, id).await?;
                let done = client.admin().compact_files_of(id).await?;
                let (before, after) = (ByteSize(done.before_bytes), ByteSize(done.after_bytes));
                let message = format!("defragmented the state of node {id} from {before} to {after}");
                terminal.result(&done, &message)?;
            }
            Self::Elect { id } => {
                let id = member_ref::id(client, id).await?;
                let election = client.admin().elect_node(id).await?;
                terminal.result(&election, &elected(&election))?;
            }
            Self::LogFilter { id, filter } => {
                let id = member_ref::id(client, id).await?;
                let set = client.admin().set_log_filter_of(id, filter).await?;
                let message =
                    format!("the log filter of node {id} is now {} (was {})", set.filter, set.before);
                terminal.result(&set, &message)?;
            }
            Self::SupportBundle { id } => {
                let id = member_ref::id(client, id).await?;
                let bundle = client.admin().support_bundle_of(id).await?;
                terminal.line(&serde_json::to_string_pretty(&bundle).expect("what was JSON is JSON"))?;
            }
        }
        Ok(Exit::Done)
    }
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

fn print_report(terminal: &mut Terminal<'_>, id: NodeId, report: &MemberReport) -> Result<(), Failure> {
    let MemberReport { version, uptime_s, role, term, lag_entries, log_filter, .. } = report;
    let role = role_in(report.state, *role);
    let uptime = human(Duration::from_secs(*uptime_s));
    let number = |index: Option<u64>| index.map_or("none".to_owned(), |index| index.to_string());
    terminal.node_state(id, report.state, &report.detail)?;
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
