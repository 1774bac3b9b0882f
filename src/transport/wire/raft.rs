//! Raft's requests and replies as they are sent between nodes, and their conversions from and to openraft's
//! types.
//!
//! openraft changes its messages from one version to the next, but members of different releases must
//! understand each other. So only these types are encoded. Each conversion names every field, and stops
//! compiling if openraft adds one.
//!
//! # Invariants
//! The encoding must stay stable. That includes the log IDs, votes and entries inside, which are also stored
//! on disk. `transport/tests/samples.rs` compares all of it with the bytes that release 0.1.4 sends.

use aspen_model::NodeId;
use aspen_store::types::{Entry, LogId, TypeConfig, Vote};
use openraft::raft::{self, AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError};
use serde::{Deserialize, Serialize};

/// The wire form of Raft's AppendEntries request. It is a heartbeat if it has no entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
}

impl From<AppendEntriesRequest<TypeConfig>> for AppendRequest {
    fn from(request: AppendEntriesRequest<TypeConfig>) -> Self {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

impl From<AppendRequest> for AppendEntriesRequest<TypeConfig> {
    fn from(AppendRequest { vote, prev_log_id, entries, leader_commit }: AppendRequest) -> Self {
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

/// The last entry that the follower has accepted, or why it has refused the request.
pub(crate) type AppendReply = Result<Option<LogId>, AppendRefusal>;

/// Why a follower has refused an [`AppendRequest`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendRefusal {
    /// The follower's log lacks the entry that precedes the request's entries.
    Conflict(LogId),
    /// The follower has a later vote than the request's. Holds the follower's vote.
    HigherVote(Vote),
}

pub(crate) fn append_reply(result: AppendResult<TypeConfig>) -> AppendReply {
    result.map_err(|error| match error {
        // openraft's hint of where the logs diverge is not sent. Without it, the leader finds the common
        // prefix by a binary search.
        AppendError::Conflict { log_id, hint: _ } => AppendRefusal::Conflict(log_id),
        AppendError::HigherVote(vote) => AppendRefusal::HigherVote(vote),
    })
}

pub(crate) fn append_result(reply: AppendReply) -> AppendResult<TypeConfig> {
    reply.map_err(|refusal| match refusal {
        AppendRefusal::Conflict(log_id) => AppendError::Conflict { log_id, hint: None },
        AppendRefusal::HigherVote(vote) => AppendError::HigherVote(vote),
    })
}

/// A candidate's request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader has asked the candidate to take over. If so, the voter does not wait for that
    /// leader's lease to expire.
    is_transfer: bool,
}

impl From<raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: raft::VoteRequest<TypeConfig>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteRequest {
    /// Converts this message into openraft's vote request. `own` is the current Raft vote of the node that
    /// received the message.
    ///
    /// openraft honours a leadership transfer only if the request's `leadership_transfer_from` equals the
    /// receiver's current vote. The wire message has only the flag `is_transfer`, so this sets that field to
    /// `own`. If the receiver has already reached the candidate's term, the transfer is outdated, and the
    /// field is `None`.
    pub(crate) fn for_voter(self, own: Vote) -> raft::VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, is_transfer } = self;
        let counts = is_transfer && own.leader_id().term < vote.leader_id().term;
        raft::VoteRequest { vote, last_log_id, leadership_transfer_from: counts.then_some(own) }
    }
}

/// A voter's reply to a [`VoteRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    vote: Vote,
    vote_granted: bool,
    last_log_id: Option<LogId>,
}

impl From<raft::VoteResponse<TypeConfig>> for VoteReply {
    fn from(raft::VoteResponse { vote, vote_granted, last_log_id }: raft::VoteResponse<TypeConfig>) -> Self {
        Self { vote, vote_granted, last_log_id }
    }
}

impl From<VoteReply> for raft::VoteResponse<TypeConfig> {
    fn from(VoteReply { vote, vote_granted, last_log_id }: VoteReply) -> Self {
        Self { vote, vote_granted, last_log_id }
    }
}

/// A leader's notice to all voters that it transfers its leadership.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from: Vote,
    to: NodeId,
    last_log_id: Option<LogId>,
}

impl From<raft::TransferLeaderRequest<TypeConfig>> for TransferRequest {
    fn from(request: raft::TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: *request.from_leader(),
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().copied(),
        }
    }
}

impl From<TransferRequest> for raft::TransferLeaderRequest<TypeConfig> {
    fn from(TransferRequest { from, to, last_log_id }: TransferRequest) -> Self {
        Self::new(from, to, last_log_id)
    }
}

/// A voter's reply to a [`TransferRequest`].
pub(crate) type TransferReply = Result<(), TransferRefusal>;

/// Why the node that was chosen as the next leader in a leadership transfer does not start an election.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransferRefusal {
    /// The chosen node already follows another leader.
    VoteChanged { expected: Vote, actual: Vote },
    /// The chosen node has not flushed the leader's last log entry in time.
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

impl From<TransferLeaderError<TypeConfig>> for TransferRefusal {
    fn from(error: TransferLeaderError<TypeConfig>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected, actual }
            }
        }
    }
}

impl From<TransferRefusal> for TransferLeaderError<TypeConfig> {
    fn from(refusal: TransferRefusal) -> Self {
        match refusal {
            TransferRefusal::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferRefusal::LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}

/// The answer to a snapshot: the receiver's current vote, or why the transfer has failed. If that vote is
/// later than the sender's, the snapshot was not installed.
pub(crate) type SnapshotReply = Result<Vote, String>;
