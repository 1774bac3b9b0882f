//! The requests that a member forwards to the leader, their replies, and the traits that send and serve them.
//!
//! The service layer forwards read, write and lease requests through [`Forwarder`]. It sends control calls
//! through [`ControlPlane`]; these change the members, the join tickets, the cluster version or the leader.
//! It implements [`ForwardHandler`] to serve both kinds.

pub mod read_messages;

use aspen_membership::application::{ApplyCall, Decision};
use aspen_model::json::FinalizedForm;
use aspen_model::{
    ClusterError, ClusterStatus, DiskStatus, JoinCall, LeaderView, MembershipChange, MembershipChanged,
    NodeId, Peer, Reply, SecretHash, TicketId,
};
use aspen_store::apply::lease_clock::{IdleLeases, LeaseTime};
use aspen_store::types::{LogId, Proposal, Vote};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use self::read_messages::{LeaderRead, LeaderReadReply};

/// Writes up to this size count as small. When forwarded to the leader, they do not queue behind larger
/// writes. The limit covers locks, leader election records and most Kubernetes objects.
pub const SMALL_WRITE_MAX_BYTES: usize = 16 * 1024;

/// A request that a member forwards because only the leader can serve it. The exception is `LeaderFlushed`,
/// which the leader sends to its followers.
///
/// The order of the variants must stay stable. Control calls (see `is_control_call`) and their replies are
/// sent as JSON, so their variant and field names must stay stable too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ForwardRequest {
    /// Commit and apply an encoded request.
    Propose(Proposal),
    /// Confirm leadership with a quorum, and return the log index that a linearizable read must wait for.
    ///
    /// A follower may include its ID and current vote, so that it counts towards that quorum. It must have
    /// checked that vote after the read began.
    ReadIndex(Option<(NodeId, Vote)>),
    /// Restart the time to live of these leases.
    RenewLeases(Vec<i64>),
    /// Return the remaining time of a lease.
    LeaseTime(i64),
    /// Add a node as a learner (a non-voting member).
    AddLearner(Peer),
    /// Change which members are voters, and remove members.
    ChangeMembership(MembershipChange),
    /// Record a member's report about its own disk.
    ReportDisk {
        /// The member that reports on its disk.
        node_id: NodeId,
        /// The health and the free space of the member's disk.
        status: DiskStatus,
    },
    /// Issue a join ticket.
    IssueTicket {
        /// The hash of the ticket's secret.
        hash: SecretHash,
        /// How long the ticket is valid.
        ttl_ms: u64,
        /// How many nodes may join with the ticket.
        uses: u32,
    },
    /// Admit a node that has a ticket.
    Join(JoinCall),
    /// Transfer the leadership to this voter, or to the best successor if none is given.
    TransferLeader(Option<NodeId>),
    /// Revoke a ticket. Nodes that joined with it stay members.
    RevokeTicket {
        /// The ID of the join ticket to revoke.
        id: TicketId,
    },
    /// Return the leader's view: when a majority last confirmed it, and each member's progress.
    LeaderView,
    /// Like `RenewLeases`, but the follower includes its ID and its vote. As in `ReadIndex`, the follower
    /// then counts towards the majority that confirms the leader. This request needs cluster version 2.
    RenewLeasesWithVote(Vec<i64>, (NodeId, Vote)),
    /// Run a read on the leader, on behalf of a member that lags.
    Read(LeaderRead),
    /// Return the leases that were not renewed in this term, and how long each has been idle. It needs
    /// cluster version 3.
    IdleLeases,
    /// Tells a follower that the leader has flushed its log up to this entry, which belongs to the leader's
    /// own term. In a cluster of three voters, the leader sends this to the other two, so that they can
    /// commit by themselves. It needs cluster version 3.
    LeaderFlushed(LogId),
    /// Add a learner, and record that it replaces a member. It needs cluster version 4.
    AddSuccessor {
        /// The member that is to leave.
        old: NodeId,
        /// The node that is added as a learner, to replace `old`.
        new: Peer,
    },
    /// Decide on a machine's request for a new node ID.
    Apply(Box<ApplyCall>),
    /// Like `ChangeMembership`, but sent by the leader's own reconciler, which changes the membership
    /// automatically. A member that is removed this way may join again with the same public key. A member
    /// that an operator removes may not.
    Reconcile(MembershipChange),
    /// End the downgrade window, the time after an upgrade in which members can still return to the older
    /// release.
    FinalizeUpgrade,
}

impl ForwardRequest {
    /// Whether this request is a control call, which the leader's control actor handles. Control calls change
    /// the members, the join tickets, the cluster version or the leader.
    pub fn is_control_call(&self) -> bool {
        match self {
            Self::AddLearner(_)
            | Self::AddSuccessor { .. }
            | Self::ChangeMembership(_)
            | Self::IssueTicket { .. }
            | Self::Apply(_)
            | Self::Reconcile(_)
            | Self::FinalizeUpgrade
            | Self::Join(_)
            | Self::TransferLeader(_)
            | Self::RevokeTicket { .. } => true,
            // These requests bypass the control actor, the task that handles administrative calls.
            // `ReportDisk` and `LeaderView` bypass it too, because ordinary writes and stale reads depend on
            // them.
            Self::Propose(_)
            | Self::ReadIndex(_)
            | Self::RenewLeases(_)
            | Self::RenewLeasesWithVote(..)
            | Self::LeaseTime(_)
            | Self::Read(_)
            | Self::IdleLeases
            | Self::LeaderFlushed(_)
            | Self::ReportDisk { .. }
            | Self::LeaderView => false,
        }
    }
}

/// The reply to a `ForwardRequest`. Each kind of request has a matching reply variant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ForwardReply {
    /// The request was applied. A refusal by the state machine is returned as an error instead.
    Proposed {
        /// The request's log index.
        index: u64,
        /// The state machine's reply.
        reply: Reply,
    },
    /// The log index to wait for.
    ReadIndex(u64),
    /// The time to live of each lease in seconds, or 0 for a lease that does not exist.
    LeasesRenewed(Vec<u64>),
    /// The remaining time of the lease, or `None` if it does not exist.
    LeaseTime(Option<LeaseTime>),
    /// The membership after the change.
    Membership(MembershipChanged),
    /// The request `ReportDisk` or `LeaderFlushed` was received.
    Noted,
    /// The ticket was issued.
    TicketIssued {
        /// When the ticket expires, in milliseconds since 1970.
        expires_at_ms: u64,
    },
    /// The node was admitted.
    Joined {
        /// The ID that the node was assigned.
        node_id: NodeId,
    },
    /// The leadership was transferred.
    Leads {
        /// The new leader.
        node_id: NodeId,
    },
    /// The ticket was revoked.
    TicketRevoked,
    /// When a majority last confirmed the leader, and each member's progress.
    LeaderView(LeaderView),
    /// The reply to a read that the leader ran for a lagging member.
    Read(Box<LeaderReadReply>),
    /// The leases that were not renewed in this term, and how long each has been idle.
    IdleLeases(IdleLeases),
    /// The leader's decision on a machine's request for a new node ID.
    Decided(Decision),
    /// The reply to `FinalizeUpgrade`: members can no longer return to the older release.
    Finalized(FinalizedForm),
}

impl ForwardReply {
    /// Whether this reply is of the kind that `request` expects.
    pub fn answers(&self, request: &ForwardRequest) -> bool {
        match request {
            ForwardRequest::Propose(_) => matches!(self, Self::Proposed { .. }),
            ForwardRequest::ReadIndex(_) => matches!(self, Self::ReadIndex(_)),
            ForwardRequest::RenewLeases(ids) | ForwardRequest::RenewLeasesWithVote(ids, _) => {
                matches!(self, Self::LeasesRenewed(times) if times.len() == ids.len())
            }
            ForwardRequest::LeaseTime(_) => matches!(self, Self::LeaseTime(_)),
            ForwardRequest::AddLearner(_)
            | ForwardRequest::AddSuccessor { .. }
            | ForwardRequest::Reconcile(_)
            | ForwardRequest::ChangeMembership(_) => {
                matches!(self, Self::Membership(_))
            }
            ForwardRequest::IdleLeases => matches!(self, Self::IdleLeases(_)),
            ForwardRequest::ReportDisk { .. } | ForwardRequest::LeaderFlushed(_) => {
                matches!(self, Self::Noted)
            }
            ForwardRequest::IssueTicket { .. } => matches!(self, Self::TicketIssued { .. }),
            ForwardRequest::Apply(_) => matches!(self, Self::Decided(_)),
            ForwardRequest::FinalizeUpgrade => matches!(self, Self::Finalized(_)),
            ForwardRequest::Join(_) => matches!(self, Self::Joined { .. }),
            ForwardRequest::TransferLeader(_) => matches!(self, Self::Leads { .. }),
            ForwardRequest::RevokeTicket { .. } => matches!(self, Self::TicketRevoked),
            ForwardRequest::LeaderView => matches!(self, Self::LeaderView(_)),
            ForwardRequest::Read(_) => matches!(self, Self::Read(_)),
        }
    }
}

/// Why a request that was sent to another node got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The request was certainly not delivered, so it is safe to send again.
    #[error("node {node_id} could not be reached: {reason}")]
    Unreachable {
        /// The other node.
        node_id: NodeId,
        /// What failed.
        reason: String,
    },
    /// The request may have been delivered and may still take effect.
    #[error("node {node_id} gave no answer: {reason}")]
    NoAnswer {
        /// The other node.
        node_id: NodeId,
        /// What failed.
        reason: String,
    },
}

/// Carries requests to another member.
pub trait Forwarder: Send + Sync + 'static {
    /// Sends a request to `leader`, and returns its reply. Ends within `timeout_ms`.
    ///
    /// # Errors
    /// The outer [`ForwardError`] means that no reply arrived. The inner error is the leader's refusal.
    fn forward(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<Result<ForwardReply, ClusterError>, ForwardError>>;
}

/// Sends control calls (changes of members, join tickets, cluster version or leader) to a member's control
/// actor. The target may be this node.
pub trait ControlPlane: Send + Sync + 'static {
    /// Sends `request` to the control actor of `leader`, and returns its reply. Returns within `timeout_ms`.
    ///
    /// # Errors
    ///
    /// The same as for [`Forwarder::forward`].
    fn call_leader(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<Result<ForwardReply, ClusterError>, ForwardError>>;

    /// Asks this node's control actor to bootstrap a cluster of this node alone.
    ///
    /// # Errors
    /// If the actor refuses, or the outcome is unknown.
    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>>;
}

/// Serves requests that another member forwarded.
pub trait ForwardHandler: Send + Sync + 'static {
    /// Serves one forwarded request on this node. The request is never forwarded a second time.
    ///
    /// # Errors
    ///
    /// [`ClusterError`], which wraps [`KvError::NotLeader`](aspen_model::KvError::NotLeader) if this node
    /// does not lead.
    fn handle(&self, request: ForwardRequest) -> BoxFuture<'_, Result<ForwardReply, ClusterError>>;

    /// Limits the total size of the requests that this node processes at once, per incoming stream. Further
    /// requests wait on the sending member.
    fn in_flight_max_bytes(&self) -> usize {
        usize::MAX
    }

    /// Asks the leader, on this node or another, to admit a node that has a ticket.
    ///
    /// # Errors
    /// [`ClusterError::JoinRefused`], or an error if no leader answers.
    fn join(&self, call: JoinCall) -> BoxFuture<'_, Result<NodeId, ClusterError>>;
}
