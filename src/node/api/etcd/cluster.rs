//! Members, as clients of etcd see them. They come and go by tickets, and not by this API.

use aspen_model::messages::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use aspen_model::{ClusterError, MembershipChange, NodeId, Role};
use tonic::Status;

use super::{Caller, Etcd, Refusal};
use crate::api::connection::Channel;

impl Etcd {
    fn members(&self, caller: &Caller) -> Vec<Member> {
        let status = self.api.cluster.status();
        let url = |addr: std::net::SocketAddr| format!("http://{addr}");
        // Programs that discover members must be told an address that works from where they are.
        let client_url =
            |id, addr: Option<std::net::SocketAddr>| match &caller.credentials().connection.channel {
                Channel::Plain => addr.map(url),
                Channel::Tls(_) => addr.map(|addr| format!("https://{addr}")),
                // A tunnel leads to this member only; under another's name it would make a dead member look healthy. But clients
                // skip learners, so the tunnel of a learner must stand for the voters too.
                Channel::Tunnel { listen, .. } => {
                    (id == status.node_id || status.role == Role::Learner).then(|| url(*listen))
                }
            };
        let members = status.members.iter().map(|member| Member {
            id: member.node_id.0,
            name: format!("node-{}", member.node_id),
            peer_ur_ls: member.addresses.iter().copied().map(url).collect(),
            client_ur_ls: client_url(member.node_id, member.http_addr).into_iter().collect(),
            is_learner: member.role == Role::Learner,
        });
        members.collect()
    }

    async fn change_members(
        &self,
        caller: &Caller,
        change: MembershipChange,
    ) -> Result<Vec<Member>, Refusal> {
        self.audit(caller)
            .run("member change", &change.to_string(), self.api.cluster.change_membership(change))
            .await?;
        Ok(self.members(caller))
    }

    fn member(&self, caller: &Caller, id: u64) -> Result<Member, Refusal> {
        let member = self.members(caller).into_iter().find(|member| member.id == id);
        member.ok_or_else(|| ClusterError::UnknownNode { node_id: NodeId(id) }.into())
    }
}

pub(super) async fn list(
    etcd: Etcd,
    caller: Caller,
    request: MemberListRequest,
) -> Result<MemberListResponse, Refusal> {
    caller.ensure_user()?;
    if request.linearizable {
        etcd.catch_up().await?;
    }
    Ok(MemberListResponse { header: etcd.header(0)?, members: etcd.members(&caller) })
}

pub(super) async fn add(
    etcd: Etcd,
    caller: Caller,
    _: MemberAddRequest,
) -> Result<MemberAddResponse, Refusal> {
    etcd.ensure_administrator(&caller).await?;
    Err(Status::unimplemented(
        "a node joins Aspen with a ticket, and needs no address: run `aspen ticket new` on a member, and `aspen-node --join TICKET` on the new node",
    ).into())
}

pub(super) async fn update(
    etcd: Etcd,
    caller: Caller,
    _: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Refusal> {
    etcd.ensure_administrator(&caller).await?;
    Err(Status::unimplemented("members of Aspen tell each other their addresses: there is nothing to update")
        .into())
}

pub(super) async fn remove(
    etcd: Etcd,
    caller: Caller,
    MemberRemoveRequest { id }: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Refusal> {
    etcd.ensure_administrator(&caller).await?;
    etcd.member(&caller, id)?;
    let change = MembershipChange { remove: [NodeId(id)].into(), ..MembershipChange::default() };
    let members = etcd.change_members(&caller, change).await?;
    Ok(MemberRemoveResponse { header: etcd.header(0)?, members })
}

pub(super) async fn promote(
    etcd: Etcd,
    caller: Caller,
    MemberPromoteRequest { id }: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Refusal> {
    etcd.ensure_administrator(&caller).await?;
    if !etcd.member(&caller, id)?.is_learner {
        return Err(Status::failed_precondition("etcdserver: can only promote a learner member").into());
    }
    let change = MembershipChange { promote: [NodeId(id)].into(), ..MembershipChange::default() };
    let members = etcd.change_members(&caller, change).await?;
    Ok(MemberPromoteResponse { header: etcd.header(0)?, members })
}
