//! `aspen doctor`: asks a node to diagnose the cluster, and prints the result, such as whether the cluster
//! survives the loss of any one member.

use aspen_client::printable;
use aspen_model::Role;
use aspen_model::status::{Diagnosis, Finding, Loss, MemberCheck};

use super::stale_context;
use crate::commands::Reach;
use crate::commands::overview::{listed_role, path_cell, print_backups};
use crate::commands::prelude::*;
use crate::terminal::NONE;
use crate::terminal::colour::{BAD, GOOD};

const HELP: &str = "\
The queried node asks every member, and needs no leader. It also shows paths, round trips, clock offsets, fsync
times and versions.

Exit codes:
  0  the cluster survives the loss of any one member or relay
  1  it serves, but one such loss would stop it, or a finding is critical
  3  it is unreachable, has no quorum or no leader, or is not bootstrapped yet";

/// Check whether the cluster survives the loss of any one member or relay, and show what to change
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct DoctorArgs;

impl Run for DoctorArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsInIfAble, Effect::Administers, Output::Report, Writing::Once)
            .suggested(Suggested::AsView)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, reach, .. } = session;
        let diagnosis = client.doctor().await?;
        terminal.json_or(&diagnosis, |terminal| print(terminal, &diagnosis, reach))?;
        let exit = match diagnosis {
            Diagnosis { is_available: false, .. } => Exit::Unavailable,
            Diagnosis { is_fault_tolerant: false, .. } => Exit::NotFound,
            _ => Exit::Done,
        };
        if exit != Exit::Unavailable {
            Box::pin(stale_context::warn(session, terminal)).await;
        }
        Ok(exit)
    }
}

fn print(terminal: &mut Terminal<'_>, diagnosis: &Diagnosis, reach: &Reach) -> Result<(), Failure> {
    let Diagnosis { summary, findings, losses, members, .. } = diagnosis;
    let style = if diagnosis.is_fault_tolerant { GOOD } else { BAD };
    terminal.highlighted("", (style, &printable::message(summary)), "")?;
    print_backups(terminal, diagnosis.backups)?;
    for Finding { severity, message, action, .. } in findings {
        let severity = severity.as_str();
        terminal.line("")?;
        terminal.line(&printable::message(&format!("{severity}: {message}")))?;
        terminal.line(&printable::message(&format!("  {}", reach.complete_report(action))))?;
    }
    let mut table = |header: &[&str], rows: Vec<Vec<String>>| {
        if rows.is_empty() {
            return Ok(());
        }
        terminal.line("")?;
        terminal
            .table(header, rows.iter().map(|row| row.iter().map(|cell| printable::message(cell)).collect()))
    };
    table(&["LOSS OF", "SURVIVED"], losses.iter().map(loss_row).collect())?;
    let header = ["ID", "ROLE", "HEALTHY", "PRIORITY", "CLOCK", "FSYNC", "VERSION", "SERVES RELAY", "NAME"];
    table(&header, members.iter().map(|member| member_row(diagnosis, member)).collect())?;
    table(&["FROM", "TO", "PATH", "VIA"], members.iter().flat_map(path_rows).collect())
}

fn loss_row(loss: &Loss) -> Vec<String> {
    let name = match loss.node_id {
        Some(node_id) => format!("node {node_id}"),
        None => format!("relay {}", cell(loss.relay.as_ref())),
    };
    vec![name, yes_or_no(loss.is_survived)]
}

fn member_row(diagnosis: &Diagnosis, member: &MemberCheck) -> Vec<String> {
    // While the cluster is unavailable, show the reported leader as a follower. The report may be outdated,
    // because a node keeps naming its previous leader until a new one is elected.
    let role = match member.role {
        Role::Leader if !diagnosis.is_available => Role::Follower,
        role => listed_role(role),
    };
    vec![
        member.node_id.to_string(),
        role.to_string(),
        yes_or_no(member.is_healthy),
        cell(member.leader_priority),
        cell(member.clock_offset_ms.map(|ms| format!("{ms:+} ms"))),
        cell(member.fsync_us.map(|us| format!("{}.{} ms", us / 1_000, us % 1_000 / 100))),
        cell(member.version.as_ref()),
        cell(member.serve_relay.as_ref()),
        cell(member.name.as_ref()),
    ]
}

fn path_rows(member: &MemberCheck) -> impl Iterator<Item = Vec<String>> {
    member.paths.iter().map(|path| {
        vec![member.node_id.to_string(), path.node_id.to_string(), path_cell(path), cell(path.path.as_ref())]
    })
}

fn cell(value: Option<impl ToString>) -> String {
    value.map_or(NONE.to_owned(), |value| value.to_string())
}

fn yes_or_no(is: bool) -> String {
    if is { "yes" } else { "no" }.to_owned()
}
