//! The limits that several crates have to agree on, and their relations, which are checked when this crate compiles.
//!
//! Every other limit stands with the code that enforces it. A limit has its unit last in its name, and the reason for
//! its number in its comment.

/// Longest key in cluster version 1, in the backend Hiqlite, and in a permission. Otherwise a key may be as long as a
/// request.
pub const KEY_MAX_BYTES: usize = 4 * 1024;

/// Longest encoded request by default, all its operations together: etcd's limit, which its clients count on.
pub const REQUEST_MAX_BYTES: usize = 1536 * 1024;

/// Highest value of `kv.max_request_bytes`. etcd recommends no more, and a log entry must fit into one message
/// between nodes.
pub const REQUEST_CEILING_BYTES: usize = 10 * 1024 * 1024;

/// Longest log entry: the longest request, with its session and its audit record.
pub const ENTRY_MAX_BYTES: usize = REQUEST_CEILING_BYTES + 64 * 1024;

/// Highest value of `kv.max_txn_ops`.
pub const TXN_OPS_CEILING_COUNT: usize = 65_536;

/// Comparisons and operations of a transaction and all transactions nested in it. No request of the default size holds
/// as many, and the reply must fit into one message between nodes.
pub const TXN_NESTED_OPS_CEILING_COUNT: usize = 262_144;

/// Levels of nested transactions. The protobuf decoder takes 100 nested messages, and a log entry or a reply with a deeper
/// transaction has more. An entry that cannot be decoded would stop every member.
pub const TXN_DEPTH_MAX_COUNT: usize = 49;

/// The limits of a request that an operator can set. The node that accepts a request enforces them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// Operations in one branch of a transaction, and comparisons of one transaction.
    pub txn_ops_max_count: usize,
    /// Encoded length of a write, all its operations together.
    pub request_max_bytes: usize,
}

impl RequestLimits {
    /// The highest settings. A client does not know those of a node, so it checks against these.
    pub const CEILING: Self =
        Self { txn_ops_max_count: TXN_OPS_CEILING_COUNT, request_max_bytes: REQUEST_CEILING_BYTES };

    /// Largest body of a request in JSON.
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

/// Bytes of a request beside one value: key, framing and session.
const REQUEST_OVERHEAD_MAX_BYTES: usize = 8 * 1024;

/// Longest value in cluster version 1 and in the backend Hiqlite. With the default settings, a put of it with a key of
/// [`KEY_MAX_BYTES`] always fits into a request.
pub const VALUE_MAX_BYTES: usize = REQUEST_MAX_BYTES - REQUEST_OVERHEAD_MAX_BYTES;

/// Operations in one branch of a transaction, and comparisons of one transaction, by default.
pub const TXN_OPS_MAX_COUNT: usize = 128;

/// [`TXN_NESTED_OPS_CEILING_COUNT`] in cluster version 1 and in the backend Hiqlite.
pub const TXN_NESTED_OPS_MAX_COUNT: usize = 2_048;

/// Bytes of keys and values that one write of Aspen's own API returns, all its operations together. The reply is kept
/// in the session table, so it must stay small. In cluster version 1 the limit also applies to etcd's API.
pub const TXN_READ_MAX_BYTES: usize = 1792 * 1024;

/// Keys that one write deletes in cluster version 1.
pub const DELETE_MAX_KEYS: usize = 20_000;

/// Keys that one write deletes. All later writes wait until it is applied, and each member holds all of its changes in
/// memory until they are on disk.
pub const DELETE_CEILING_KEYS: usize = 1 << 20;

/// Bytes that a key counts for in a reply beside key and value: revisions, version, lease, framing. Without
/// them, many tiny keys could make a reply many times larger than its limit.
pub const KV_OVERHEAD_BYTES: usize = 64;

/// Keys in one page of a range read.
pub const RANGE_MAX_KEYS: usize = 10_000;

/// Bytes of keys and values in one page of a range read. A read transaction keeps old pages of the file from
/// being reused, so it must be short.
pub const RANGE_MAX_BYTES: usize = 4 * 1024 * 1024;

/// Rows that the reads of one write visit at an older revision, if its reply holds their keys: the keys in their ranges,
/// and the changes after that revision. It takes about a second of one core, and other writes wait meanwhile.
pub const READ_ROWS_MAX_COUNT: usize = 250_000;

/// Revisions of history that are kept by default. Older ones are compacted.
pub const HISTORY_DEFAULT_REVISIONS: u64 = 100_000;

/// Longest time to live of a lease, as etcd has it.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

/// Leases of a cluster. Each member has all of them in memory.
pub const LEASES_MAX_COUNT: u64 = 500_000;

/// Sessions that are remembered. The least recently used one is forgotten first.
pub const SESSIONS_MAX_COUNT: u64 = 10_000;

/// Bytes of encoded replies that are remembered for all sessions together.
pub const SESSION_REPLIES_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// Highest revision, and highest version of a key, that is accepted from a backup. Both grow with each write,
/// and must never reach the end of 64 bits.
pub const BACKUP_REVISION_MAX: u64 = 1 << 62;

/// Longest life of a join ticket. A ticket is a secret, and a month is long for a secret.
pub const JOIN_TICKET_TTL_MAX_S: u64 = 31 * 24 * 60 * 60;

/// Nodes that can join with one ticket.
pub const JOIN_TICKET_USES_MAX_COUNT: u32 = 1_000;

/// Entries of one log read or one append-entries message, in bytes. It stays well below the 16 MiB
/// that a message of the wire protocol may have.
pub const APPEND_BATCH_MAX_BYTES: usize = 4 * 1024 * 1024;

/// Time for a read or a write inside the cluster, elections included.
pub const REQUEST_TIMEOUT_MS: u64 = 5_000;

/// Time for a write that may delete many keys, once it has reached the leader. Applying it can take seconds.
pub const LARGE_DELETE_TIMEOUT_MS: u64 = 30_000;

/// Time for one attempt of a client's read or write. The node's own limit is shorter, so that its answer
/// arrives first.
pub const CLIENT_ATTEMPT_TIMEOUT_MS: u64 = 7_000;

/// Time for a change of the membership, including the time for a learner to catch up.
pub const MEMBERSHIP_TIMEOUT_MS: u64 = 30_000;

/// Time for an HTTP request in all. The limits inside the cluster are shorter, so that their errors arrive
/// first.
pub const HTTP_REQUEST_TIMEOUT_MS: u64 = 35_000;

/// Time for the head of an HTTP request to arrive whole, and for a connection to stay idle. A silent
/// connection takes the place of another client's.
pub const HTTP_HEADER_TIMEOUT_MS: u64 = 10_000;

/// Largest body of an HTTP request by default. Base64 in JSON is a third longer than the bytes, and escapes are longer
/// still.
pub const HTTP_BODY_MAX_BYTES: usize = 6 * 1024 * 1024;

/// Bytes of client requests that a node holds at a time, half for small ones and half for large ones. Further requests
/// wait.
pub const CLIENT_REQUESTS_MAX_BYTES: usize = 128 * 1024 * 1024;

/// Client requests that a node works on at a time, separately on its client port and from each other node.
/// Further ones wait.
pub const CLIENT_REQUESTS_MAX_COUNT: usize = 8_192;

/// Time in which the receiver of a backup must take the next piece of it. It outlasts a pause of two minutes.
pub const BACKUP_PIECE_TIMEOUT_MS: u64 = 150_000;

/// Time after which the leader ends an idle stream of log entries. It opens a new one when there is something
/// to send.
pub const STREAM_IDLE_MS: u64 = 5_000;

/// Pause between two rounds in which a node asks the members who else belongs to the cluster. A node that was
/// away admits a new leader within about an election timeout, and unknown peers cause no more load than that.
pub const VOUCHING_INTERVAL_MS: u64 = 1_000;

/// Time that a stopping node gives to requests in work, and to each of its parts.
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

/// Warnings and errors that are remembered for a support bundle.
pub const RECENT_PROBLEMS_MAX_COUNT: usize = 100;

/// Bytes that are remembered of each message.
pub const RECENT_PROBLEM_MAX_BYTES: usize = 1_024;
