//! Why a read or a write failed. Each error has a stable code, a message, and advice on what to do.
//!
//! The errors are sent between nodes, and stored with client sessions to answer retries. So new variants go
//! to the end, and the fields of a variant never change.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use super::{AuthError, ClusterVersion, JoinRefusal, NodeId, RestoreId, Revision, code};

/// Where the leader is, as far as the answering node knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderHint {
    /// The leader's id.
    pub node_id: NodeId,
    /// The address of the leader's HTTP API, if known.
    pub http_addr: Option<SocketAddr>,
}

/// Why a read or a write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KvError {
    /// The key is empty.
    #[error("the key is empty")]
    EmptyKey,
    /// A key, a prefix or the end of a range is longer than the limit.
    #[error("the key is too large: {bytes} bytes, and the limit is {max_bytes}")]
    KeyTooLarge {
        /// The length of the key, prefix or range end.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// A value over the limit.
    #[error("the value is too large: {bytes} bytes, and the limit is {max_bytes}")]
    ValueTooLarge {
        /// The length of the value.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// Too many comparisons or operations in a transaction.
    #[error(
        "the transaction has too many comparisons or operations, in one list or in total: at least {ops}, and the limit is {max_ops}"
    )]
    TooManyOps {
        /// The number of comparisons or operations, or a lower bound for it.
        ops: usize,
        /// The limit.
        max_ops: usize,
    },
    /// The total size of the write request exceeds the limit.
    #[error("the write is too large: {bytes} bytes in total, and the limit is {max_bytes}")]
    RequestTooLarge {
        /// The encoded size of the request.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// The write has the sequence number 0, but a session's sequence numbers start at 1.
    #[error("the session's sequence is 0; sequences start at 1")]
    ZeroSequence,
    /// The write's sequence number is below the last one that its session has applied.
    #[error("sequence {sequence} was not applied again: the session has already applied sequence {last}")]
    SequenceTooOld {
        /// The sequence number of the refused write.
        sequence: u64,
        /// The last sequence number that the session has applied.
        last: u64,
    },
    /// The write's session is unknown, and may have expired. The write is refused, because it may be a retry
    /// of one that was already applied.
    #[error(
        "the session is unknown, and sessions up to revision {forgotten} have expired: this write may already have been applied"
    )]
    SessionExpired {
        /// The revision up to which sessions have expired. A write in an unknown session is accepted as new
        /// only if its `since` is at least this revision. `since` is a revision that the client saw before it
        /// first sent the write.
        forgotten: Revision,
    },
    /// The requested revision has been compacted.
    #[error("revision {requested} has been compacted: the history starts at revision {compacted}")]
    Compacted {
        /// The revision asked for.
        requested: Revision,
        /// The oldest revision that can still be read.
        compacted: Revision,
    },
    /// A read or a compaction names a revision that does not exist yet.
    #[error("revision {requested} is in the future; the current revision is {current}")]
    FutureRevision {
        /// The revision asked for.
        requested: Revision,
        /// The store's current revision.
        current: Revision,
    },
    /// This node is not the leader, and could not forward the request. The caller may be able to reach the
    /// leader directly.
    #[error("this node is not the leader and could not forward the request to it: {reason}")]
    NotLeader {
        /// The leader.
        leader: LeaderHint,
        /// Why forwarding failed.
        reason: String,
    },
    /// No leader with a quorum was found in time.
    #[error("no leader with a quorum for at least {}: {reason}", crate::duration::human_ms(*waited_ms))]
    NoQuorum {
        /// How long the request waited.
        waited_ms: u64,
        /// The last failure that the node observed.
        reason: String,
    },
    /// The request was started, but its outcome was not known before the timeout. It may still take effect.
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
    /// The node is still replaying its log, or installing its first snapshot.
    #[error("the node is still replaying its log or installing its first snapshot")]
    Recovering,
    /// The node is at its limit of requests in flight.
    #[error("the node is overloaded: it is at its limit of {in_work} requests in flight")]
    Overloaded {
        /// The number of requests in flight, which is the limit.
        in_work: usize,
    },
    /// The node is stopping, or one of its components has failed permanently.
    #[error("the node is stopping: {reason}")]
    Stopping {
        /// Why it is stopping.
        reason: String,
    },
    /// The state could not be read.
    #[error("reading the state failed: {reason}")]
    Storage {
        /// The error of the storage engine.
        reason: String,
    },
    /// The configured backend does not support the operation.
    #[error("the '{backend}' backend does not support {operation}")]
    UnsupportedByBackend {
        /// The backend.
        backend: String,
        /// The operation.
        operation: String,
    },
    /// A node has too little disk space for the write. Nothing was changed.
    #[error(
        "node {node_id} is out of storage space: {} free, {} reserved, and this request may need {}",
        ByteSize(*free_bytes),
        ByteSize(*kept_bytes),
        ByteSize(*needed_bytes)
    )]
    DiskFull {
        /// The node that lacks disk space.
        node_id: NodeId,
        /// The free space on its disk.
        free_bytes: u64,
        /// The free space that the node reserves, and that this kind of write must not use.
        kept_bytes: u64,
        /// An upper estimate of the disk space that the write needs.
        needed_bytes: u64,
    },
    /// A restore was refused, because the store has keys and the request did not allow replacing them.
    /// Nothing was changed.
    #[error("the store is not empty: it holds {} at revision {revision}, and the restore is not allowed to replace keys", key_count(*keys))]
    NotEmpty {
        /// The number of keys in the store.
        keys: u64,
        /// The store's revision.
        revision: Revision,
    },
    /// The request belongs to a restore that is no longer in progress: it was aborted, or another restore has
    /// started. The data that it had uploaded is discarded, and the store's keys are unchanged.
    #[error(
        "restore {id} is not in progress: it was aborted, or another restore has started; no keys were changed"
    )]
    NoSuchRestore {
        /// The ID of the restore that the request belongs to.
        id: RestoreId,
    },
    /// A chunk of a restore arrived out of order.
    #[error("received chunk {given} of the restore, but expected chunk {expected}")]
    RestoreOutOfOrder {
        /// The number of the chunk that arrived.
        given: u64,
        /// The number of the chunk that must come next.
        expected: u64,
    },
    /// The node is at its limit of concurrent backups.
    #[error("the node is at its limit of {in_work} backup in progress")]
    BackupsFull {
        /// The number of backups in progress.
        in_work: usize,
    },
    /// A restore request holds data that cannot come from a valid backup.
    #[error("the restore was refused: {reason}; no keys were changed")]
    BadRestore {
        /// What is wrong.
        reason: String,
    },
    /// A client sent a request that only the cluster itself may make.
    #[error("this request is internal to the leader; clients cannot send it")]
    NotForClients,
    /// Concurrent writes kept changing the keys that this write depends on. Nothing was changed.
    #[error("concurrent writes kept changing the keys that this write depends on for {waited_ms} ms")]
    Contended {
        /// How long the write was retried.
        waited_ms: u64,
    },
    /// The disk of the answering node hangs. Nothing was changed.
    #[error(
        "the disk of node {node_id} is stalled: the I/O for this request did not finish within {waited_ms} ms"
    )]
    DiskStalled {
        /// The node whose disk hangs.
        node_id: NodeId,
        /// How long the request waited for the disk.
        waited_ms: u64,
    },
    /// The node is no longer a member. Nothing was changed.
    #[error("node {node_id} was removed from the cluster and no longer serves requests")]
    Removed {
        /// The node that was removed from the cluster.
        node_id: NodeId,
    },
    /// A member forwarded the write to a leader that cannot decode it, or does not allow it. Nothing was
    /// changed.
    #[error("the leader, node {node_id}, refused this write: {reason}")]
    LeaderVersion {
        /// The leader.
        node_id: NodeId,
        /// What is wrong with the write.
        reason: String,
    },
    /// The node is overloaded: other reads and their unsent replies have used up the memory that it allows
    /// for replies.
    #[error("the node is overloaded: reads in progress and unsent replies have used up its {} of reply memory", ByteSize(*max_bytes as u64))]
    RepliesFull {
        /// The node's memory limit for replies.
        max_bytes: usize,
    },
    /// The keys and values in the requested range exceed the size limit for one reply.
    #[error("the range is larger than the limit of {} for one reply", ByteSize(*max_bytes as u64))]
    RangeTooLarge {
        /// The limit for one reply.
        max_bytes: usize,
    },
    /// The read would have to scan too many changes between the requested revision and the newest one.
    #[error("reading revision {requested} would scan more than {max_rows} later changes")]
    HistoryTooLong {
        /// The revision asked for.
        requested: Revision,
        /// The most changes that one read may scan.
        max_rows: usize,
    },
    /// The request is invalid, or only a newer version understands it.
    #[error("invalid request: {reason}")]
    BadRequest {
        /// What is wrong with it.
        reason: String,
    },
    /// A transaction puts the same key twice, or both puts and deletes it.
    #[error("the transaction puts key '{key}' twice, or both puts and deletes it")]
    DuplicateKey {
        /// The key, with any bytes that are not UTF-8 replaced.
        key: String,
    },
    /// A put asks to keep the value or the lease of a key that does not exist. Nothing was changed.
    #[error("key '{key}' does not exist, so the put cannot keep its value or lease")]
    KeyNotFound {
        /// The key, with any bytes that are not UTF-8 replaced.
        key: String,
    },
    /// A put sets `ignore_value`, but also provides a value.
    #[error("the put sets ignore_value but also provides a value")]
    ValueProvided,
    /// A put sets `ignore_lease`, but also provides a lease.
    #[error("the put sets ignore_lease but also provides a lease")]
    LeaseProvided,
    /// The lease does not exist: it has expired, was revoked, or was never granted.
    #[error("the lease does not exist: it has expired, was revoked, or was never granted")]
    LeaseNotFound,
    /// The write would delete more than the limit for one write. Nothing was changed.
    #[error(
        "the write would delete too much: the limit for one write is {max_keys} keys and {} of keys and values",
        ByteSize(*max_bytes as u64)
    )]
    DeletesTooMuch {
        /// The most keys that one write may delete.
        max_keys: usize,
        /// The most bytes of keys and values that one write may delete.
        max_bytes: usize,
    },
    /// The transaction's reply would exceed the size limit. Nothing was changed.
    #[error("the transaction's reply would exceed the limit of {}", ByteSize(*max_bytes as u64))]
    ReturnsTooMuch {
        /// The most bytes of keys and values that a transaction may return.
        max_bytes: usize,
    },
    /// A transaction would scan more data than the limit. Nothing was changed.
    #[error("the transaction would read more than the limit of {} of keys and values", ByteSize(*max_bytes as u64))]
    ReadsTooMuch {
        /// The most bytes of keys and values that a transaction may scan.
        max_bytes: usize,
    },
    /// The cluster refused to admit a node.
    #[error(transparent)]
    JoinRefused(JoinRefusal),
    /// The request needs a newer cluster version than the cluster has. Nothing was changed.
    #[error(
        "the request requires cluster version {needed}, but the cluster is at version {version}: {}",
        if outdated.is_empty() {
            "the upgrade is not finalized".to_owned()
        } else {
            format!("{} not upgraded yet", are(outdated))
        }
    )]
    ClusterVersion {
        /// The cluster version that the request needs.
        needed: ClusterVersion,
        /// The cluster's current version.
        version: ClusterVersion,
        /// The members whose builds are not known to support the needed version.
        outdated: BTreeSet<NodeId>,
    },
    /// A lease with the requested ID already exists.
    #[error("lease {id:x} already exists")]
    LeaseExists {
        /// The requested lease ID.
        id: i64,
    },
    /// The lease's TTL exceeds the limit.
    #[error("the lease TTL of {ttl_s} s exceeds the limit of {max_s} s")]
    LeaseTooLong {
        /// The requested TTL.
        ttl_s: i64,
        /// The limit.
        max_s: i64,
    },
    /// The cluster has reached its limit of leases.
    #[error("the cluster has reached its limit of {max_count} leases")]
    TooManyLeases {
        /// The limit.
        max_count: u64,
    },
    /// An error of authentication or permissions, or of a change to users, roles or clients.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The answering node did not finish a read before its deadline, although the node's disk is not known to
    /// be stalled.
    #[error(
        "node {node_id} did not finish the read within {waited_ms} ms: the node is too busy, lags behind the leader, or has slow storage"
    )]
    ReadTimedOut {
        /// The node on which the read timed out.
        node_id: NodeId,
        /// How long the request waited.
        waited_ms: u64,
    },
    /// Other members refuse the answering node, because it has lost data, its data is wrong, or its build is
    /// too old. Nothing was changed.
    #[error("other members refuse node {node_id}: {reason}")]
    MemberRefused {
        /// The answering node, which the other members refuse.
        node_id: NodeId,
        /// Why the members refuse the node, and how it gets back into the cluster.
        reason: String,
    },
}

/// Begins the `reason` of a `KvError::NoQuorum` of the backend `hiqlite`, for which `KvError::action` has its
/// own advice. Members exchange that variant in postcard, so it cannot get a field for the backend.
const HIQLITE_UNAVAILABLE: &str = "Hiqlite is unavailable: ";

impl KvError {
    /// Builds the [`Self::NoQuorum`] error for a node that cannot reach its Hiqlite cluster, or finds no
    /// leader there.
    pub fn hiqlite_unavailable(waited_ms: u64, reason: &str) -> Self {
        Self::NoQuorum { waited_ms, reason: format!("{HIQLITE_UNAVAILABLE}{reason}") }
    }

    /// The error's stable name, for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::EmptyKey => "empty_key",
            Self::KeyTooLarge { .. } => code::KEY_TOO_LARGE,
            Self::ValueTooLarge { .. } => code::VALUE_TOO_LARGE,
            Self::TooManyOps { .. } => code::TOO_MANY_OPS,
            Self::RequestTooLarge { .. } => code::REQUEST_TOO_LARGE,
            Self::ZeroSequence => "zero_sequence",
            Self::SequenceTooOld { .. } => "sequence_too_old",
            Self::SessionExpired { .. } => code::SESSION_EXPIRED,
            Self::Compacted { .. } => code::COMPACTED,
            Self::FutureRevision { .. } => code::FUTURE_REVISION,
            Self::NotLeader { .. } => code::NOT_LEADER,
            Self::NoQuorum { .. } => code::NO_QUORUM,
            Self::OutcomeUnknown { .. } => code::OUTCOME_UNKNOWN,
            Self::NotInitialized => code::NOT_INITIALIZED,
            Self::Recovering => code::RECOVERING,
            Self::Overloaded { .. } => code::OVERLOADED,
            Self::Stopping { .. } => code::STOPPING,
            Self::Storage { .. } => code::STORAGE,
            Self::UnsupportedByBackend { .. } => code::UNSUPPORTED_BY_BACKEND,
            Self::DiskFull { .. } => code::DISK_FULL,
            Self::NotEmpty { .. } => code::NOT_EMPTY,
            Self::NoSuchRestore { .. } => "no_such_restore",
            Self::RestoreOutOfOrder { .. } => "restore_out_of_order",
            Self::BackupsFull { .. } => code::BACKUPS_FULL,
            Self::BadRestore { .. } => "bad_restore",
            Self::NotForClients => "not_for_clients",
            Self::Contended { .. } => code::CONTENDED,
            Self::DiskStalled { .. } => code::DISK_STALLED,
            Self::Removed { .. } => code::REMOVED,
            Self::LeaderVersion { .. } => "leader_version",
            Self::RepliesFull { .. } => code::OVERLOADED,
            Self::RangeTooLarge { .. } => "range_too_large",
            Self::HistoryTooLong { .. } => "history_too_long",
            Self::BadRequest { .. } => code::BAD_REQUEST,
            Self::DuplicateKey { .. } => "duplicate_key",
            Self::KeyNotFound { .. } => "key_not_found",
            Self::ValueProvided => "value_provided",
            Self::LeaseProvided => "lease_provided",
            Self::LeaseNotFound => code::LEASE_NOT_FOUND,
            Self::DeletesTooMuch { .. } => code::DELETES_TOO_MUCH,
            Self::ReturnsTooMuch { .. } => "returns_too_much",
            Self::ReadsTooMuch { .. } => code::READS_TOO_MUCH,
            Self::JoinRefused(_) => "join_refused",
            Self::ClusterVersion { .. } => code::CLUSTER_VERSION,
            Self::LeaseExists { .. } => code::LEASE_EXISTS,
            Self::LeaseTooLong { .. } => "lease_too_long",
            Self::TooManyLeases { .. } => code::TOO_MANY_LEASES,
            Self::Auth(error) => error.code(),
            Self::ReadTimedOut { .. } => code::READ_TIMED_OUT,
            Self::MemberRefused { .. } => code::MEMBER_REFUSED,
        }
    }

    /// Returns advice for the caller on how to resolve this error.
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

    /// The codes of transient errors, whose cause lies in the cluster and not in the request. The request may
    /// succeed if it is retried or sent to another member.
    pub const TRANSIENT_CODES: [&str; 12] = [
        code::NOT_LEADER,
        code::NO_QUORUM,
        code::OUTCOME_UNKNOWN,
        code::NOT_INITIALIZED,
        code::RECOVERING,
        code::OVERLOADED,
        code::CONTENDED,
        code::STOPPING,
        code::DISK_STALLED,
        code::READ_TIMED_OUT,
        code::REMOVED,
        code::MEMBER_REFUSED,
    ];

    /// Whether the request may succeed if the caller retries it or sends it to another member.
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

/// Returns the start of a sentence about these nodes: "node 1 is", or "nodes 1, 2 are".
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

    #[test]
    fn unavailable_hiqlite_has_its_own_advice() {
        let released = KvError::NoQuorum { waited_ms: 0, reason: "Hiqlite is unavailable: down".to_owned() };
        assert_eq!(KvError::hiqlite_unavailable(0, "down"), released);
        assert!(released.action().contains("Hiqlite's voters"));
    }
}
