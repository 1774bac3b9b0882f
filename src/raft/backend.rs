//! The two interfaces that a control backend implements and that the HTTP API consumes.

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

    /// The tickets that nodes can still come in with.
    async fn tickets(&self) -> Result<Vec<OutstandingTicket>, ClusterError>;

    /// Revokes a ticket. Nodes that joined with it stay members.
    async fn revoke_ticket(&self, id: TicketId) -> Result<(), ClusterError>;

    /// Has a new node take a member's place, in one step: it is added, catches up, gets the vote that the
    /// other one had, and that one is removed.
    async fn replace(&self, old: NodeId, new: Peer) -> Result<MembershipChanged, ClusterError>;

    /// Hands the leadership over, to a certain voter or to the best, and says who leads then.
    async fn transfer_leader(&self, to: Option<NodeId>) -> Result<NodeId, ClusterError>;

    /// Ends the rollback window, and raises the cluster version as far as all members allow.
    async fn finalize_upgrade(&self) -> Result<FinalizedForm, ClusterError>;

    /// Changes voters and members.
    async fn change_membership(&self, change: MembershipChange) -> Result<MembershipChanged, ClusterError>;

    /// The cluster as this node sees it, at once and without asking others.
    fn status(&self) -> ClusterStatus;

    /// Whether this node is to become a voter, and the cluster cannot count on its vote yet.
    fn awaits_vote(&self) -> bool {
        false
    }

    /// The old and the new voters while the membership is joint, and otherwise nothing.
    fn joint_voters(&self) -> Vec<BTreeSet<NodeId>> {
        Vec::new()
    }

    /// The cluster that this node belongs to, once it does, on a backend that gives clusters an id. As long as
    /// the process lives it is never another one.
    fn cluster_id(&self) -> Option<ClusterId>;
}

/// Single nodes, from any of them, through an agent on each. Agents have no part in reads and writes.
#[async_trait]
pub trait NodeAgents: Send + Sync + 'static {
    /// All members, each by a report that is asked for now; within a second, whatever has become of them.
    async fn overview(&self) -> Vec<NodeView>;

    /// Which failures the cluster survives, from reports younger than `max_age` and within the same time. It needs no leader.
    ///
    /// # Errors
    /// [`AgentError::UnsupportedByBackend`].
    async fn diagnose(&self, max_age: Duration) -> Result<Diagnosis, AgentError>;

    /// Exchanges the last report of a backup chain with all members that answer, within the same time.
    async fn share_chain_progress(&self) {}

    /// Has all members count the load of their clients at the same time. A member that fails to has no counts.
    async fn measure_load(&self, _form: &TopForm) -> Vec<(NodeId, Option<TopReplyForm>)> {
        Vec::new()
    }

    /// Has the agent of a member do something, within a time that fits what it is.
    ///
    /// # Errors
    /// [`AgentError`]: the node is no member, cannot be reached, or refuses.
    async fn ask(&self, node_id: NodeId, request: AgentRequest) -> Result<AgentReply, AgentError>;
}

/// Reads and writes. Every member takes every call; each ends within
/// [`aspen_model::limits::REQUEST_TIMEOUT_MS`], unless it waits for memory or deletes many keys. A compaction that waits for its history to be deleted may take
/// [`COMPACT_WAIT_MS`](crate::service::compactor::COMPACT_WAIT_MS) more.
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
    /// [`KvError`], where a bound is broken, the revision is out of reach, or no quorum confirms the leader.
    async fn read(&self, request: RangeRequest) -> Result<ReadReply, KvError>;

    /// Begins a backup of a state that has every write that was acknowledged before the call. The stream
    /// ends early where one of its pieces is not taken within
    /// [`aspen_model::limits::BACKUP_PIECE_TIMEOUT_MS`]. `format` is from 1 to [`aspen_store::backup::VERSION`].
    ///
    /// # Errors
    /// [`KvError`], where no quorum confirms the leader, or as many backups are under way as may be.
    async fn backup(&self, origin: BackupOrigin, format: u32) -> Result<BackupStream, KvError>;
}

/// The bytes of a backup as they come. One that cannot be made to its end ends with an error.
pub type BackupStream = BoxStream<'static, io::Result<Bytes>>;
