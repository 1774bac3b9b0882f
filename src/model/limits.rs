//! The limits that several crates have to agree on. The relations between them are checked at compile time.
//!
//! Every other limit is defined next to the code that enforces it. A limit's name ends with its unit, and its
//! comment gives the reason for its value.

/// The longest key that a permission may name. It is also the longest key that can be stored in cluster
/// version 1 or on the Hiqlite backend. Otherwise, only the size of a request limits a key.
pub const KEY_MAX_BYTES: usize = 4 * 1024;

/// The default limit on the encoded size of a request, including all its operations. It equals etcd's limit,
/// which etcd's clients rely on.
pub const REQUEST_MAX_BYTES: usize = 1536 * 1024;

/// The highest allowed value of the setting `kv.max_request_bytes`. It is the maximum that etcd recommends.
/// Also, a request becomes one log entry, which must fit into one message between nodes.
pub const REQUEST_CEILING_BYTES: usize = 10 * 1024 * 1024;

/// Longest log entry: the longest request, with its session and its audit record.
pub const ENTRY_MAX_BYTES: usize = REQUEST_CEILING_BYTES + 64 * 1024;

/// The highest allowed value of the setting `kv.max_txn_ops`, which limits the operations in each branch of a
/// transaction.
pub const TXN_OPS_CEILING_COUNT: usize = 65_536;

/// The most comparisons and operations in a transaction, including its nested transactions. The limit ensures
/// that the transaction's reply fits into one message between nodes. Within the default size limit, a request
/// can exceed this count only if its comparisons and operations average less than 6 bytes each.
pub const TXN_NESTED_OPS_CEILING_COUNT: usize = 262_144;

/// The deepest allowed nesting of transactions. The protobuf decoder accepts 100 levels of nested messages,
/// and a log entry or a reply with a deeper transaction would exceed that. An entry that cannot be decoded
/// would stop every member.
pub const TXN_DEPTH_MAX_COUNT: usize = 49;

/// The limits of a request that an operator can set. The node that accepts a request enforces them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// The most operations in each branch of a transaction. The same limit applies to the transaction's
    /// comparisons.
    pub txn_ops_max_count: usize,
    /// The maximum encoded size of a write request, including all its operations.
    pub request_max_bytes: usize,
}

impl RequestLimits {
    /// The highest limits that an operator can configure. A client does not know a node's actual limits, so
    /// it checks its requests against these.
    pub const CEILING: Self =
        Self { txn_ops_max_count: TXN_OPS_CEILING_COUNT, request_max_bytes: REQUEST_CEILING_BYTES };

    /// Returns the size limit for a JSON request body: four times `request_max_bytes`, but at least
    /// `HTTP_BODY_MAX_BYTES`.
    pub const fn json_max_bytes(&self) -> usize {
        let bytes = self.request_max_bytes * 4;
        if bytes > HTTP_BODY_MAX_BYTES { bytes } else { HTTP_BODY_MAX_BYTES }
    }
}

impl Default for RequestLimits {
    /// etcd's defaults.
    fn default() -> Self {
        Self { txn_ops_max_count: TXN_OPS_MAX_COUNT, request_max_bytes: REQUEST_MAX_BYTES }
    }
}

/// The bytes that a single-value request reserves for everything except the value: the key, the framing and
/// the session.
const REQUEST_OVERHEAD_MAX_BYTES: usize = 8 * 1024;

/// The longest value in cluster version 1 and on the Hiqlite backend. With the default settings, a put with a
/// value of this length and a key of [`KEY_MAX_BYTES`] always fits into a request.
pub const VALUE_MAX_BYTES: usize = REQUEST_MAX_BYTES - REQUEST_OVERHEAD_MAX_BYTES;

/// The default limit on the operations in each branch of a transaction, and on the transaction's comparisons.
pub const TXN_OPS_MAX_COUNT: usize = 128;

/// The most comparisons and operations in a transaction, including its nested transactions. This limit
/// applies instead of [`TXN_NESTED_OPS_CEILING_COUNT`] in cluster version 1 and on the Hiqlite backend.
pub const TXN_NESTED_OPS_MAX_COUNT: usize = 2_048;

/// The most bytes of keys and values that one write may return in its reply, summed over all its operations.
/// The limit applies to Aspen's own API, and in cluster version 1 also to etcd's API. The reply must stay
/// small, because it is stored with the write's session to answer retries.
pub const TXN_READ_MAX_BYTES: usize = 1792 * 1024;

/// The most keys that one write may delete in cluster version 1.
pub const DELETE_MAX_KEYS: usize = 20_000;

/// The most keys that one write may delete, from cluster version 2 on. A limit is needed because later writes
/// wait until the delete is applied. Each member also holds all of the delete's changes in memory until they
/// are on disk.
pub const DELETE_CEILING_KEYS: usize = 1 << 20;

/// The bytes added per key-value pair when a reply's size is checked against its limit. They account for the
/// pair's revisions, version, lease and framing. Without them, a reply with many tiny keys could be many
/// times larger than its limit.
pub const KV_OVERHEAD_BYTES: usize = 64;

/// The most keys in one page of a range read.
pub const RANGE_MAX_KEYS: usize = 10_000;

/// The size limit for the keys and values in one page of a range reply. A page's first key is included even
/// if it alone exceeds the limit. The limit keeps each read short, because the database cannot reuse freed
/// space in its file while a read transaction is open.
pub const RANGE_MAX_BYTES: usize = 4 * 1024 * 1024;

/// The most rows that a write transaction may scan to read ranges at older revisions. Each key in a range
/// counts as a row, and so does each change made after the requested revision. Scanning this many rows takes
/// about a second on one core, and other writes wait meanwhile.
///
/// The limit does not apply to a request with `may_defer_keys`, whose long ranges are read only after the
/// write is applied.
pub const READ_ROWS_MAX_COUNT: usize = 250_000;

/// Revisions of history that are kept by default. Older ones are compacted.
pub const HISTORY_DEFAULT_REVISIONS: u64 = 100_000;

/// The longest time to live of a lease. It is the same as etcd's limit.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

/// The most leases that a cluster may have. Each member keeps all of them in memory.
pub const LEASES_MAX_COUNT: u64 = 500_000;

/// The most client sessions that the cluster remembers in order to recognize retried writes. The least
/// recently used session is forgotten first.
pub const SESSIONS_MAX_COUNT: u64 = 10_000;

/// The most bytes of encoded replies that the cluster stores to answer retried writes, for all sessions
/// together.
pub const SESSION_REPLIES_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// The highest revision, and the highest key version, that a restore accepts from a backup. Later writes keep
/// increasing both counters, so the limit leaves enough headroom that they never overflow 64 bits.
pub const BACKUP_REVISION_MAX: u64 = 1 << 62;

/// The longest time for which a join ticket can be valid. A ticket is a secret, so it should not stay valid
/// for more than a month.
pub const JOIN_TICKET_TTL_MAX_S: u64 = 31 * 24 * 60 * 60;

/// The most nodes that can join the cluster with one join ticket.
pub const JOIN_TICKET_USES_MAX_COUNT: u32 = 1_000;

/// The size limit for a batch of entries in one read of the log, or in one append-entries message. A single
/// larger entry forms a batch of its own. This is well below the 16 MiB limit on a message of the wire
/// protocol.
pub const APPEND_BATCH_MAX_BYTES: usize = 4 * 1024 * 1024;

/// The timeout of a read or a write inside the cluster, including any wait for an election. A write that may
/// delete many keys gets `LARGE_DELETE_TIMEOUT_MS` instead.
pub const REQUEST_TIMEOUT_MS: u64 = 5_000;

/// The timeout for a write that may delete many keys, counted from when the write reaches the leader. It is
/// long because applying such a write can take seconds.
pub const LARGE_DELETE_TIMEOUT_MS: u64 = 30_000;

/// A client's timeout for one attempt at a read or a write. The node's own timeout is shorter, so that the
/// node's answer arrives before the client gives up.
pub const CLIENT_ATTEMPT_TIMEOUT_MS: u64 = 7_000;

/// The timeout for a membership change, including the wait for a learner to catch up.
pub const MEMBERSHIP_TIMEOUT_MS: u64 = 30_000;

/// The overall timeout of an HTTP request. It is longer than the cluster's timeouts for reads, writes and
/// membership changes, so that a client gets the error of such a timeout before this one expires.
pub const HTTP_REQUEST_TIMEOUT_MS: u64 = 35_000;

/// The timeout for receiving the complete head of an HTTP request, and also the idle timeout of a connection.
/// It is needed because an idle connection counts toward the connection limit, and so could keep another
/// client out.
pub const HTTP_HEADER_TIMEOUT_MS: u64 = 10_000;

/// The default size limit for an HTTP request body. It is larger than `REQUEST_MAX_BYTES` because JSON
/// inflates keys and values: base64 adds a third, and string escapes add more.
pub const HTTP_BODY_MAX_BYTES: usize = 6 * 1024 * 1024;

/// The most bytes of client requests that a node holds at a time. Half of this is for small requests, and
/// half for large requests. Further requests wait.
pub const CLIENT_REQUESTS_MAX_BYTES: usize = 128 * 1024 * 1024;

/// The most client requests that a node processes at a time. The limit applies separately to the client port,
/// and to the requests that come from each other node. Further requests wait.
pub const CLIENT_REQUESTS_MAX_COUNT: usize = 8_192;

/// The time within which a client that downloads a backup must read the next chunk. It is long enough for the
/// client to pause for two minutes.
pub const BACKUP_PIECE_TIMEOUT_MS: u64 = 150_000;

/// How long a stream of log entries to a follower may be idle before the leader closes it. The leader opens a
/// new stream when it has something to send.
pub const STREAM_IDLE_MS: u64 = 5_000;

/// The pause between two rounds of gossip. In a round, a node asks the members that it knows which other
/// nodes belong to the cluster.
///
/// A node that was down may not know the current leader, if the leader joined meanwhile. The pause is short
/// enough for the node to learn of that leader, and accept its connections, within about one election
/// timeout. The pause is also a rate limit: calls from unknown peers trigger at most one round per interval.
pub const VOUCHING_INTERVAL_MS: u64 = 1_000;

/// The time for which a stopping node waits for requests in flight, and for each of its components to stop.
pub const STOP_TIMEOUT_MS: u64 = 3_000;

const _: () = assert!(VALUE_MAX_BYTES + KEY_MAX_BYTES < REQUEST_MAX_BYTES);
const _: () = assert!(REQUEST_MAX_BYTES * 2 < APPEND_BATCH_MAX_BYTES);
const _: () = assert!(REQUEST_MAX_BYTES * 4 <= HTTP_BODY_MAX_BYTES);
const _: () = assert!(KEY_MAX_BYTES + VALUE_MAX_BYTES + KV_OVERHEAD_BYTES <= TXN_READ_MAX_BYTES);
const _: () = assert!(TXN_READ_MAX_BYTES < RANGE_MAX_BYTES);
const _: () = assert!(REQUEST_TIMEOUT_MS < CLIENT_ATTEMPT_TIMEOUT_MS);
const _: () = assert!(MEMBERSHIP_TIMEOUT_MS < HTTP_REQUEST_TIMEOUT_MS);
const _: () = assert!(LARGE_DELETE_TIMEOUT_MS < HTTP_REQUEST_TIMEOUT_MS);
const _: () = assert!(RequestLimits::CEILING.json_max_bytes() <= CLIENT_REQUESTS_MAX_BYTES / 2);

/// The number of recent warnings and errors that a node keeps in memory for its support bundle (its
/// diagnostic report).
pub const RECENT_PROBLEMS_MAX_COUNT: usize = 100;

/// The size limit for each warning or error message that is kept for a support bundle. Longer messages are
/// truncated.
pub const RECENT_PROBLEM_MAX_BYTES: usize = 1_024;
