//! The operator's calls for the cluster's members, peers, tickets and version.
//!
//! A request that bootstraps or changes a cluster is retried only if it is certain that no node has started
//! to execute it.

use std::collections::BTreeSet;

use aspen_model::json::{
    AddLearnerForm, AddPeersForm, ChangeMembershipForm, FinalizedForm, LeaderForm, NewTicket, NewTicketForm,
    PeersForm, ReplaceMemberForm, RevokedForm, TicketsForm, TransferLeaderForm,
};
use aspen_model::{
    ClusterStatus, MembershipChange, MembershipChanged, NodeId, OutstandingTicket, TicketId, status,
};
use bytes::Bytes;
use hyper::Method;

use super::Admin;
use crate::request::{Call, Repeat};
use crate::{ClientError, Effect, to_json};

impl Admin<'_> {
    /// Returns all that `aspen status` shows: the cluster as the answering node sees it, each member's own
    /// report, and the times of the backups.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn inspect_cluster(self) -> Result<status::Overview, ClientError> {
        self.client.get_node_view("/cluster", None).await
    }

    /// Returns the answering node's own ticket (its public key and addresses), and the peers that it knows.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn peers(self) -> Result<PeersForm, ClientError> {
        self.client.fetch("/peers").await
    }

    /// Adds nodes to the answering node's list of peers. Each of `tickets` holds one node's public key and
    /// addresses.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn add_peers(self, tickets: Vec<String>) -> Result<PeersForm, ClientError> {
        let body = to_json(&AddPeersForm { peers: tickets });
        let call = self.client.call(Method::POST, "/peers", body, Repeat::Idempotently);
        self.client.send(Call { effect: Effect::Change, ..call }).await
    }

    /// Makes the answering node disconnect and forget a peer that is not a member.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn remove_peer(self, node_id: NodeId) -> Result<PeersForm, ClientError> {
        // Do not retry after an attempt that may have taken effect. If it did, the retry would be refused,
        // because the node no longer knows the peer.
        let call = self.client.call(Method::DELETE, format!("/peers/{node_id}"), Bytes::new(), Repeat::Never);
        self.client.send(Call { effect: Effect::Change, probes_first: false, ..call }).await
    }

    /// Bootstraps a new cluster on the answering node. To choose that node, give the client only its address.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn init(self) -> Result<ClusterStatus, ClientError> {
        let call = self.slow_call("/init", Bytes::new(), Repeat::Never);
        // The request is sent without the client's expected cluster ID, because it creates a new cluster with
        // a new ID.
        self.client.send(Call { of_any_cluster: true, probes_first: false, ..call }).await
    }

    /// Adds a node as a learner (a non-voting member), and waits until it has caught up. `ticket` holds the
    /// node's public key and addresses.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn add_learner(self, ticket: impl Into<String>) -> Result<MembershipChanged, ClientError> {
        self.change("/add-learner", to_json(&AddLearnerForm { ticket: ticket.into() })).await
    }

    /// Creates a ticket with which new nodes can join.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn new_ticket(self, ttl_s: u64, uses: u32) -> Result<NewTicket, ClientError> {
        self.change("/tickets", to_json(&NewTicketForm { ttl_s, uses })).await
    }

    /// Lists the tickets with which nodes can still join.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn tickets(self) -> Result<Vec<OutstandingTicket>, ClientError> {
        let TicketsForm { tickets } = self.client.fetch("/tickets").await?;
        Ok(tickets)
    }

    /// Revokes a ticket, so that no more nodes can join with it.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_ticket(self, id: TicketId) -> Result<(), ClientError> {
        // Do not retry after an attempt that may have taken effect. If it did, the retry would fail, because
        // the ticket no longer exists.
        let path = format!("/tickets/{id}");
        let call = self.client.call(Method::DELETE, path, Bytes::new(), Repeat::Never);
        let RevokedForm { .. } = self.client.send(Call { effect: Effect::Change, ..call }).await?;
        Ok(())
    }

    /// Replaces the member `node_id` with a new node. `ticket` holds the new node's public key and addresses.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn replace_member(
        self,
        node_id: NodeId,
        ticket: impl Into<String>,
    ) -> Result<MembershipChanged, ClientError> {
        self.change("/replace-member", to_json(&ReplaceMemberForm { node_id, ticket: ticket.into() })).await
    }

    /// Transfers leadership to the given voter, or else to the best candidate. Returns the new leader.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn transfer_leader(self, to: Option<NodeId>) -> Result<NodeId, ClientError> {
        let LeaderForm { leader } =
            self.change("/transfer-leader", to_json(&TransferLeaderForm { to })).await?;
        Ok(leader)
    }

    /// Finishes an upgrade: raises the cluster version now, and so ends the period in which members can still
    /// be downgraded. The previous release cannot be reinstalled afterwards.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn finalize_upgrade(self) -> Result<FinalizedForm, ClientError> {
        self.change("/upgrade/finalize", Bytes::from_static(b"{}")).await
    }

    /// Changes the cluster's membership as `change` says: sets the voters, promotes learners to voters, or
    /// removes members. One call can combine these.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn change_membership(self, change: MembershipChange) -> Result<MembershipChanged, ClientError> {
        let MembershipChange { voters, promote, remove, force } = change;
        self.change("/change-membership", to_json(&ChangeMembershipForm { voters, promote, remove, force }))
            .await
    }

    /// Makes these nodes the voters; voters that are not named become learners.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_voters(self, voters: BTreeSet<NodeId>) -> Result<MembershipChanged, ClientError> {
        self.change_membership(MembershipChange { voters: Some(voters), ..MembershipChange::default() }).await
    }
}
