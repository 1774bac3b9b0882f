//! The lines and the tables about a cluster's members, which several commands print.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aspen_backup::moment::time_of;
use aspen_client::printable;
use aspen_model::duration::human_ms;
use aspen_model::{
    BackupStatus, ClusterStatus, DiskState, DiskStatus, Member, NodeState, PathType, PeerPath,
    PendingUpgrade, Role,
};
use bytesize::ByteSize;
use indicatif::HumanDuration;

use crate::failure::{Exit, Failure};
use crate::terminal::{NONE, Terminal};

pub(super) fn exit_for_state(status: &ClusterStatus) -> Exit {
    if status.state == NodeState::Serving { Exit::Done } else { Exit::Unavailable }
}

pub(super) fn print_members_below(
    terminal: &mut Terminal<'_>,
    status: &ClusterStatus,
) -> Result<(), Failure> {
    if status.members.is_empty() {
        return Ok(());
    }
    terminal.line("")?;
    print_members(terminal, status)
}

pub(super) fn print_summary(terminal: &mut Terminal<'_>, status: &ClusterStatus) -> Result<(), Failure> {
    let ClusterStatus { term, revision, compacted_revision, .. } = status;
    let cluster = status.cluster_id.map_or_else(|| "none".to_owned(), |id| id.to_string());
    // Show no leader in the state `NoLeader`. In that state, `status.leader` still names the previous leader,
    // until a new one is elected.
    let leader = status.leader.filter(|_| status.state != NodeState::NoLeader);
    let leader = leader.map_or_else(|| "none".to_owned(), |id| id.to_string());
    let version = status.cluster_version.map_or_else(String::new, |version| format!("version {version}, "));
    terminal.line(&format!("cluster {cluster}, {version}leader {leader}, term {term}"))?;
    for line in upgrade_lines(status) {
        terminal.line(&line)?;
    }
    terminal.line(&format!("revision {revision}, oldest readable revision {compacted_revision}"))?;
    if let Some(disk) = &status.disk {
        terminal.line(&disk_line(disk))?;
    }
    Ok(())
}

pub(super) fn print_members(terminal: &mut Terminal<'_>, status: &ClusterStatus) -> Result<(), Failure> {
    let text = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let row = |member: &Member| {
        let mut addresses: Vec<_> = member.addresses.iter().map(ToString::to_string).collect();
        addresses.extend(member.relay_url.as_deref().map(printable::address_without_password));
        vec![
            member.node_id.to_string(),
            shown_role(status, member).to_string(),
            addresses.join(", "),
            text(client_address(member)),
            text(member.matched_index.map(|index| index.to_string())),
            text(member.last_heard_ms.map(|ms| format!("{} ago", human_ms(ms)))),
            text(member.name.clone()),
        ]
    };
    let header = ["ID", "ROLE", "ADDRESSES", "HTTP", "LOG", "HEARD FROM", "NAME"];
    terminal.table(&header, status.members.iter().map(row))
}

/// Returns the address at which clients can reach a member. If the member listens on a wildcard such as
/// `0.0.0.0`, to which no client can connect, one of its machine's IP addresses is used instead.
fn client_address(member: &Member) -> Option<String> {
    let listens = member.http_addr?;
    if !listens.ip().is_unspecified() {
        return Some(listens.to_string());
    }
    // Consider only the member's addresses on which its HTTP listener accepts connections. A socket on `[::]`
    // accepts IPv4 too, but one on `0.0.0.0` does not accept IPv6.
    let served = member.addresses.iter().map(SocketAddr::ip).filter(|ip| ip.is_ipv4() || listens.is_ipv6());
    Some(match served.min_by_key(IpAddr::is_loopback) {
        Some(ip) => SocketAddr::new(ip, listens.port()).to_string(),
        None => format!("*:{}", listens.port()),
    })
}

/// Returns the lines about a pending upgrade.
fn upgrade_lines(status: &ClusterStatus) -> Vec<String> {
    let (Some(upgrade), Some(current)) = (status.upgrade.as_deref(), status.cluster_version) else {
        return Vec::new();
    };
    let PendingUpgrade { version, rollback_until_ms, held_by, waiting, .. } = upgrade;
    let until = match rollback_until_ms {
        Some(until_ms) => format!("until {}, or until `aspen upgrade finalize`", time_of(*until_ms)),
        None => "while a member holds the version back".to_owned(),
    };
    let mut lines =
        vec![format!("a downgrade to a build with cluster version {current} is possible {until}")];
    lines.extend(held_by.iter().map(|hold| format!("version {version} is held back: {hold}")));
    if !waiting.is_empty() {
        lines.push(format!("waiting for version {version}: {}", waiting.join(", ")));
    }
    lines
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

pub(super) fn disk_state(state: DiskState) -> &'static str {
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
pub(super) fn role_in(state: NodeState, role: Role) -> Role {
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
) -> Result<(), Failure> {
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
