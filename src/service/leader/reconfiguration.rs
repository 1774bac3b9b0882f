//! Serves, on the leader, the calls that change the members, the join tickets, the cluster version or the
//! leader.

mod addresses;
pub(crate) mod applications;
mod changes;
mod departures;
pub(crate) mod join;
mod machines;
pub(crate) mod promotion;
pub(crate) mod version;
pub mod window;

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterError, MembershipChange, Peer};
use aspen_raft::consensus::operations::Operations;
use aspen_raft::forward::{ForwardReply, ForwardRequest};
use futures::future::BoxFuture;

use self::applications::Applications;
use self::changes::Changes;
use self::join::Admissions;
use super::Leader;
use super::transfer::LeaderTransfer;
use crate::retry::Attempt;

/// Serves the requests that change members, join tickets, the leader or the cluster version, while this node
/// leads.
pub struct Reconfiguration {
    pub(crate) changes: Arc<Changes>,
    pub(crate) admissions: Admissions,
    pub(crate) applications: Applications,
    transfer: LeaderTransfer,
}

impl Reconfiguration {
    pub(crate) fn new(leader: Arc<Leader>, operations: Operations, transfer: LeaderTransfer) -> Self {
        let replica = leader.replica.clone();
        let changes =
            Arc::new(Changes { replica: replica.clone(), leader, operations, turn: Default::default() });
        let admissions = Admissions {
            replica,
            changes: changes.clone(),
            unlogged: Default::default(),
            version_lock: Default::default(),
        };
        Self { admissions, changes, applications: Applications::default(), transfer }
    }

    /// Writes the members' changed addresses to the Raft membership whenever this node leads. Runs until this
    /// future is dropped.
    pub fn record_addresses(&self) -> BoxFuture<'_, ()> {
        Box::pin(addresses::keep_up_to_date(&self.changes))
    }

    /// Serves an administrative request, which changes the members, the join tickets, the cluster version or
    /// the leader. [`ForwardRequest::is_control_call`] must be true for `request`.
    pub(crate) async fn serve(&self, request: ForwardRequest, bound: Duration) -> Attempt<ForwardReply> {
        let Self { admissions, transfer, .. } = self;
        match request {
            ForwardRequest::AddLearner(peer) => departures::add(admissions, peer, None, bound).await,
            ForwardRequest::AddSuccessor { old, new } => match admissions.bar(&[old].into()).await {
                Ok(()) => departures::add(admissions, new, Some(old), bound).await,
                Err(error) => Attempt::of_refusal(error),
            },
            ForwardRequest::IssueTicket { hash, ttl_ms, uses } => {
                admissions.issue_ticket(hash, ttl_ms, uses).await
            }
            ForwardRequest::Join(call) => {
                let redeemed = admissions.redeem(&call).await;
                let joined = match (redeemed, call.info) {
                    // If the join request includes the node's addresses, that node is already running, so it
                    // can be added as a learner at once.
                    (Attempt::Done(Ok(node_id)), Some(info)) => {
                        let peer = Peer { node_id, info };
                        admissions.replica.peers.forget_conflicting(&peer);
                        departures::add(admissions, peer, None, bound).await.map(|_| node_id)
                    }
                    (redeemed, _) => redeemed,
                };
                joined.map(|node_id| ForwardReply::Joined { node_id })
            }
            ForwardRequest::RevokeTicket { id } => admissions.revoke_ticket(id).await,
            ForwardRequest::TransferLeader(to) => {
                Attempt::Done(transfer.transfer(to).await.map(|node_id| ForwardReply::Leads { node_id }))
            }
            ForwardRequest::Apply(call) => self.applications.decide(*call).await.map(ForwardReply::Decided),
            ForwardRequest::ChangeMembership(change) => match self.prepare(&change).await {
                Ok(()) => self.change(change, bound).await,
                Err(error) => Attempt::of_refusal(error),
            },
            ForwardRequest::Reconcile(change) => self.change(change, bound).await,
            ForwardRequest::FinalizeUpgrade => match version::finalize(admissions).await {
                Ok(finalized) => Attempt::Done(Ok(ForwardReply::Finalized(finalized))),
                Err(error) => Attempt::of_refusal(error),
            },
            other => panic!("{other:?} is no control call"),
        }
    }

    /// Prepares a membership change that an operator has requested. Checks that the new voters have caught
    /// up, and makes sure that the members being removed cannot rejoin just by presenting their public keys.
    /// The leader's automatic membership changes skip these steps.
    async fn prepare(&self, change: &MembershipChange) -> Result<(), ClusterError> {
        promotion::ensure_caught_up(&self.admissions, change).await?;
        self.admissions.bar(&change.remove).await
    }

    async fn change(&self, change: MembershipChange, bound: Duration) -> Attempt<ForwardReply> {
        match self.transfer.transfer_before_demotion(&change).await {
            Err(refusal) => Attempt::of_refusal(refusal),
            Ok(true) => Attempt::NotDelivered(
                "the leader is transferring the leadership before it is removed as a voter".to_owned(),
            ),
            Ok(false) => {
                // Record the ID of each member's data directory before the voters change, because a member
                // may vote only with the data directory that is recorded for it.
                self.admissions.note_members().await;
                departures::change(&self.admissions, change, bound).await
            }
        }
    }
}
