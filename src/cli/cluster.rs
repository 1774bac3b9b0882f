//! `aspen status`, `aspen member` and `aspen init`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use aspen_client::{Address, ClientError, KnownClusters, KvClient, printable};
use aspen_model::duration::human_ms;
use aspen_model::{
    ClusterStatus, Member, MembershipChange, MembershipChanged, NodeId, NodeState, RangeRequest, Role, code,
};

use super::args::{MemberCommand, MemberRef};
use super::colour;
use super::error::{CliError, Exit};
use super::hints::Reach;
use super::lost_members::LostMembers;
use super::output::Terminal;
use super::{names, nodes, upgrade};
use crate::nodes::{disk_line, listed_role, shown_role};

pub(super) async fn status(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    reach: &Reach,
) -> Result<Exit, CliError> {
    let overview = &client.admin().inspect_cluster().await?;
    let status = &overview.status;
    if terminal.is_json() {
        terminal.json(overview)?;
    } else {
        let lost = LostMembers::of(overview);
        // If there is no leader and some members are unreachable, the warning about those members already
        // explains why there is no leader. In that case, print only the summary of the node's state at the
        // top, and move the rest below the table.
        let is_explained = lost.is_some() && status.state == NodeState::NoLeader;
        let mut explanation = status.explanation.clone();
        let remarks = if is_explained { std::mem::take(&mut explanation.remarks) } else { Vec::new() };
        print_state(terminal, status, &reach.complete_report(&explanation.to_string()))?;
        if let Some(lost) = lost {
            lost.print(terminal, reach)?;
        }
        print_summary(terminal, status)?;
        nodes::print_backups(terminal, overview.backups)?;
        if overview.nodes.is_empty() {
            // The backend `hiqlite` has no reports of the members, so print its plain member list.
            print_members_below(terminal, status)?;
        } else {
            terminal.line("")?;
            nodes::print_table(terminal, overview)?;
        }
        if !remarks.is_empty() {
            let remarks = reach.complete_report(&remarks.join("; "));
            terminal.line(&format!("node {}: {remarks}", status.node_id))?;
        }
    }
    // A node in a separate cluster is in the state `serving`, but is not healthy.
    Ok(if status.explanation.kept_out_by.is_some() { Exit::Unavailable } else { exit_for_state(status) })
}

fn exit_for_state(status: &ClusterStatus) -> Exit {
    if status.state == NodeState::Serving { Exit::Done } else { Exit::Unavailable }
}

fn print_members_below(terminal: &mut Terminal<'_>, status: &ClusterStatus) -> Result<(), CliError> {
    if status.members.is_empty() {
        return Ok(());
    }
    terminal.line("")?;
    print_members(terminal, status)
}

fn print_state(terminal: &mut Terminal<'_>, status: &ClusterStatus, detail: &str) -> Result<(), CliError> {
    let state = colour::state(status.state.as_str());
    terminal.highlighted(&format!("node {}: ", status.node_id), state, &format!(" ({detail})"))
}

fn print_summary(terminal: &mut Terminal<'_>, status: &ClusterStatus) -> Result<(), CliError> {
    let ClusterStatus { term, revision, compacted_revision, .. } = status;
    let cluster = status.cluster_id.map_or_else(|| "none".to_owned(), |id| id.to_string());
    // Show no leader in the state `NoLeader`. In that state, `status.leader` still names the previous leader,
    // until a new one is elected.
    let leader = status.leader.filter(|_| status.state != NodeState::NoLeader);
    let leader = leader.map_or_else(|| "none".to_owned(), |id| id.to_string());
    let version = status.cluster_version.map_or_else(String::new, |version| format!("version {version}, "));
    terminal.line(&format!("cluster {cluster}, {version}leader {leader}, term {term}"))?;
    for line in upgrade::status_lines(status) {
        terminal.line(&line)?;
    }
    terminal.line(&format!("revision {revision}, oldest readable revision {compacted_revision}"))?;
    if let Some(disk) = &status.disk {
        terminal.line(&disk_line(disk))?;
    }
    Ok(())
}

pub(super) async fn member(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    command: MemberCommand,
) -> Result<Exit, CliError> {
    let changed = match command {
        MemberCommand::List => return list(client, terminal).await,
        MemberCommand::AddLearner { ticket } => client.admin().add_learner(ticket.trim()).await?,
        MemberCommand::Promote { ids } => {
            let promote = names::ids(client, &ids).await?;
            client
                .admin()
                .change_membership(MembershipChange { promote, ..MembershipChange::default() })
                .await?
        }
        MemberCommand::Demote { ids, force } => {
            let voters = Some(voters_without(client, &ids).await?);
            let change = MembershipChange { voters, force, ..MembershipChange::default() };
            demote_or_remove(client, terminal, "demotion", change).await?
        }
        MemberCommand::Remove { ids, force } => {
            let remove = names::ids(client, &ids).await?;
            let change = MembershipChange { remove, force, ..MembershipChange::default() };
            demote_or_remove(client, terminal, "removal", change).await?
        }
        MemberCommand::Replace { old, ticket } => {
            client.admin().replace_member(names::id(client, old).await?, ticket.trim()).await?
        }
        MemberCommand::TransferLeader { id } => {
            let to = names::ids(client, id.as_slice()).await?.pop_first();
            return transfer_leader(client, terminal, to).await;
        }
    };
    terminal.json_or(&changed, |terminal| print_membership(terminal, &changed))?;
    Ok(Exit::Done)
}

/// Returns the cluster's current voters without the members in `demoted`.
async fn voters_without(client: &KvClient, demoted: &[MemberRef]) -> Result<BTreeSet<NodeId>, CliError> {
    // A linearizable read makes the node catch up, so that the member list fetched below has the current
    // voters. A refusal of the read is ignored, because an operator may lack the permission to read keys.
    if let Err(error) = client.read(RangeRequest::get("\0")).await
        && error.is_unavailable()
    {
        return Err(error.into());
    }
    let members = client.status().await?.members;
    let voters = members.iter().filter(|member| member.role != Role::Learner);
    let voters: BTreeSet<_> = voters.map(|voter| voter.node_id).collect();
    let demoted = demoted.iter().map(|member| names::find(&members, member));
    let demoted = demoted.collect::<Result<BTreeSet<_>, _>>()?;
    if !demoted.is_subset(&voters) && !demoted.is_disjoint(&voters) {
        // `demoted` has both voters and learners. The cluster should refuse to demote a learner that is about
        // to be promoted, but makes that check only in requests that demote no voter. So first send such a
        // request, with the voters unchanged.
        client.admin().set_voters(voters.clone()).await?;
    }
    Ok(&voters - &demoted)
}

/// Demotes or removes members. Even with `--force`, the change is first tried without force. If the cluster
/// refuses it because it endangers the quorum, that risk is printed, and the change is then forced.
async fn demote_or_remove(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    what: &str,
    change: MembershipChange,
) -> Result<MembershipChanged, ClientError> {
    match client.admin().change_membership(MembershipChange { force: false, ..change.clone() }).await {
        Err(ClientError::Refused { error, .. }) if change.force && error.code == code::QUORUM_AT_STAKE => {
            terminal.note(&format!("forcing the {what} despite this risk: {}", error.message));
            client.admin().change_membership(change).await
        }
        changed => changed,
    }
}

async fn transfer_leader(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    to: Option<NodeId>,
) -> Result<Exit, CliError> {
    let leader = client.admin().transfer_leader(to).await?;
    if terminal.is_json() {
        terminal.json(&serde_json::json!({ "leader": leader }))?;
    } else {
        terminal.line(&format!("node {leader} is the leader"))?;
        if let Some(preferred) = preferred_to(client, leader).await {
            terminal.note(&format!(
                "node {preferred} has a higher leader_priority, so the leadership will move there. To keep it on node {leader}, change the priorities and reload the settings"
            ));
        }
    }
    Ok(Exit::Done)
}

/// Returns the voter that will take over from `leader` because it has a higher `leader_priority`. If several
/// healthy voters do, it is the one with the highest priority. Returns `None` if there is no such voter, or
/// if the queried node cannot report the priorities.
async fn preferred_to(client: &KvClient, leader: NodeId) -> Option<NodeId> {
    let members = client.doctor().await.ok()?.members;
    let voters = members.iter().filter(|member| member.is_healthy && member.role != Role::Learner);
    let priorities = voters.filter_map(|voter| Some((voter.leader_priority?, voter.node_id)));
    let (own, _) = priorities.clone().find(|(_, node_id)| *node_id == leader)?;
    priorities.filter(|(priority, _)| *priority > own).max().map(|(_, node_id)| node_id)
}

async fn list(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<Exit, CliError> {
    let status = client.status().await?;
    if status.state == NodeState::Removed {
        terminal.note(&format!("{}. This member list may be out of date", status.detail));
    }
    if terminal.is_json() {
        let mut members = status.members;
        members.iter_mut().for_each(|member| member.role = listed_role(member.role));
        terminal.json(&members)?;
    } else {
        if let Some(cluster_id) = status.cluster_id {
            terminal.line(&format!("cluster {cluster_id}"))?;
        }
        print_members(terminal, &status)?;
        if !status.members.is_empty() && status.members.iter().all(|member| member.matched_index.is_none()) {
            terminal.note(&format!(
                "LOG and HEARD FROM are empty, because node {} has no recent report from a leader",
                status.node_id
            ));
        }
    }
    Ok(Exit::Done)
}

fn print_members(terminal: &mut Terminal<'_>, status: &ClusterStatus) -> Result<(), CliError> {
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

fn print_membership(terminal: &mut Terminal<'_>, changed: &MembershipChanged) -> Result<(), CliError> {
    let ids = |ids: &BTreeSet<NodeId>| {
        let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
        if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
    };
    terminal.line(&format!("voters: {}", ids(&changed.voters)))?;
    terminal.line(&format!("learners: {}", ids(&changed.learners)))
}

/// Refuses `aspen init` if the node at `address` belongs to no cluster, although a cluster has answered at
/// that address before. The node has most likely lost its data directory, and `init` would bootstrap a second
/// cluster.
pub(super) async fn refuse_second_cluster(client: &KvClient, address: &Address) -> Result<(), CliError> {
    let Some(known) = client.cluster_id() else { return Ok(()) };
    match client.status().await? {
        ClusterStatus { cluster_id: None, node_id, .. } => {
            Err(CliError::SecondCluster { address: address.clone(), node_id, known })
        }
        // A node that already belongs to a cluster refuses `init` by itself.
        _ => Ok(()),
    }
}

pub(super) async fn init(
    client: &KvClient,
    known: Option<&KnownClusters>,
    address: &Address,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let status = client.admin().init().await?;
    if let (Some(known), Some(cluster_id)) = (known, status.cluster_id) {
        // Remember the new cluster's ID for this address, in place of any earlier ID. Ignore an error: saving
        // the ID fails if the home directory is not writable, which is harmless.
        known.note(address, cluster_id).ok();
    }
    if terminal.is_json() {
        terminal.json(&status)?;
    } else {
        print_state(terminal, &status, &status.detail)?;
        print_summary(terminal, &status)?;
        print_members_below(terminal, &status)?;
    }
    Ok(exit_for_state(&status))
}
