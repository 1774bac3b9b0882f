//! `aspen status`.

mod lost_members;

use std::collections::BTreeSet;

use aspen_backup::moment::time_of;
use aspen_model::status::{MemberReport, MemberView, Overview};
use aspen_model::{ClusterStatus, NodeId, NodeState, Severity};

use self::lost_members::LostMembers;
use super::stale_context;
use crate::commands::overview::{
    disk_state, exit_for_state, path_cell, print_backups, print_members_below, print_summary, role_in,
    shown_role,
};
use crate::commands::prelude::*;
use crate::terminal::NONE;

/// Show the status of the cluster and its nodes; exits with 3 if the queried node is not serving
#[derive(Debug, Args)]
pub(crate) struct StatusArgs;

impl Run for StatusArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsInIfAble, Effect::Administers, Output::Report, Writing::Once)
            .suggested(Suggested::AsView)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, reach, .. } = session;
        let overview = &client.admin().inspect_cluster().await?;
        let status = &overview.status;
        if terminal.is_json() {
            terminal.json(overview)?;
        } else {
            let lost = LostMembers::of(overview);
            // If there is no leader and some members are unreachable, the warning about those members already
            // explains why there is no leader. In that case, print only the summary of the node's state at
            // the top, and move the rest below the table.
            let is_explained = lost.is_some() && status.state == NodeState::NoLeader;
            let mut explanation = status.explanation.clone();
            let remarks = if is_explained { std::mem::take(&mut explanation.remarks) } else { Vec::new() };
            let detail = reach.complete_report(&explanation.to_string());
            terminal.node_state(status.node_id, status.state, &detail)?;
            if let Some(lost) = lost {
                lost.print(terminal, reach)?;
            }
            print_summary(terminal, status)?;
            print_backups(terminal, overview.backups)?;
            if overview.nodes.is_empty() {
                // The backend `hiqlite` has no reports of the members, so print its plain member list.
                print_members_below(terminal, status)?;
            } else {
                terminal.line("")?;
                print_table(terminal, overview)?;
            }
            if !remarks.is_empty() {
                let remarks = reach.complete_report(&remarks.join("; "));
                terminal.line(&format!("node {}: {remarks}", status.node_id))?;
            }
        }
        // A node in a separate cluster is in the state `serving`, but is not healthy.
        let exit =
            if status.explanation.kept_out_by.is_some() { Exit::Unavailable } else { exit_for_state(status) };
        if exit != Exit::Unavailable {
            Box::pin(stale_context::warn(session, terminal)).await;
        }
        Ok(exit)
    }
}

/// Prints a table with one row per member, followed by the warnings that the members report. A row shows the
/// status that the member reports about itself. For an unreachable member, it shows when the member became
/// unreachable.
fn print_table(terminal: &mut Terminal<'_>, overview: &Overview) -> Result<(), Failure> {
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
