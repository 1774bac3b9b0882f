//! Forming the cluster and changing its members: the first control backend's other half.

pub mod answers;
pub mod applicant;
pub mod bootstrap_status;
pub mod diverged;
pub mod facts;
pub mod name_ticket;
pub mod reconciler;
pub mod removal;
pub(crate) mod status;
pub mod stored_admission;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::FinalizedForm;
use aspen_model::{
    ClusterError, ClusterId, ClusterStatus, ClusterVersion, KvError, MembershipChange, MembershipChanged,
    NodeId, OutstandingTicket, Peer, SecretHash, TicketId, limits,
};
use aspen_store::metadata::Metadata;
use aspen_store::runtime;
use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::bootstrap_status::BootstrapStatus;
use super::reconfiguration::version;
use super::replica::Replica;
use super::replicated_state::ReplicatedState;
use super::{deadline, left, millis};
use crate::backend::ClusterController;
use crate::consensus::membership;
use crate::consensus::observe::{self, Metrics};
use crate::consensus::operations::{Operation, Unfinished};
use crate::forward::{ForwardReply, ForwardRequest};

/// What this node says about itself to others, with its addresses of the moment.
pub type OwnPeer = Arc<dyn Fn() -> Peer + Send + Sync>;

/// Forms the cluster and changes its members, over Raft.
pub struct RaftCluster {
    replica: Arc<Replica>,
    state: Arc<ReplicatedState>,
    metadata: Metadata,
    own: OwnPeer,
    founding: Option<BootstrapStatus>,
}

impl RaftCluster {
    /// Joins the parts.
    pub fn new(state: Arc<ReplicatedState>, metadata: Metadata, own: OwnPeer) -> Self {
        Self { replica: state.replica.clone(), state, metadata, own, founding: None }
    }

    /// The same on a node that makes no cluster by itself: it founds one with others, or was let into one.
    #[must_use]
    pub fn founding(self, progress: BootstrapStatus) -> Self {
        Self { founding: Some(progress), ..self }
    }

    /// Founds a cluster of this node and of others, all of them voters, who have agreed to it.
    ///
    /// # Errors
    /// Where the node belongs to a cluster already, or the id could not be written down.
    pub fn found(&self, cluster_id: ClusterId, others: Vec<Peer>) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            let own = (self.own)();
            if observe::is_initialized(&observe::metrics(&self.replica.raft)) {
                return Err(ClusterError::AlreadyInitialized { node_id: own.node_id });
            }
            // The id is on disk before the cluster exists. After a crash in between, it is used again.
            let metadata = self.metadata.clone();
            let adopted = runtime::blocking(move || metadata.adopt_cluster_id(cluster_id)).await;
            let storage = |reason: String| KvError::Storage { reason };
            adopted
                .map_err(|error| storage(error.to_string()))?
                .map_err(|error| storage(error.to_string()))?;
            let bound = Duration::from_millis(limits::REQUEST_TIMEOUT_MS);
            let made = self
                .state
                .router
                .reconfiguration
                .changes
                .operations
                .run(Operation::Init { own, others }, bound)
                .await;
            made.map_err(|Unfinished| KvError::OutcomeUnknown { waited_ms: limits::REQUEST_TIMEOUT_MS })??;
            // Raft's metrics tell a moment later.
            let initialized = self.replica.raft.wait(Some(bound));
            let initialized =
                initialized.metrics(observe::is_initialized, "the node belongs to a cluster").await;
            initialized.map_err(|_| KvError::OutcomeUnknown { waited_ms: limits::REQUEST_TIMEOUT_MS })?;
            Ok(())
        })
    }

    /// Makes a new cluster of this node alone. The control actor calls it.
    ///
    /// # Errors
    /// If the node belongs to a cluster already, or waits to join one.
    pub fn init_here(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>> {
        Box::pin(async move {
            if let Some(progress) = &self.founding
                && !observe::is_initialized(&observe::metrics(&self.replica.raft))
            {
                return Err(ClusterError::MakesNoCluster { waits_for: progress.sentence() });
            }
            let cluster_id = self.metadata.cluster_id();
            if let Some(cluster_id) = cluster_id {
                self.ensure_own(cluster_id)?;
            }
            self.found(cluster_id.unwrap_or_else(ClusterId::random), Vec::new()).await?;
            // It leads once its first entry is committed; an answer before that would invite a failure. If that takes
            // too long there is a cluster all the same, whose status says what it waits for: a refusal would be taken
            // for a word that there is none.
            if let Err(error) = self.state.await_linearizable(deadline()).await {
                tracing::warn!("the cluster is initialized, but does not serve requests yet: {error}");
                return Ok(self.status());
            }
            // Before anybody votes with it: the first directory of the first member.
            let admissions = &self.state.router.reconfiguration.admissions;
            admissions.note_members().await;
            version::raise(admissions).await;
            Ok(self.status())
        })
    }

    /// Refuses to found a cluster whose id this node has from another member: both would pass for the same one. An id
    /// that nobody else knows is left over from a founding that was broken off.
    fn ensure_own(&self, cluster_id: ClusterId) -> Result<(), ClusterError> {
        let replica = &self.replica;
        let has_others = !self.metadata.peers().is_empty() || replica.peers.addresses().len() > 1;
        if !has_others || observe::is_initialized(&observe::metrics(&replica.raft)) {
            return Ok(());
        }
        let node_id = self.replica.node_id();
        let waits_for = format!(
            "it belongs to cluster {cluster_id}, and has none of its data. If it has lost its data directory, remove it on another member (`aspen member remove {node_id}`), and join it again with a ticket and an empty data directory"
        );
        Err(ClusterError::MakesNoCluster { waits_for })
    }

    async fn change(&self, request: ForwardRequest) -> Result<MembershipChanged, ClusterError> {
        let until = Instant::now() + Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS);
        // The change itself would take much longer to notice that the quorum is missing.
        self.state.confirmed_index(deadline()).await?;
        // Both operations say what shall be, so doing one again changes nothing.
        let repeatable = true;
        match self.state.router.lead_or_forward(request, repeatable, millis(left(until))).await? {
            ForwardReply::Membership(changed) => Ok(changed),
            other => panic!("a change of the membership was answered with {other:?}"),
        }
    }

    /// The membership in which a change of unknown outcome is made, if that can be told within the bound.
    async fn made(&self, change: &MembershipChange, bound: Duration) -> Option<MembershipChanged> {
        let raft = &self.replica.raft;
        let known = || observe::look(raft, membership::current);
        if self.replica.is_removed() && !self.replica.is_replaced() {
            // The leader cuts a node off as soon as it is no member, before there is an answer. Whether any other
            // part of the change was made cannot be known here.
            let own = BTreeSet::from([self.replica.node_id()]);
            let is_all = change.voters.is_none() && change.remove == own;
            return is_all.then(|| known().without(&own));
        }
        tokio::time::timeout(bound, self.state.await_linearizable(deadline())).await.ok()?.ok()?;
        let known = known();
        let is_gone = |node_id| !known.voters.contains(node_id) && !known.learners.contains(node_id);
        let is_made = change.remove.iter().all(is_gone)
            && change.voters_after(&known.voters) == known.voters
            && self.joint_voters().is_empty();
        is_made.then_some(known)
    }
}

#[async_trait]
impl ClusterController for RaftCluster {
    async fn init(&self) -> Result<ClusterStatus, ClusterError> {
        match &self.state.router.control {
            Some(control) => control.init().await,
            None => self.init_here().await,
        }
    }

    async fn add_learner(&self, peer: Peer) -> Result<MembershipChanged, ClusterError> {
        self.change(ForwardRequest::AddLearner(peer)).await
    }

    async fn issue_ticket(&self, hash: SecretHash, ttl_ms: u64, uses: u32) -> Result<u64, ClusterError> {
        let request = ForwardRequest::IssueTicket { hash, ttl_ms, uses };
        // To issue the same again changes nothing.
        let repeatable = true;
        match self.state.router.lead_or_forward(request, repeatable, limits::REQUEST_TIMEOUT_MS).await? {
            ForwardReply::TicketIssued { expires_at_ms } => Ok(expires_at_ms),
            other => panic!("a ticket was answered with {other:?}"),
        }
    }

    async fn tickets(&self) -> Result<Vec<OutstandingTicket>, ClusterError> {
        // One that was just revoked, on whichever member, is not shown.
        self.state.await_linearizable(deadline()).await?;
        let tickets = self.replica.reader.outstanding_tickets(self.replica.reader.clock().now_ms());
        tickets.map_err(|error| KvError::Storage { reason: error.to_string() }.into())
    }

    async fn revoke_ticket(&self, id: TicketId) -> Result<(), ClusterError> {
        if !self.tickets().await?.iter().any(|ticket| ticket.id == id) {
            return Err(ClusterError::UnknownTicket { id });
        }
        let request = ForwardRequest::RevokeTicket { id };
        // To revoke it again changes nothing.
        let repeatable = true;
        match self.state.router.lead_or_forward(request, repeatable, limits::REQUEST_TIMEOUT_MS).await? {
            ForwardReply::TicketRevoked => Ok(()),
            other => panic!("the revocation of a ticket was answered with {other:?}"),
        }
    }

    async fn replace(&self, old: NodeId, new: Peer) -> Result<MembershipChanged, ClusterError> {
        let new_id = new.node_id;
        // The new node gets a vote if the old one has it.
        self.state.await_linearizable(deadline()).await?;
        let look = |metrics: &Metrics| {
            let membership = &metrics.membership_config;
            let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
            (membership.get_node(&old).is_some(), voters)
        };
        let (is_member, voters) = observe::look(&self.replica.raft, look);
        if !is_member || old == new_id {
            return Err(ClusterError::UnknownNode { node_id: old });
        }
        match self.replica.cluster_version()? >= ClusterVersion::FOURTH {
            true => self.change(ForwardRequest::AddSuccessor { old, new }).await?,
            false => self.add_learner(new).await?,
        };
        let promote = voters.contains(&old).then_some(new_id).into_iter().collect();
        let change =
            MembershipChange { promote, remove: BTreeSet::from([old]), ..MembershipChange::default() };
        let changed = self.change_membership(change.clone()).await;
        if let Err(ClusterError::ChangeInProgress | ClusterError::UnknownNode { .. }) = changed {
            // The leader's reconciler may have been first.
            let bound = Duration::from_millis(limits::REQUEST_TIMEOUT_MS);
            let is_gone = |metrics: &Metrics| metrics.membership_config.get_node(&old).is_none();
            self.replica.raft.wait(Some(bound)).metrics(is_gone, "the old member is removed").await.ok();
            return self.made(&change, bound).await.map_or(changed, Ok);
        }
        changed
    }

    async fn finalize_upgrade(&self) -> Result<FinalizedForm, ClusterError> {
        self.state.await_linearizable(deadline()).await?;
        version::ensure_leader_can_finalize(&self.replica)?;
        let (request, repeatable) = (ForwardRequest::FinalizeUpgrade, true);
        match self.state.router.lead_or_forward(request, repeatable, limits::MEMBERSHIP_TIMEOUT_MS).await? {
            ForwardReply::Finalized(finalized) => {
                // This node's status then shows the new version.
                self.state.await_linearizable(deadline()).await.ok();
                Ok(finalized)
            }
            other => panic!("the end of an upgrade was answered with {other:?}"),
        }
    }

    async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, ClusterError> {
        let raft = &self.replica.raft;
        let before = observe::look(raft, |metrics| metrics.current_leader);
        let request = ForwardRequest::TransferLeader(to);
        let asked =
            self.state.router.lead_or_forward(request, to.is_some(), limits::MEMBERSHIP_TIMEOUT_MS).await;
        match asked {
            Ok(ForwardReply::Leads { node_id }) => Ok(node_id),
            Ok(other) => panic!("a transfer of the leadership was answered with {other:?}"),
            // The old leader is deposed before its answer is here; what was asked for has happened then.
            Err(ClusterError::Kv(KvError::OutcomeUnknown { .. })) => {
                let taken = |metrics: &Metrics| metrics.current_leader.is_some_and(|now| Some(now) != before);
                let bound = Duration::from_millis(self.replica.timings.quorum_lost_after_ms());
                let waited = raft.wait(Some(bound)).metrics(taken, "another node leads").await;
                let leader = waited.ok().and_then(|metrics| metrics.current_leader);
                leader.ok_or_else(|| KvError::OutcomeUnknown { waited_ms: limits::REQUEST_TIMEOUT_MS }.into())
            }
            Err(error) => Err(error),
        }
    }

    async fn change_membership(&self, change: MembershipChange) -> Result<MembershipChanged, ClusterError> {
        let (began, bound) = (Instant::now(), Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS));
        let changed = self.change(ForwardRequest::ChangeMembership(change.clone())).await;
        if let Err(ClusterError::Kv(KvError::OutcomeUnknown { .. })) = &changed
            && let Some(made) = self.made(&change, bound.saturating_sub(began.elapsed())).await
        {
            return Ok(made);
        }
        changed
    }

    fn status(&self) -> ClusterStatus {
        status::status(&self.replica, &self.state.router.views, &self.metadata, self.founding.as_ref())
    }

    fn awaits_vote(&self) -> bool {
        status::awaits_vote(&self.replica)
    }

    fn joint_voters(&self) -> Vec<BTreeSet<NodeId>> {
        observe::look(&self.replica.raft, |metrics| observe::joint_voters(metrics).to_vec())
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.metadata.cluster_id()
    }
}
