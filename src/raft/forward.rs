//! What a member asks of the leader on behalf of its clients, and the two sides of asking.
//!
//! The service sends the requests of reads, writes and leases through [`Forwarder`], and control calls through
//! [`ControlPlane`]. It serves both as a [`ForwardHandler`].

use aspen_membership::application::{ApplyCall, Decision};
use aspen_model::json::FinalizedForm;
use aspen_model::{
    ClusterError, ClusterStatus, DiskStatus, JoinCall, LeaderView, MembershipChange, MembershipChanged,
    NodeId, Peer, Reply, SecretHash, TicketId,
};
use aspen_store::apply::lease_clock::{IdleLeases, LeaseTime};
use aspen_store::types::{LogId, Proposal, Vote};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::leader_read::{LeaderRead, LeaderReadReply};

/// Longest write that counts as small, which covers locks, leader records and most objects of Kubernetes. Small writes
/// do not wait behind larger ones on their way to the leader.
pub const SMALL_WRITE_MAX_BYTES: usize = 16 * 1024;

/// A request that only the leader can serve, or the one that it sends to its followers.
///
/// The order of the variants must stay stable. So must the names in control calls and their replies, which travel as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ForwardRequest {
    /// Commit and apply an encoded request.
    Propose(Proposal),
    /// Confirm leadership with a quorum and name the index that a linearizable read must wait for. The node that asks says
    /// what it has voted since the read began, and so is one of the quorum.
    ReadIndex(Option<(NodeId, Vote)>),
    /// Start the time of leases anew.
    RenewLeases(Vec<i64>),
    /// Say what is left of a lease.
    LeaseTime(i64),
    /// Add a node without a vote.
    AddLearner(Peer),
    /// Change voters and members.
    ChangeMembership(MembershipChange),
    /// Note how a member's disk is, by its own word.
    ReportDisk {
        /// The member.
        node_id: NodeId,
        /// Its disk.
        status: DiskStatus,
    },
    /// Take tickets with this secret.
    IssueTicket {
        /// Its hash.
        hash: SecretHash,
        /// For how long.
        ttl_ms: u64,
        /// How many nodes may come in with it.
        uses: u32,
    },
    /// Let a node in that has a ticket.
    Join(JoinCall),
    /// Hand the leadership over, to a certain voter or to the best.
    TransferLeader(Option<NodeId>),
    /// Revoke a ticket. Nodes that joined with it stay members.
    RevokeTicket {
        /// The ticket.
        id: TicketId,
    },
    /// Say what only a leader knows.
    LeaderView,
    /// Like `RenewLeases`, from a follower that counts towards the majority as in `ReadIndex`. It needs cluster version 2.
    RenewLeasesWithVote(Vec<i64>, (NodeId, Vote)),
    /// Read for a member that lags. Release 7a7473f drops the stream that carries it, so it needs its own.
    Read(LeaderRead),
    /// Say how long leases have been idle. It needs cluster version 3.
    IdleLeases,
    /// From the leader of three voters to the other two: it has flushed its log up to this entry of its own term. It needs
    /// cluster version 3.
    LeaderFlushed(LogId),
    /// Add a learner, and record that it replaces a member. It needs cluster version 4.
    AddSuccessor {
        /// The member that is to leave.
        old: NodeId,
        /// The learner.
        new: Peer,
    },
    /// Decide on a machine's application.
    Apply(Box<ApplyCall>),
    /// Like `ChangeMembership`, from the leader's own reconciler. It bars no key.
    Reconcile(MembershipChange),
    /// End the rollback window. The leader must support cluster version 4.
    FinalizeUpgrade,
}

impl ForwardRequest {
    /// Whether it changes members, tickets, the version or the leader, and therefore goes to the leader's control actor.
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
            // The leader admits writes by the disk reports, and stale reads depend on its view.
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

/// The leader's answer; its variant follows that of the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ForwardReply {
    /// The request was applied (or refused by the state machine, which is in the error).
    Proposed {
        /// Where it is in the log.
        index: u64,
        /// What it has done.
        reply: Reply,
    },
    /// The log index to wait for.
    ReadIndex(u64),
    /// The time to live of each lease in seconds; 0 where it does not exist.
    LeasesRenewed(Vec<u64>),
    /// What is left of the lease; none if it does not exist.
    LeaseTime(Option<LeaseTime>),
    /// The membership after the change.
    Membership(MembershipChanged),
    /// The report was noted.
    Noted,
    /// Tickets with the secret are taken.
    TicketIssued {
        /// Until then, in milliseconds of the Unix epoch.
        expires_at_ms: u64,
    },
    /// The node was let in.
    Joined {
        /// Its id.
        node_id: NodeId,
    },
    /// The leadership was handed over.
    Leads {
        /// Who leads.
        node_id: NodeId,
    },
    /// The ticket is taken no more.
    TicketRevoked,
    /// What only a leader knows.
    LeaderView(LeaderView),
    /// What the leader has read.
    Read(Box<LeaderReadReply>),
    /// How long leases have been idle.
    IdleLeases(IdleLeases),
    /// The answer to an application.
    Decided(Decision),
    /// The upgrade is final.
    Finalized(FinalizedForm),
}

impl ForwardReply {
    /// Whether this is the reply to such a request, and not to another one.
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

/// The request got no answer from the other node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// It certainly was not delivered: it is safe to send elsewhere.
    #[error("node {node_id} could not be reached: {reason}")]
    Unreachable {
        /// The other node.
        node_id: NodeId,
        /// What failed.
        reason: String,
    },
    /// It may have been delivered and may still take effect.
    #[error("node {node_id} gave no answer: {reason}")]
    NoAnswer {
        /// The other node.
        node_id: NodeId,
        /// What failed.
        reason: String,
    },
}

/// Carries requests to another member.
#[async_trait]
pub trait Forwarder: Send + Sync + 'static {
    /// Asks `leader`. Ends within `timeout_ms`.
    ///
    /// # Errors
    /// [`ForwardError`] outside, if there is no answer; that of the leader inside.
    async fn forward(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> Result<Result<ForwardReply, ClusterError>, ForwardError>;
}

/// Carries control calls to the control actors of members, this node's included.
#[async_trait]
pub trait ControlPlane: Send + Sync + 'static {
    /// Calls the control actor of `leader`. Ends within `timeout_ms`.
    ///
    /// # Errors
    /// Like [`Forwarder::forward`].
    async fn call_leader(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> Result<Result<ForwardReply, ClusterError>, ForwardError>;

    /// Has this node's control actor make a cluster of this node alone.
    ///
    /// # Errors
    /// The refusal, or that the outcome is unknown.
    async fn init(&self) -> Result<ClusterStatus, ClusterError>;
}

/// Serves requests that another member forwarded.
#[async_trait]
pub trait ForwardHandler: Send + Sync + 'static {
    /// Serves one request here and now: it is never forwarded a second time.
    ///
    /// # Errors
    /// [`ClusterError`]; [`KvError::NotLeader`](aspen_model::KvError::NotLeader) in it, if this node does not lead.
    async fn handle(&self, request: ForwardRequest) -> Result<ForwardReply, ClusterError>;

    /// Has the leader, wherever it is, let a node in that has a ticket.
    ///
    /// # Errors
    /// [`ClusterError::JoinRefused`], and those of asking the leader.
    async fn join(&self, call: JoinCall) -> Result<NodeId, ClusterError>;
}
