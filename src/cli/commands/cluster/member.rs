//! `aspen member`.

use std::collections::BTreeSet;

use aspen_client::{ClientError, KvClient};
use aspen_model::{MembershipChange, MembershipChanged, NodeId, NodeState, RangeRequest, Role, code};
use clap::Subcommand;

use super::member_ref::{self, MemberRef};
use crate::commands::overview::{listed_role, print_members};
use crate::commands::prelude::*;

/// List, add, promote, demote, remove and replace members, and transfer leadership
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  aspen member list\n  aspen member remove berlin")]
pub(crate) enum MemberCommand {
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

impl Run for MemberCommand {
    fn row(&self) -> Row {
        let (effect, suggested) = match self {
            Self::List => (Effect::Ordinary, Suggested::AsView),
            Self::Promote { .. } | Self::Demote { .. } | Self::TransferLeader { .. } => {
                (Effect::Administers, Suggested::WithFlags)
            }
            Self::AddLearner { .. } => (Effect::Administers, Suggested::ForElsewhere),
            Self::Remove { .. } | Self::Replace { .. } => (Effect::Destroys, Suggested::ForElsewhere),
        };
        Row::new(Contact::LogsIn, effect, Output::Report, Writing::Once).suggested(suggested)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let changed = match self {
            Self::List => return list(client, terminal).await,
            Self::AddLearner { ticket } => client.admin().add_learner(ticket.trim()).await?,
            Self::Promote { ids } => {
                let promote = member_ref::ids(client, &ids).await?;
                client
                    .admin()
                    .change_membership(MembershipChange { promote, ..MembershipChange::default() })
                    .await?
            }
            Self::Demote { ids, force } => {
                let voters = Some(voters_without(client, &ids).await?);
                let change = MembershipChange { voters, force, ..MembershipChange::default() };
                demote_or_remove(client, terminal, "demotion", change).await?
            }
            Self::Remove { ids, force } => {
                let remove = member_ref::ids(client, &ids).await?;
                let change = MembershipChange { remove, force, ..MembershipChange::default() };
                demote_or_remove(client, terminal, "removal", change).await?
            }
            Self::Replace { old, ticket } => {
                client.admin().replace_member(member_ref::id(client, old).await?, ticket.trim()).await?
            }
            Self::TransferLeader { id } => {
                let to = member_ref::ids(client, id.as_slice()).await?.pop_first();
                return transfer_leader(client, terminal, to).await;
            }
        };
        terminal.json_or(&changed, |terminal| print_membership(terminal, &changed))?;
        Ok(Exit::Done)
    }
}

/// Returns the cluster's current voters without the members in `demoted`.
async fn voters_without(client: &KvClient, demoted: &[MemberRef]) -> Result<BTreeSet<NodeId>, Failure> {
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
    let demoted = demoted.iter().map(|member| member_ref::find(&members, member));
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
) -> Result<Exit, Failure> {
    let leader = client.admin().transfer_leader(to).await?;
    terminal.result(&serde_json::json!({ "leader": leader }), &format!("node {leader} is the leader"))?;
    if !terminal.is_json()
        && let Some(preferred) = preferred_to(client, leader).await
    {
        terminal.note(&format!(
            "node {preferred} has a higher leader_priority, so the leadership will move there. To keep it on node {leader}, change the priorities and reload the settings"
        ));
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

async fn list(client: &KvClient, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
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

fn print_membership(terminal: &mut Terminal<'_>, changed: &MembershipChanged) -> Result<(), Failure> {
    let ids = |ids: &BTreeSet<NodeId>| {
        let ids: Vec<_> = ids.iter().map(ToString::to_string).collect();
        if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
    };
    terminal.line(&format!("voters: {}", ids(&changed.voters)))?;
    terminal.line(&format!("learners: {}", ids(&changed.learners)))
}
