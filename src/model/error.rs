//! Why a read or a write failed. Each error has a stable code, a sentence, and what to do about it.
//!
//! They travel between nodes and are stored in the session table: new variants go to the end, and the fields of a
//! variant never change.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use super::{AuthError, ClusterVersion, JoinRefusal, NodeId, RestoreId, Revision};

/// How the reason of a [`KvError::NoQuorum`] begins if the backend is Hiqlite, whose cluster needs other advice.
const HIQLITE_UNAVAILABLE: &str = "Hiqlite is unavailable: ";

/// Where the leader is, as far as the answering node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHint {
    /// The leader's id.
    pub node_id: NodeId,
    /// Where its HTTP API listens.
    pub http_addr: Option<SocketAddr>,
}

/// Why a read or a write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum KvError {
    /// A key of no bytes.
    #[error("the key is empty")]
    EmptyKey,
    /// A key, prefix or bound over the limit.
    #[error("the key is too large: {bytes} bytes, and the limit is {max_bytes}")]
    KeyTooLarge {
        /// Its length.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// A value over the limit.
    #[error("the value is too large: {bytes} bytes, and the limit is {max_bytes}")]
    ValueTooLarge {
        /// Its length.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// Too many comparisons or operations in a transaction.
    #[error(
        "the transaction has too many comparisons or operations, in one list or in total: at least {ops}, and the limit is {max_ops}"
    )]
    TooManyOps {
        /// How many.
        ops: usize,
        /// The limit.
        max_ops: usize,
    },
    /// The request as a whole is over the limit.
    #[error("the write is too large: {bytes} bytes in total, and the limit is {max_bytes}")]
    RequestTooLarge {
        /// Its encoded length.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// Session sequences start at 1.
    #[error("the session's sequence is 0; sequences start at 1")]
    ZeroSequence,
    /// A sequence below the session's last one.
    #[error("sequence {sequence} was not applied again: the session has already applied sequence {last}")]
    SequenceTooOld {
        /// The sequence sent.
        sequence: u64,
        /// The last one applied.
        last: u64,
    },
    /// The session may have been forgotten, so the write may be a retry.
    #[error(
        "the session is unknown, and sessions up to revision {forgotten} have expired: this write may already have been applied"
    )]
    SessionExpired {
        /// A write whose `since` is at least this is taken as new.
        forgotten: Revision,
    },
    /// A read of a revision whose history is gone.
    #[error("revision {requested} has been compacted: the history starts at revision {compacted}")]
    Compacted {
        /// The revision asked for.
        requested: Revision,
        /// The oldest readable one.
        compacted: Revision,
    },
    /// A read of, or compaction to, a revision that is not there yet.
    #[error("revision {requested} is in the future; the current revision is {current}")]
    FutureRevision {
        /// The revision asked for.
        requested: Revision,
        /// The newest one.
        current: Revision,
    },
    /// This node could not reach the leader, but the caller may.
    #[error("this node is not the leader and could not forward the request to it: {reason}")]
    NotLeader {
        /// The leader.
        leader: LeaderHint,
        /// Why forwarding failed.
        reason: String,
    },
    /// No leader with a quorum showed up in time.
    #[error("no leader with a quorum for at least {}: {reason}", crate::duration::human_ms(*waited_ms))]
    NoQuorum {
        /// How long the request waited.
        waited_ms: u64,
        /// What was seen last.
        reason: String,
    },
    /// The request was begun, but its outcome was not learnt in time.
    #[error(
        "no response within {waited_ms} ms because the leader changed, was unreachable or was too slow: the request may or may not take effect"
    )]
    OutcomeUnknown {
        /// How long the request waited.
        waited_ms: u64,
    },
    /// The node belongs to no cluster.
    #[error("the node does not belong to a cluster yet")]
    NotInitialized,
    /// The node replays its log, or installs its first snapshot.
    #[error("the node is still replaying its log or installing its first snapshot")]
    Recovering,
    /// Too many requests at once.
    #[error("the node is overloaded: it is at its limit of {in_work} requests in flight")]
    Overloaded {
        /// How many are in work.
        in_work: usize,
    },
    /// The node stops, or a part of it failed for good.
    #[error("the node is stopping: {reason}")]
    Stopping {
        /// Why.
        reason: String,
    },
    /// The state could not be read.
    #[error("reading the state failed: {reason}")]
    Storage {
        /// The error of the storage engine.
        reason: String,
    },
    /// The chosen control backend has no such operation.
    #[error("the '{backend}' backend does not support {operation}")]
    UnsupportedByBackend {
        /// The backend.
        backend: String,
        /// The operation.
        operation: String,
    },
    /// A disk has too little room for what the write adds. Nothing was changed.
    #[error(
        "node {node_id} is out of storage space: {} free, {} reserved, and this request may need {}",
        ByteSize(*free_bytes),
        ByteSize(*kept_bytes),
        ByteSize(*needed_bytes)
    )]
    DiskFull {
        /// The node.
        node_id: NodeId,
        /// What is free there.
        free_bytes: u64,
        /// What must stay free for writes of this kind.
        kept_bytes: u64,
        /// By how much the write may grow the files.
        needed_bytes: u64,
    },
    /// A restore that was not told to replace keys found some. Nothing was changed.
    #[error("the store is not empty: it holds {} at revision {revision}, and the restore is not allowed to replace keys", key_count(*keys))]
    NotEmpty {
        /// The keys there are.
        keys: u64,
        /// The store's revision.
        revision: Revision,
    },
    /// A step of a restore that is not under way. What it had staged is gone; the keys are as they were.
    #[error(
        "restore {id} is not in progress: it was aborted, or another restore has started; no keys were changed"
    )]
    NoSuchRestore {
        /// The restore.
        id: RestoreId,
    },
    /// A chunk of a restore that cannot come next.
    #[error("received chunk {given} of the restore, but expected chunk {expected}")]
    RestoreOutOfOrder {
        /// The chunk that came.
        given: u64,
        /// The chunk that is missing.
        expected: u64,
    },
    /// As many backups are being made as the node makes at a time.
    #[error("the node is at its limit of {in_work} backup in progress")]
    BackupsFull {
        /// How many are in work.
        in_work: usize,
    },
    /// A step of a restore that holds something else than a backup does.
    #[error("the restore was refused: {reason}; no keys were changed")]
    BadRestore {
        /// What is wrong.
        reason: String,
    },
    /// A request that only the cluster itself makes.
    #[error("this request is internal to the leader; clients cannot send it")]
    NotForClients,
    /// Other writes came between, again and again. Nothing was changed.
    #[error("concurrent writes kept changing the keys that this write depends on for {waited_ms} ms")]
    Contended {
        /// How long it was tried.
        waited_ms: u64,
    },
    /// The disk of the answering node hangs. Nothing was changed.
    #[error(
        "the disk of node {node_id} is stalled: the I/O for this request did not finish within {waited_ms} ms"
    )]
    DiskStalled {
        /// The node.
        node_id: NodeId,
        /// How long its disk has been waited for.
        waited_ms: u64,
    },
    /// The node is no member any more. Nothing was changed.
    #[error("node {node_id} was removed from the cluster and no longer serves requests")]
    Removed {
        /// The node.
        node_id: NodeId,
    },
    /// Another member passed the write on to a leader that cannot read it, or does not allow it. Nothing was changed.
    #[error("the leader, node {node_id}, refused this write: {reason}")]
    LeaderVersion {
        /// The leader.
        node_id: NodeId,
        /// What is wrong with the write.
        reason: String,
    },
    /// The replies of other reads take up the memory for them.
    #[error("the node is overloaded: reads in progress and unsent replies have used up its {} of reply memory", ByteSize(*max_bytes as u64))]
    RepliesFull {
        /// The most it holds.
        max_bytes: usize,
    },
    /// The keys and values of a range are too many for one reply.
    #[error("the range is larger than the limit of {} for one reply", ByteSize(*max_bytes as u64))]
    RangeTooLarge {
        /// That bound.
        max_bytes: usize,
    },
    /// Too many changes lie between the revision asked for and the newest one.
    #[error("reading revision {requested} would scan more than {max_rows} later changes")]
    HistoryTooLong {
        /// The revision asked for.
        requested: Revision,
        /// How many one read goes through.
        max_rows: usize,
    },
    /// A request that makes no sense, or that a newer version would understand.
    #[error("invalid request: {reason}")]
    BadRequest {
        /// What is wrong with it.
        reason: String,
    },
    /// A key that a transaction writes more than once.
    #[error("the transaction puts key '{key}' twice, or both puts and deletes it")]
    DuplicateKey {
        /// The key, as far as it is text.
        key: String,
    },
    /// A put that keeps the value or the lease of a key that is not there. Nothing was changed.
    #[error("key '{key}' does not exist, so the put cannot keep its value or lease")]
    KeyNotFound {
        /// The key, as far as it is text.
        key: String,
    },
    /// A put that keeps the key's value, and brings another.
    #[error("the put sets ignore_value but also provides a value")]
    ValueProvided,
    /// A put that keeps the key's lease, and brings another.
    #[error("the put sets ignore_lease but also provides a lease")]
    LeaseProvided,
    /// A lease that was never granted, or has ended.
    #[error("the lease does not exist: it has expired, was revoked, or was never granted")]
    LeaseNotFound,
    /// A deletion of more than one write deletes. Nothing was changed.
    #[error(
        "the write would delete too much: the limit for one write is {max_keys} keys and {} of keys and values",
        ByteSize(*max_bytes as u64)
    )]
    DeletesTooMuch {
        /// Keys that one write deletes.
        max_keys: usize,
        /// Keys and values that one write deletes, in bytes.
        max_bytes: usize,
    },
    /// A transaction whose reply would be too long. Nothing was changed.
    #[error("the transaction's reply would exceed the limit of {}", ByteSize(*max_bytes as u64))]
    ReturnsTooMuch {
        /// Keys and values that a transaction returns, in bytes.
        max_bytes: usize,
    },
    /// A transaction that would look at too much. Nothing was changed.
    #[error("the transaction would read more than the limit of {} of keys and values", ByteSize(*max_bytes as u64))]
    ReadsTooMuch {
        /// Keys and values that a transaction goes through, in bytes.
        max_bytes: usize,
    },
    /// The cluster does not let a node in.
    #[error(transparent)]
    JoinRefused(JoinRefusal),
    /// A request that is newer than the cluster's version. Nothing was changed.
    #[error(
        "the request requires cluster version {needed}, but the cluster is at version {version}: {}",
        if outdated.is_empty() {
            "the upgrade is not finalized".to_owned()
        } else {
            format!("{} not upgraded yet", are(outdated))
        }
    )]
    ClusterVersion {
        /// The version that knows the request.
        needed: ClusterVersion,
        /// The cluster's.
        version: ClusterVersion,
        /// The members whose programs are not known to support it.
        outdated: BTreeSet<NodeId>,
    },
    /// A lease with an id that another one has.
    #[error("lease {id:x} already exists")]
    LeaseExists {
        /// The id.
        id: i64,
    },
    /// A lease that would last for ages.
    #[error("the lease TTL of {ttl_s} s exceeds the limit of {max_s} s")]
    LeaseTooLong {
        /// What was asked for.
        ttl_s: i64,
        /// The limit.
        max_s: i64,
    },
    /// No further lease is granted.
    #[error("the cluster has reached its limit of {max_count} leases")]
    TooManyLeases {
        /// The limit.
        max_count: u64,
    },
    /// Users and roles.
    #[error(transparent)]
    Auth(AuthError),
    /// A read missed its deadline on the answering node, whose disk is not known to hang.
    #[error(
        "node {node_id} did not finish the read within {waited_ms} ms: the node is too busy, lags behind the leader, or has slow storage"
    )]
    ReadTimedOut {
        /// The node.
        node_id: NodeId,
        /// How long the request waited.
        waited_ms: u64,
    },
    /// Other members refuse the answering node: it has lost data, or its program is too old. Nothing was changed.
    #[error("other members refuse node {node_id}: {reason}")]
    MemberRefused {
        /// The node.
        node_id: NodeId,
        /// Why they do, and how the node gets back into the cluster.
        reason: String,
    },
}

impl KvError {
    /// The [`Self::NoQuorum`] of a node that cannot reach its Hiqlite cluster, or finds no leader there.
    pub fn hiqlite_unavailable(waited_ms: u64, reason: &str) -> Self {
        Self::NoQuorum { waited_ms, reason: format!("{HIQLITE_UNAVAILABLE}{reason}") }
    }

    /// The error's stable name, for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::EmptyKey => "empty_key",
            Self::KeyTooLarge { .. } => "key_too_large",
            Self::ValueTooLarge { .. } => "value_too_large",
            Self::TooManyOps { .. } => "too_many_ops",
            Self::RequestTooLarge { .. } => "request_too_large",
            Self::ZeroSequence => "zero_sequence",
            Self::SequenceTooOld { .. } => "sequence_too_old",
            Self::SessionExpired { .. } => "session_expired",
            Self::Compacted { .. } => "compacted",
            Self::FutureRevision { .. } => "future_revision",
            Self::NotLeader { .. } => "not_leader",
            Self::NoQuorum { .. } => "no_quorum",
            Self::OutcomeUnknown { .. } => "outcome_unknown",
            Self::NotInitialized => "not_initialized",
            Self::Recovering => "recovering",
            Self::Overloaded { .. } => "overloaded",
            Self::Stopping { .. } => "stopping",
            Self::Storage { .. } => "storage",
            Self::UnsupportedByBackend { .. } => "unsupported_by_backend",
            Self::DiskFull { .. } => "disk_full",
            Self::NotEmpty { .. } => "not_empty",
            Self::NoSuchRestore { .. } => "no_such_restore",
            Self::RestoreOutOfOrder { .. } => "restore_out_of_order",
            Self::BackupsFull { .. } => "backups_full",
            Self::BadRestore { .. } => "bad_restore",
            Self::NotForClients => "not_for_clients",
            Self::Contended { .. } => "contended",
            Self::DiskStalled { .. } => "disk_stalled",
            Self::Removed { .. } => "removed",
            Self::LeaderVersion { .. } => "leader_version",
            Self::RepliesFull { .. } => "overloaded",
            Self::RangeTooLarge { .. } => "range_too_large",
            Self::HistoryTooLong { .. } => "history_too_long",
            Self::BadRequest { .. } => "bad_request",
            Self::DuplicateKey { .. } => "duplicate_key",
            Self::KeyNotFound { .. } => "key_not_found",
            Self::ValueProvided => "value_provided",
            Self::LeaseProvided => "lease_provided",
            Self::LeaseNotFound => "lease_not_found",
            Self::DeletesTooMuch { .. } => "deletes_too_much",
            Self::ReturnsTooMuch { .. } => "returns_too_much",
            Self::ReadsTooMuch { .. } => "reads_too_much",
            Self::JoinRefused(_) => "join_refused",
            Self::ClusterVersion { .. } => "cluster_version",
            Self::LeaseExists { .. } => "lease_exists",
            Self::LeaseTooLong { .. } => "lease_too_long",
            Self::TooManyLeases { .. } => "too_many_leases",
            Self::Auth(error) => error.code(),
            Self::ReadTimedOut { .. } => "read_timed_out",
            Self::MemberRefused { .. } => "member_refused",
        }
    }

    /// What the caller can do.
    pub fn action(&self) -> &'static str {
        match self {
            Self::EmptyKey => "send a key of at least one byte",
            Self::KeyTooLarge { .. } => "shorten the key",
            Self::ValueTooLarge { .. } => "split the value over several keys",
            Self::TooManyOps { .. } | Self::RequestTooLarge { .. } => "split the write into smaller ones",
            Self::ZeroSequence => "number the session's writes from 1",
            Self::SequenceTooOld { .. } => "use a new sequence number for each new write",
            Self::SessionExpired { .. } => {
                "if this write was never sent before, send it with `since` set to a revision read just now; otherwise read the keys to see whether it took effect"
            }
            Self::Compacted { .. } => "use a newer revision",
            Self::FutureRevision { .. } => "use a revision that exists",
            Self::NotLeader { .. } => "send the request to the leader, or try again",
            Self::NoQuorum { reason, .. } if reason.starts_with(HIQLITE_UNAVAILABLE) => {
                "check that a majority of Hiqlite's voters is running and reachable, and that all nodes agree on hiqlite.tls and the secrets"
            }
            Self::NoQuorum { .. } => {
                "restart or reconnect members until a majority of the voters can reach each other. Only if a majority is permanently lost, stop a surviving node and run `aspen-node recover --data-dir DIR` with its data directory"
            }
            Self::OutcomeUnknown { .. } => {
                "retry with the same session and sequence, or read the keys to see whether it took effect"
            }
            Self::NotInitialized => {
                "`aspen status` (GET /cluster) shows what this node is waiting for, and how to bootstrap or join a cluster"
            }
            Self::Recovering | Self::Overloaded { .. } | Self::Contended { .. } => "try again in a moment",
            Self::RepliesFull { .. } => "try again in a moment, and read fewer keys at a time",
            Self::RangeTooLarge { .. } => "set a limit, and read the range in pages",
            Self::HistoryTooLong { .. } => "read a newer revision, or a smaller range",
            Self::Stopping { .. } => "use another member, or wait until this one has restarted",
            Self::Storage { .. } => "check the node's log and its storage",
            Self::UnsupportedByBackend { .. } => "use the 'raft' backend for this operation",
            Self::DiskFull { .. } => {
                "free or add space on that node, or delete keys in small batches and compact the history; reads continue, and writes resume automatically once there is space"
            }
            Self::NotEmpty { .. } => {
                "restore into an empty cluster, or back up the existing keys and restore with `--replace` (\"replace\": true)"
            }
            Self::NoSuchRestore { .. } => "start the restore again, and run only one at a time",
            Self::BackupsFull { .. } => "wait for it to finish, or use another member",
            Self::DiskStalled { .. } => {
                "use another member; check that node's disk and kernel log, and restart the node on another disk if this one does not recover"
            }
            Self::ReadTimedOut { .. } => {
                "try again, read a smaller range, or use another member; if it persists, check `aspen status` and that node's CPU and storage"
            }
            Self::Removed { .. } => {
                "use another member; to add this machine again, stop the node, run `aspen ticket new` on a member, and start the node on an empty data directory with `--join TICKET`"
            }
            Self::MemberRefused { .. } => "use another member",
            Self::LeaderVersion { .. } => "upgrade all nodes to the same version, then retry",
            Self::NotForClients => "use POST /tickets or POST /change-membership",
            Self::RestoreOutOfOrder { .. } => "send the chunks in order",
            Self::BadRequest { .. } => "correct the request, or upgrade all nodes to the client's version",
            Self::DuplicateKey { .. } => "write each key only once in a transaction",
            Self::KeyNotFound { .. } => "put the key with a value first",
            Self::ValueProvided => "omit either the value or ignore_value",
            Self::LeaseProvided => "omit either the lease or ignore_lease",
            Self::LeaseNotFound => "it has expired or was revoked: grant a new lease",
            Self::LeaseExists { .. } => "omit the ID, so that the cluster chooses one",
            Self::LeaseTooLong { .. } => "use a shorter TTL, or put the key without a lease",
            Self::TooManyLeases { .. } => "revoke unused leases, or attach several keys to one lease",
            Self::Auth(error) => error.action(),
            Self::DeletesTooMuch { .. } => "delete a smaller range at a time",
            Self::ReturnsTooMuch { .. } => "set a limit, or read the keys in separate requests",
            Self::ReadsTooMuch { .. } => {
                "compare and read smaller ranges, or read the keys in separate requests"
            }
            Self::JoinRefused(refusal) => refusal.action(),
            Self::ClusterVersion { outdated, .. } if outdated.is_empty() => {
                "run `aspen upgrade finalize`, which rules out a downgrade, or retry after the downgrade window that `aspen status` shows"
            }
            Self::ClusterVersion { .. } => {
                "upgrade those nodes, or remove them if they are permanently lost, then run `aspen upgrade finalize`, which rules out a downgrade"
            }
            Self::BadRestore { .. } => {
                "check the backup with `aspen backup --check FILE`; the next restore, or an abort, discards the staged keys"
            }
        }
    }

    /// The codes of errors whose cause lies in the cluster and not in the request.
    pub const TRANSIENT_CODES: [&str; 12] = [
        "not_leader",
        "no_quorum",
        "outcome_unknown",
        "not_initialized",
        "recovering",
        "overloaded",
        "contended",
        "stopping",
        "disk_stalled",
        "read_timed_out",
        "removed",
        "member_refused",
    ];

    /// Whether a caller that sends the request to another member, or again, may be served.
    pub fn is_transient(&self) -> bool {
        Self::TRANSIENT_CODES.contains(&self.code())
    }
}

pub(super) fn bad(reason: String) -> KvError {
    KvError::BadRequest { reason }
}

/// A number of keys in words: "1 key", "2 keys".
pub fn key_count(count: u64) -> String {
    if count == 1 { "1 key".to_owned() } else { format!("{count} keys") }
}

pub(crate) fn list(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// "node 1 is", or "nodes 1 and 2 are".
pub(super) fn are(nodes: &BTreeSet<NodeId>) -> String {
    if nodes.len() == 1 { format!("node {} is", list(nodes)) } else { format!("nodes {} are", list(nodes)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_codes_are_those_of_errors() {
        let leader = LeaderHint { node_id: NodeId(1), http_addr: None };
        let (node_id, waited_ms, reason) = (NodeId(1), 5, String::new);
        for error in [
            KvError::NotLeader { leader, reason: reason() },
            KvError::NoQuorum { waited_ms, reason: reason() },
            KvError::OutcomeUnknown { waited_ms },
            KvError::NotInitialized,
            KvError::Recovering,
            KvError::Overloaded { in_work: 1 },
            KvError::RepliesFull { max_bytes: 1 },
            KvError::Contended { waited_ms },
            KvError::Stopping { reason: reason() },
            KvError::DiskStalled { node_id, waited_ms },
            KvError::ReadTimedOut { node_id, waited_ms },
            KvError::Removed { node_id },
            KvError::MemberRefused { node_id, reason: reason() },
        ] {
            assert!(error.is_transient(), "{error}");
        }
        for error in [KvError::EmptyKey, KvError::RangeTooLarge { max_bytes: 1 }] {
            assert!(!error.is_transient(), "{error}");
        }
    }
}
