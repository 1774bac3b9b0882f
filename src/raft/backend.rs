//! The traits that a backend implements and that the client API calls.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use aspen_model::json::{FinalizedForm, TopForm, TopReplyForm};
use aspen_model::{
    AgentError, AgentReply, AgentRequest, BackupOrigin, ClusterError, ClusterId, ClusterStatus, Diagnosis,
    KvError, MembershipChange, MembershipChanged, NodeId, NodeView, OutstandingTicket, Peer, RangeRequest,
    ReadReply, Request, SecretHash, TicketId, WriteReply,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

/// Forms the cluster and changes who belongs to it. Every call ends within
/// [`aspen_model::limits::MEMBERSHIP_TIMEOUT_MS`], or fails with a [`ClusterError`] that says who refused and why.
#[async_trait]
pub trait ClusterController: Send + Sync + 'static {
    /// Makes a new cluster of this node alone. Others join it as learners.
    async fn init(&self) -> Result<ClusterStatus, ClusterError>;

    /// Adds a node without a vote and waits until it has caught up.
    async fn add_learner(&self, peer: Peer) -> Result<MembershipChanged, ClusterError>;

    /// Issues a ticket with which up to `uses` nodes may join. Returns when it expires, in milliseconds since 1970.
    async fn issue_ticket(&self, hash: SecretHash, ttl_ms: u64, uses: u32) -> Result<u64, ClusterError>;

    /// Lists the tickets with which nodes can still join.
    async fn tickets(&self) -> Result<Vec<OutstandingTicket>, ClusterError>;

    /// Revokes a ticket. Nodes that joined with it stay members.
    async fn revoke_ticket(&self, id: TicketId) -> Result<(), ClusterError>;

    /// Replaces a member in one call. The new node is added, catches up, and becomes a voter if the old
    /// member is one. The old member is then removed.
    async fn replace(&self, old: NodeId, new: Peer) -> Result<MembershipChanged, ClusterError>;

    /// Transfers the leadership to the voter `to`, or to the best successor if none is given. Returns the new
    /// leader.
    async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, ClusterError>;

    /// Ends the downgrade window, the time after an upgrade in which members can still return to the older release. Then raises
    /// the cluster version as far as all members support.
    async fn finalize_upgrade(&self) -> Result<FinalizedForm, ClusterError>;

    /// Changes voters and members.
    async fn change_membership(&self, change: MembershipChange) -> Result<MembershipChanged, ClusterError>;

    /// The cluster as this node sees it, at once and without asking others.
    fn status(&self) -> ClusterStatus;

    /// Whether this node is meant to become a voter, but the cluster cannot count on its vote yet.
    fn awaits_vote(&self) -> bool {
        false
    }

    /// The old and the new voters while the membership is joint, and otherwise nothing.
    fn joint_voters(&self) -> Vec<BTreeSet<NodeId>> {
        Vec::new()
    }

    /// The ID of this node's cluster, or `None` if the node has no cluster yet or the backend has no such
    /// IDs. Once set, the ID does not change while the process runs.
    fn cluster_id(&self) -> Option<ClusterId>;
}

/// Inspects and operates individual members from any member, through an agent on each node. Agents have no
/// part in reads and writes.
#[async_trait]
pub trait NodeAgents: Send + Sync + 'static {
    /// Asks every member for a new report. Returns within a second, even if some members do not answer.
    async fn overview(&self) -> Vec<NodeView>;

    /// Determines which failures the cluster survives, from reports younger than `max_age`, within a second.
    /// It needs no leader.
    ///
    /// # Errors
    /// [`AgentError::UnsupportedByBackend`].
    async fn diagnose(&self, max_age: Duration) -> Result<Diagnosis, AgentError>;

    /// Exchanges the latest progress report of a backup chain (a backup and the changes since) with all members that answer.
    /// Returns within a second.
    async fn share_chain_progress(&self) {}

    /// Makes all members measure their clients' load simultaneously. The result is `None` for a member that
    /// fails.
    async fn measure_load(&self, _form: &TopForm) -> Vec<(NodeId, Option<TopReplyForm>)> {
        Vec::new()
    }

    /// Sends a request to a member's agent. The timeout depends on the kind of request.
    ///
    /// # Errors
    /// [`AgentError`]: the node is no member, cannot be reached, or refuses.
    async fn ask(&self, node_id: NodeId, request: AgentRequest) -> Result<AgentReply, AgentError>;
}

/// Reads and writes keys. Any member accepts any call, whether or not it leads.
///
/// A call ends within [`aspen_model::limits::REQUEST_TIMEOUT_MS`], unless it waits for memory or deletes many keys. A compaction
/// that waits until the old versions are deleted may take longer by the compactor's `COMPACT_WAIT_MS`.
#[async_trait]
pub trait KeyValueStore: Send + Sync + 'static {
    /// Runs a request once a quorum has it on disk.
    ///
    /// # Errors
    /// [`KvError`]. Only [`KvError::OutcomeUnknown`], [`KvError::Stopping`] and [`KvError::Storage`] leave open
    /// whether it took effect.
    async fn write(&self, request: Request) -> Result<WriteReply, KvError>;

    /// Reads a range.
    ///
    /// # Errors
    /// [`KvError`] if the request exceeds a limit, the revision is compacted or in the future, or no quorum
    /// confirms the leader.
    async fn read(&self, request: RangeRequest) -> Result<ReadReply, KvError>;

    /// Begins a backup of a state that has every write that was acknowledged before the call. The stream ends
    /// early if the caller does not read the next chunk within
    /// [`aspen_model::limits::BACKUP_PIECE_TIMEOUT_MS`]. `format` is from 1 to
    /// [`aspen_store::copies::backup::VERSION`].
    ///
    /// # Errors
    /// [`KvError`] if no quorum confirms the leader, or too many backups are in progress.
    async fn backup(&self, origin: BackupOrigin, format: u32) -> Result<BackupStream, KvError>;
}

/// The bytes of a backup, in chunks. The stream ends with an error if the backup cannot be completed.
pub type BackupStream = BoxStream<'static, io::Result<Bytes>>;
