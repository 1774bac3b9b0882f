//! The traits through which the client API calls the storage backend (Aspen's Raft, or Hiqlite): for keys,
//! for cluster membership, and for operating nodes.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use aspen_model::json::{FinalizedForm, TopForm, TopReplyForm};
use aspen_model::status::{AgentReply, Diagnosis, MemberView};
use aspen_model::{
    AgentError, AgentRequest, BackupOrigin, ClusterError, ClusterId, ClusterStatus, KvError,
    MembershipChange, MembershipChanged, NodeId, OutstandingTicket, Peer, RangeRequest, ReadReply,
    SecretHash, TicketId, WriteReply,
};
pub use aspen_store::mvcc::logged::LoggedRequest;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// Bootstraps the cluster and changes its membership. A call ends within
/// [`aspen_model::limits::MEMBERSHIP_TIMEOUT_MS`]. If it fails, a [`ClusterError`] says why.
pub trait ClusterController: Send + Sync + 'static {
    /// Bootstraps a new cluster with this node as its only member. Other nodes join it later as learners.
    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>>;

    /// Adds a node as a learner (a member that does not vote), and waits until it has caught up.
    fn add_learner(&self, peer: Peer) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>>;

    /// Registers a join ticket by the `hash` of its secret. Up to `uses` nodes may join with it within
    /// `ttl_ms`. Returns the ticket's expiry time, in milliseconds since 1970.
    fn issue_ticket(
        &self,
        hash: SecretHash,
        ttl_ms: u64,
        uses: u32,
    ) -> BoxFuture<'_, Result<u64, ClusterError>>;

    /// Lists the tickets with which nodes can still join.
    fn tickets(&self) -> BoxFuture<'_, Result<Vec<OutstandingTicket>, ClusterError>>;

    /// Revokes a ticket. Nodes that joined with it stay members.
    fn revoke_ticket(&self, id: TicketId) -> BoxFuture<'_, Result<(), ClusterError>>;

    /// Replaces a member in one call. The new node is added, catches up, and becomes a voter if the old
    /// member is one. The old member is then removed.
    fn replace(&self, old: NodeId, new: Peer) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>>;

    /// Transfers the leadership to the voter `to`, or to the best successor if none is given. Returns the new
    /// leader.
    fn transfer_leader(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, ClusterError>>;

    /// Ends the downgrade window, the time after an upgrade in which members can still return to the older
    /// release. Then raises the cluster version as far as all members support.
    fn finalize_upgrade(&self) -> BoxFuture<'_, Result<FinalizedForm, ClusterError>>;

    /// Changes which members are voters, and removes members, as `change` specifies.
    fn change_membership(
        &self,
        change: MembershipChange,
    ) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>>;

    /// Returns the cluster's status from this node's local knowledge. It does not wait, and asks no other
    /// node.
    fn status(&self) -> ClusterStatus;

    /// Whether this node is still waiting for its promotion to voter to be committed. Also true while it does
    /// not know yet whether it will become a voter.
    fn awaits_vote(&self) -> bool {
        false
    }

    /// Returns the old and the new voter set while a change of voters is in its joint consensus phase.
    /// Otherwise the result is empty.
    fn joint_voters(&self) -> Vec<BTreeSet<NodeId>> {
        Vec::new()
    }

    /// The ID of this node's cluster, or `None` if the node has no cluster yet or the backend has no such
    /// IDs. Once set, the ID does not change while the process runs.
    fn cluster_id(&self) -> Option<ClusterId>;
}

/// Lets any member inspect and operate any other member, by sending requests to an agent that runs on each
/// node. Agents take no part in key reads and writes.
pub trait NodeAgents: Send + Sync + 'static {
    /// Asks every member for a fresh status report. Returns within a second, even if some members do not
    /// answer.
    fn overview(&self) -> BoxFuture<'_, Vec<MemberView>>;

    /// Runs the checks of `aspen doctor`, which determine the failures that the cluster would survive. It
    /// uses member status reports that are younger than `max_age`. It returns within a second, and needs no
    /// leader.
    ///
    /// # Errors
    ///
    /// [`AgentError::UnsupportedByBackend`].
    fn diagnose(&self, max_age: Duration) -> BoxFuture<'_, Result<Diagnosis, AgentError>>;

    /// Shares the progress of a backup chain (a backup and the changes since) among the members. This node
    /// sends its latest progress report to each member, and merges the reports that they return. Returns
    /// within a second.
    fn share_chain_progress(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    /// Asks all members to measure their client request load at the same time. Returns one result per member,
    /// which is `None` if that member fails.
    fn measure_load<'a>(&'a self, _form: &'a TopForm) -> BoxFuture<'a, Vec<(NodeId, Option<TopReplyForm>)>> {
        Box::pin(async move { Vec::new() })
    }

    /// Sends a request to a member's agent. The timeout depends on the kind of request.
    ///
    /// # Errors
    /// [`AgentError`]: the node is no member, cannot be reached, or refuses.
    fn ask(&self, node_id: NodeId, request: AgentRequest) -> BoxFuture<'_, Result<AgentReply, AgentError>>;
}

/// Reads and writes keys. Any member accepts any call, whether or not it is the leader.
///
/// A call ends within [`aspen_model::limits::REQUEST_TIMEOUT_MS`], unless it waits for memory or deletes many
/// keys. A compaction that waits until the old versions are deleted may take up to `COMPACT_WAIT_MS` longer.
pub trait KeyValueStore: Send + Sync + 'static {
    /// Replicates a write request, applies it once a quorum has it on disk, and returns its result.
    ///
    /// # Errors
    ///
    /// [`KvError`]. After [`KvError::OutcomeUnknown`], [`KvError::Stopping`] or [`KvError::Storage`], it is
    /// unknown whether the write took effect. No other error leaves that open.
    fn write(&self, logged: LoggedRequest) -> BoxFuture<'_, Result<WriteReply, KvError>>;

    /// Reads a range.
    ///
    /// # Errors
    ///
    /// [`KvError`], for example if the request exceeds a limit, the revision is compacted or in the future,
    /// or no quorum confirms the leader.
    fn read(&self, request: RangeRequest) -> BoxFuture<'_, Result<ReadReply, KvError>>;

    /// Starts a backup, and returns its bytes as a stream. The backup includes every write that was
    /// acknowledged before this call.
    ///
    /// The stream ends early if the caller does not read the next chunk within
    /// [`aspen_model::limits::BACKUP_PIECE_TIMEOUT_MS`]. `format` is the version of the backup format, which
    /// is [`aspen_store::copies::backup::PLAIN_VERSION`] or [`aspen_store::copies::backup::VERSION`].
    ///
    /// # Errors
    ///
    /// [`KvError`], for example if no quorum confirms the leader, or too many backups are in progress.
    fn backup(&self, origin: BackupOrigin, format: u32) -> BoxFuture<'_, Result<BackupStream, KvError>>;
}

/// The bytes of a backup, in chunks. The stream ends with an error if the backup cannot be completed.
pub type BackupStream = BoxStream<'static, io::Result<Bytes>>;
