//! Resolves member names to node IDs. A name must match exactly one member; partial or ambiguous names are
//! errors.

use std::collections::BTreeSet;

use aspen_client::KvClient;
use aspen_model::{Member, NodeId};
use aspen_transport::ticket::join::JoinTicket;

use crate::args::MemberRef;
use crate::error::CliError;

/// Resolves members that are given by ID or by name to their node IDs. The cluster is asked for its members
/// only if at least one is given by name.
pub(super) async fn ids(client: &KvClient, wanted: &[MemberRef]) -> Result<BTreeSet<NodeId>, CliError> {
    let has_name = wanted.iter().any(|member| matches!(member, MemberRef::Name(_)));
    let members = if has_name { client.status().await?.members } else { Vec::new() };
    let id = |wanted: &MemberRef| match wanted {
        MemberRef::Id(id) => Ok(*id),
        MemberRef::Name(_) => find(&members, wanted),
    };
    wanted.iter().map(id).collect()
}

pub(super) async fn id(client: &KvClient, wanted: MemberRef) -> Result<NodeId, CliError> {
    Ok(ids(client, &[wanted]).await?.pop_first().expect("a member has an ID"))
}

/// Returns the node ID of the member in `members` that has the `wanted` ID or name. Fails if no member or
/// several members match.
pub(super) fn find(members: &[Member], wanted: &MemberRef) -> Result<NodeId, CliError> {
    let is_wanted = |member: &&Member| match wanted {
        MemberRef::Id(id) => member.node_id == *id,
        MemberRef::Name(name) => member.name.as_ref() == Some(name),
    };
    let wanted = match wanted {
        MemberRef::Id(id) => format!("the ID {id}"),
        // The user may have passed a join ticket as the name by mistake. Hide it in the error, because a
        // ticket is a secret.
        MemberRef::Name(name) => format!("the name '{}'", JoinTicket::hide_in(name)),
    };
    match members.iter().filter(is_wanted).collect::<Vec<_>>()[..] {
        [member] => Ok(member.node_id),
        [] => Err(CliError::UnknownMember { wanted, members: list(members.iter()) }),
        ref several => Err(CliError::AmbiguousName { wanted, members: list(several.iter().copied()) }),
    }
}

fn list<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let named: Vec<_> = members.map(|member| member.node_id.named(member.name.as_deref())).collect();
    if named.is_empty() { "none".to_owned() } else { named.join(", ") }
}
