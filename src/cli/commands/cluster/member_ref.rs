//! An argument that names a member by its node ID or its name. A name must match exactly one member.

use std::collections::BTreeSet;
use std::str::FromStr;

use aspen_client::KvClient;
use aspen_model::{Member, NodeId, ParseNodeIdError};
use aspen_transport::ticket::join::JoinTicket;

use crate::failure::Failure;

/// Names a member by its node ID or by its name. Parsing is unambiguous, because a name is never a number.
#[derive(Clone, Debug)]
pub(crate) enum MemberRef {
    /// The member with this ID.
    Id(NodeId),
    /// The member with this name. The name must belong to exactly one member.
    Name(String),
}

impl FromStr for MemberRef {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Err(_) if !text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Self::Name(text.to_owned())),
            id => id.map(Self::Id),
        }
    }
}

/// Resolves members that are given by ID or by name to their node IDs. The cluster is asked for its members
/// only if at least one is given by name.
pub(super) async fn ids(client: &KvClient, wanted: &[MemberRef]) -> Result<BTreeSet<NodeId>, Failure> {
    let has_name = wanted.iter().any(|member| matches!(member, MemberRef::Name(_)));
    let members = if has_name { client.status().await?.members } else { Vec::new() };
    let id = |wanted: &MemberRef| match wanted {
        MemberRef::Id(id) => Ok(*id),
        MemberRef::Name(_) => find(&members, wanted),
    };
    wanted.iter().map(id).collect()
}

pub(super) async fn id(client: &KvClient, wanted: MemberRef) -> Result<NodeId, Failure> {
    Ok(ids(client, &[wanted]).await?.pop_first().expect("a member has an ID"))
}

/// Returns the node ID of the member in `members` that has the `wanted` ID or name. Fails if no member or
/// several members match.
pub(super) fn find(members: &[Member], wanted: &MemberRef) -> Result<NodeId, Failure> {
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
        [] => Err(Failure::refused(
            "unknown_node",
            format!("no member has {wanted}; the queried node knows these members: {}", list(members.iter())),
            "pass an ID or a name that `aspen member list` shows",
        )),
        ref several => Err(Failure::usage(
            "ambiguous_name",
            format!("several members have {wanted}: {}", list(several.iter().copied())),
            "pass the node ID; `aspen member list` shows each member's addresses",
        )),
    }
}

fn list<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let named: Vec<_> = members.map(|member| member.node_id.named(member.name.as_deref())).collect();
    if named.is_empty() { "none".to_owned() } else { named.join(", ") }
}
