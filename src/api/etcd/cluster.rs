//! Handlers of etcd's Cluster service, which lists, promotes and removes members. `MemberAdd` is not
//! supported: a new node joins with a ticket, or by being listed in the members' settings.

use std::time::Duration;

use aspen_model::messages::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use aspen_model::{ClusterError, MembershipChange, NodeId, Role};
use tonic::Status;

use super::client_addr::{client_addr, shares_loopback};
use super::{Caller, Node};
use crate::error::ApiError;
use crate::server::connection::Channel;

/// Maximum age of a member's cached status report, from which `MemberList` takes that member's client URLs.
/// An older report is fetched again. A member takes longer than this to restart with other URLs, so a younger
/// report is still correct.
const CLIENT_URLS_MAX_AGE_MS: u64 = 250;

impl Node {
    fn members(&self, caller: &Caller) -> Vec<Member> {
        let status = self.api.cluster.status();
        let url = |addr: std::net::SocketAddr| format!("http://{addr}");
        let connection = &caller.connection;
        let own = status.members.iter().find(|member| member.node_id == status.node_id);
        let advertised = |member: &aspen_model::Member| {
            let urls = self.api.service.as_ref().map(|it| self.api.client_urls.of(it, member.node_id));
            urls.filter(|urls| !urls.is_empty())
        };
        // Detect members that this client cannot reach: those whose `http_addr` is a loopback address, while
        // the client has connected over the network (to one of `extra_http_addrs`).
        let local = connection.caller.local_addr();
        let is_loopback = |addr: std::net::SocketAddr| addr.ip().to_canonical().is_loopback();
        let is_out_of_reach = |member: &aspen_model::Member| {
            member.http_addr.is_some_and(is_loopback) && !local.is_none_or(is_loopback)
        };
        // Clients use these URLs to discover members, so each URL must be reachable from the requesting
        // client.
        let client_urls = |member: &aspen_model::Member| match &connection.channel {
            Channel::Tunnel { listen, .. } => vec![url(*listen)],
            _ => advertised(member).unwrap_or_else(|| {
                let has_tls = if is_out_of_reach(member) {
                    matches!(connection.channel, Channel::Tls(_))
                } else {
                    connection.node_has_tls
                };
                let scheme = if has_tls { "https" } else { "http" };
                let addr = if is_out_of_reach(member) || member.http_addr.is_none() {
                    local
                } else {
                    client_addr(member, own, local.map(|local| local.ip()))
                };
                addr.iter().map(|addr| format!("{scheme}://{addr}")).collect()
            }),
        };
        // List a member's URL only if it leads to that member. If it led to another member, a dead member
        // would look healthy.
        let has_own_url = |member: &aspen_model::Member| match &connection.channel {
            _ if member.node_id == status.node_id => true,
            Channel::Tunnel { .. } => false,
            _ => {
                advertised(member).is_some()
                    || member.http_addr.is_some()
                        && !(is_out_of_reach(member) || shares_loopback(member, &status.members))
            }
        };
        // If the check above leaves no voter with a client URL, list a URL for one voter anyway, although it
        // may lead to another member. etcd's Go client skips learners, and would otherwise have no endpoint
        // left. Prefer the leader: that URL cannot make a dead leader look healthy, because this node's
        // health checks then fail too.
        let voters = || status.members.iter().filter(|member| member.role != Role::Learner);
        let stand_in = voters().max_by_key(|voter| voter.role == Role::Leader).map(|voter| voter.node_id);
        let stand_in = stand_in.filter(|_| !voters().any(has_own_url));
        let is_listed =
            |member: &aspen_model::Member| has_own_url(member) || stand_in == Some(member.node_id);
        let members = status.members.iter().map(|member| Member {
            id: member.node_id.0,
            name: member.name.clone().unwrap_or_else(|| format!("node-{}", member.node_id)),
            peer_ur_ls: member.addresses.iter().copied().map(url).collect(),
            client_ur_ls: if is_listed(member) { client_urls(member) } else { Vec::new() },
            is_learner: member.role == Role::Learner,
        });
        members.collect()
    }

    async fn change_members(
        &self,
        caller: &Caller,
        change: MembershipChange,
    ) -> Result<Vec<Member>, ApiError> {
        self.audit(caller)
            .run("member change", &change.to_string(), self.api.cluster.change_membership(change))
            .await?;
        Ok(self.members(caller))
    }

    fn member(&self, caller: &Caller, id: u64) -> Result<Member, ApiError> {
        let member = self.members(caller).into_iter().find(|member| member.id == id);
        member.ok_or_else(|| ClusterError::UnknownNode { node_id: NodeId(id) }.into())
    }
}

pub(super) async fn list(
    node: Node,
    caller: Caller,
    request: MemberListRequest,
) -> Result<MemberListResponse, ApiError> {
    if request.linearizable {
        node.service()?.state.catch_up().await?;
    }
    let max_age = Duration::from_millis(CLIENT_URLS_MAX_AGE_MS);
    node.service()?.replica.reports.renew_responsive(max_age).await;
    Ok(MemberListResponse { header: node.header(0)?, members: node.members(&caller) })
}

pub(super) async fn add(_: Node, _: Caller, _: MemberAddRequest) -> Result<MemberAddResponse, ApiError> {
    Err(Status::unimplemented(
        "Aspen adds no members by peer URL: list the new machine with the others in `initial_cluster` or `peers` on all of them, reload the members, and start the new node. Without a list, run `aspen ticket new` on a member, then `aspen-node --join TICKET` on the new node",
    ).into())
}

pub(super) async fn update(
    _: Node,
    _: Caller,
    _: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, ApiError> {
    Err(Status::unimplemented(
        "Aspen has no peer URLs to update: members exchange their addresses automatically",
    )
    .into())
}

pub(super) async fn remove(
    node: Node,
    caller: Caller,
    MemberRemoveRequest { id }: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, ApiError> {
    node.member(&caller, id)?;
    let change = MembershipChange { remove: [NodeId(id)].into(), ..MembershipChange::default() };
    let members = node.change_members(&caller, change).await?;
    Ok(MemberRemoveResponse { header: node.header(0)?, members })
}

pub(super) async fn promote(
    node: Node,
    caller: Caller,
    MemberPromoteRequest { id }: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, ApiError> {
    if !node.member(&caller, id)?.is_learner {
        return Err(Status::failed_precondition("etcdserver: can only promote a learner member").into());
    }
    let change = MembershipChange { promote: [NodeId(id)].into(), ..MembershipChange::default() };
    let members = node.change_members(&caller, change).await?;
    Ok(MemberPromoteResponse { header: node.header(0)?, members })
}
