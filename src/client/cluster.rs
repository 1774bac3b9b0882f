//! Client calls for the cluster's status, membership and peers.
//!
//! A request that bootstraps or changes a cluster is retried only if it is certain that no node has started
//! to execute it.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::json::{
    AddLearnerForm, AddPeersForm, ChangeMembershipForm, FinalizedForm, HealthForm, LeaderForm, NewTicket,
    NewTicketForm, PeersForm, ReplaceMemberForm, RevokedForm, TicketsForm, TransferLeaderForm,
};
use aspen_model::{
    ClusterStatus, MembershipChange, MembershipChanged, NodeId, OutstandingTicket, TicketId, status,
};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use serde::Deserialize;

use super::gateway::Subject;
use super::request::{Call, Deadline, Path, Repeat};
use super::{ClientError, Effect, KvClient, SLOW_ATTEMPT_TIMEOUT_MS, to_json};
use crate::retry::Decodable;

/// Timeout for one node to report its view of the cluster. It is short, so that a node that hangs leaves time
/// to ask the others.
const NODE_VIEW_ATTEMPT_TIMEOUT_MS: u64 = 2_000;

impl KvClient {
    /// The cluster as the answering node sees it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<ClusterStatus, ClientError> {
        self.get_node_view("/cluster", None).await
    }

    /// Returns all that `aspen status` shows: the cluster as the answering node sees it, each member's own
    /// report, and the times of the backups.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn inspect_cluster(&self) -> Result<status::Overview, ClientError> {
        self.get_node_view("/cluster", None).await
    }

    /// Asks the answering node which failures the cluster would survive, and what problems it has, as `aspen
    /// doctor` does. It needs no leader.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn doctor(&self) -> Result<status::Diagnosis, ClientError> {
        // An attempt may take as long as a read, because a node that doubts its quorum asks Raft for it.
        let call = self.call(Method::GET, "/doctor", Bytes::new(), Repeat::Freely);
        self.send(Call { probes_first: true, ..call }).await
    }

    /// Reports whether the answering node serves requests. An unhealthy node's report is a result, not an
    /// error.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn health(&self) -> Result<HealthForm, ClientError> {
        if let Some(health) = self.inner.own_health.as_ref().and_then(|health| (health.0)()) {
            return Ok(health);
        }
        self.get_node_view("/health", Some(StatusCode::SERVICE_UNAVAILABLE)).await
    }

    /// Returns the client URLs of all members, as etcd's clients discover them.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn client_urls(&self) -> Result<Vec<String>, ClientError> {
        #[derive(Deserialize)]
        struct List {
            #[serde(default)]
            members: Vec<Member>,
        }
        #[derive(Deserialize)]
        struct Member {
            #[serde(default, rename = "clientURLs")]
            urls: Vec<String>,
        }
        let call =
            self.call(Method::POST, "/v3/cluster/member/list", Bytes::from("{}"), Repeat::Concurrently);
        let list: List = self.send(Call { gateway: Some(Subject::default()), ..call }).await?;
        Ok(list.members.into_iter().flat_map(|member| member.urls).collect())
    }

    /// Returns the answering node's own ticket (its public key and addresses), and the peers that it knows.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn peers(&self) -> Result<PeersForm, ClientError> {
        self.fetch("/peers").await
    }

    /// Adds nodes to the answering node's list of peers. Each of `tickets` holds one node's public key and
    /// addresses.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn add_peers(&self, tickets: Vec<String>) -> Result<PeersForm, ClientError> {
        let body = to_json(&AddPeersForm { peers: tickets });
        let call = self.call(Method::POST, "/peers", body, Repeat::Idempotently);
        self.send(Call { effect: Effect::Change, ..call }).await
    }

    /// Makes the answering node disconnect and forget a peer that is not a member.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn remove_peer(&self, node_id: NodeId) -> Result<PeersForm, ClientError> {
        // Do not retry after an attempt that may have taken effect. If it did, the retry would be refused,
        // because the node no longer knows the peer.
        let call = self.call(Method::DELETE, format!("/peers/{node_id}"), Bytes::new(), Repeat::Never);
        self.send(Call { effect: Effect::Change, probes_first: false, ..call }).await
    }

    /// Bootstraps a new cluster on the answering node. To choose that node, give the client only its address.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn init(&self) -> Result<ClusterStatus, ClientError> {
        let call = self.slow_call("/init", Bytes::new(), Repeat::Never);
        // The request is sent without the client's expected cluster ID, because it creates a new cluster with
        // a new ID.
        self.send(Call { of_any_cluster: true, probes_first: false, ..call }).await
    }

    /// Adds a node as a learner (a non-voting member), and waits until it has caught up. `ticket` holds the
    /// node's public key and addresses.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn add_learner(&self, ticket: impl Into<String>) -> Result<MembershipChanged, ClientError> {
        self.change("/add-learner", to_json(&AddLearnerForm { ticket: ticket.into() })).await
    }

    /// Creates a ticket with which new nodes can join.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn new_ticket(&self, ttl_s: u64, uses: u32) -> Result<NewTicket, ClientError> {
        self.change("/tickets", to_json(&NewTicketForm { ttl_s, uses })).await
    }

    /// Lists the tickets with which nodes can still join.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn tickets(&self) -> Result<Vec<OutstandingTicket>, ClientError> {
        let TicketsForm { tickets } = self.fetch("/tickets").await?;
        Ok(tickets)
    }

    /// Revokes a ticket, so that no more nodes can join with it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_ticket(&self, id: TicketId) -> Result<(), ClientError> {
        // Do not retry after an attempt that may have taken effect. If it did, the retry would fail, because
        // the ticket no longer exists.
        let path = format!("/tickets/{id}");
        let call = self.call(Method::DELETE, path, Bytes::new(), Repeat::Never);
        let RevokedForm { .. } = self.send(Call { effect: Effect::Change, ..call }).await?;
        Ok(())
    }

    /// Replaces the member `node_id` with a new node. `ticket` holds the new node's public key and addresses.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn replace_member(
        &self,
        node_id: NodeId,
        ticket: impl Into<String>,
    ) -> Result<MembershipChanged, ClientError> {
        self.change("/replace-member", to_json(&ReplaceMemberForm { node_id, ticket: ticket.into() })).await
    }

    /// Transfers leadership to the given voter, or else to the best candidate. Returns the new leader.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, ClientError> {
        let LeaderForm { leader } =
            self.change("/transfer-leader", to_json(&TransferLeaderForm { to })).await?;
        Ok(leader)
    }

    /// Finishes an upgrade: raises the cluster version now, and so ends the period in which members can still
    /// be downgraded. The previous release cannot be reinstalled afterwards.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn finalize_upgrade(&self) -> Result<FinalizedForm, ClientError> {
        self.change("/upgrade/finalize", Bytes::from_static(b"{}")).await
    }

    /// Changes the cluster's membership as `change` says: sets the voters, promotes learners to voters, or
    /// removes members. One call can combine these.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<MembershipChanged, ClientError> {
        let MembershipChange { voters, promote, remove, force } = change;
        self.change("/change-membership", to_json(&ChangeMembershipForm { voters, promote, remove, force }))
            .await
    }

    /// Makes these nodes the voters; voters that are not named become learners.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<MembershipChanged, ClientError> {
        self.change_membership(MembershipChange { voters: Some(voters), ..MembershipChange::default() }).await
    }

    /// Builds a `Call`, without sending it, whose deadline is the client's normal timeout from now.
    pub(super) fn call(&self, method: Method, path: impl Into<Path>, body: Bytes, repeat: Repeat) -> Call {
        Call::new(method, path, body, repeat, Deadline::after(self.inner.timeout))
    }

    /// Builds a POST `Call`, without sending it, for a cluster change that waits for other nodes, such as a
    /// membership change. It has longer timeouts than a normal call.
    pub(super) fn slow_call(&self, path: impl Into<Path>, body: Bytes, repeat: Repeat) -> Call {
        let call = Call::new(Method::POST, path, body, repeat, Deadline::after(self.inner.slow_timeout));
        let attempt_timeout = Duration::from_millis(SLOW_ATTEMPT_TIMEOUT_MS);
        Call { attempt_timeout, effect: Effect::Change, probes_first: true, ..call }
    }

    pub(super) async fn send<R: Decodable>(&self, call: Call) -> Result<R, ClientError> {
        self.inner.http.call(&call).await
    }

    pub(super) async fn fetch<R: Decodable>(&self, path: impl Into<Path>) -> Result<R, ClientError> {
        self.send(self.call(Method::GET, path, Bytes::new(), Repeat::Concurrently)).await
    }

    /// Sends a GET request that one node answers from its own view of the cluster. That node waits at most
    /// 1.5 seconds for information from the other nodes. The client prefers to ask a node that is ready. A
    /// response with the error status `also_answer` is parsed as a normal reply.
    async fn get_node_view<R: Decodable>(
        &self,
        path: &'static str,
        also_answer: Option<StatusCode>,
    ) -> Result<R, ClientError> {
        let call = self.call(Method::GET, path, Bytes::new(), Repeat::Freely);
        let attempt_timeout = Duration::from_millis(NODE_VIEW_ATTEMPT_TIMEOUT_MS);
        self.send(Call { also_answer, attempt_timeout, probes_first: true, ..call }).await
    }

    pub(super) async fn change<R: Decodable>(
        &self,
        path: &'static str,
        body: Bytes,
    ) -> Result<R, ClientError> {
        self.send(self.slow_call(path, body, Repeat::Never)).await
    }
}
