//! Checks the public key of each incoming connection after the handshake. If the protocol is only for nodes,
//! the connection is rejected unless the key belongs to a node that may use it. Protocols that are open to
//! anyone, such as joining, accept any key here.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_access::AccessList;
use aspen_access::log_throttle::UNAUTHENTICATED_LOG_INTERVAL_MS;
use aspen_model::PublicKey;
use aspen_store::metadata::Metadata;
use aspen_store::mutex::lock;
use iroh::endpoint::{AfterHandshakeOutcome, Connection, EndpointHooks, Side, VarInt};

use crate::network::address_book::AddressBook;
use crate::ticket::node::public_key;
use crate::wire::messages::REFUSED;
use crate::wire::phrases::UNKNOWN_KEY_REASON;
use crate::wire::protocols::{Callers, Protocol};

/// The maximum number of rejected public keys that are remembered, in order to limit how often each is
/// logged. While this many are remembered, further rejections are not logged, because an operator would not
/// read about more keys than this.
const REJECTED_KEYS_MAX_COUNT: usize = 64;

/// How long to wait before logging the rejection of an unknown public key. If the key has become known by
/// then, nothing is logged. Rejections are normal while a node joins, because it connects to the members
/// before all of them know about it.
const JOINING_GRACE_MS: u64 = 5_000;

/// Decides which public keys may connect to this node, and which protocols each may use.
#[derive(Clone, Debug)]
pub(crate) struct AllowedKeys {
    book: AddressBook,
    access: AccessList,
    /// The keys of the members that were removed by running `aspen-node recover` on this node. Those members
    /// may still use this node's relay, so that they can learn that they must stop.
    lost: Arc<Mutex<Vec<PublicKey>>>,
}

impl AllowedKeys {
    pub(crate) fn new(book: AddressBook, access: AccessList) -> Self {
        Self { book, access, lost: Arc::default() }
    }

    pub(crate) fn set_lost(&self, keys: Vec<PublicKey>) {
        *lock(&self.lost) = keys;
    }

    /// Whether `key` may use the node-to-node protocol `alpn`. The protocols of the control plane are only
    /// for members. The others are also for peers that an operator has declared.
    pub(crate) fn admits(&self, key: &PublicKey, alpn: &[u8]) -> bool {
        match Protocol::accepted(alpn).callers {
            Callers::Members => self.book.is_members(key),
            Callers::MembersAndDeclaredPeers | Callers::Anyone => self.book.admitted(key).is_some(),
        }
    }

    /// Whether `key` is known in any role: as an admitted node, as a client, or as a member that a recovery
    /// has removed.
    pub(crate) fn knows(&self, key: &PublicKey) -> bool {
        self.book.admitted(key).is_some()
            || self.access.client_with_key(key).is_some()
            || lock(&self.lost).contains(key)
    }
}

/// Limits how often rejected connection attempts are logged, by remembering when each key was last logged.
/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RejectionLog(Arc<Mutex<HashMap<PublicKey, Instant>>>);

/// Whether a rejected key's connection attempt is the first one to be logged, or a repeated one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    First,
    Again,
}

impl RejectionLog {
    /// Whether to log this attempt. Each key is logged at most once in `UNAUTHENTICATED_LOG_INTERVAL_MS`.
    pub(crate) fn should_log(&self, key: PublicKey) -> bool {
        self.note_attempt(key).is_some()
    }

    /// Records a connection attempt by a rejected key. Returns `None` if the attempt should not be logged,
    /// and otherwise whether the key was logged before.
    fn note_attempt(&self, key: PublicKey) -> Option<Call> {
        let interval = Duration::from_millis(UNAUTHENTICATED_LOG_INTERVAL_MS);
        let mut logged = lock(&self.0);
        if logged.len() >= REJECTED_KEYS_MAX_COUNT {
            logged.retain(|_, at| at.elapsed() < interval);
        }
        let is_full = logged.len() >= REJECTED_KEYS_MAX_COUNT;
        if is_full || logged.get(&key).is_some_and(|at| at.elapsed() < interval) {
            return None;
        }
        let before = logged.insert(key, Instant::now());
        Some(if before.is_some() { Call::Again } else { Call::First })
    }

    /// Suppresses log lines about rejections of this key for up to `UNAUTHENTICATED_LOG_INTERVAL_MS`. Call it
    /// for a key that will be admitted soon.
    pub(crate) fn expect_call_of(&self, key: PublicKey) {
        self.note_attempt(key);
    }
}

/// An iroh hook that checks the caller's key after each incoming handshake. It rejects the connection unless
/// that key may use the requested protocol.
#[derive(Debug)]
pub(crate) struct HandshakeCheck {
    allowed_keys: AllowedKeys,
    log: RejectionLog,
    unknown_count: Arc<AtomicU64>,
    metadata: Metadata,
}

impl HandshakeCheck {
    /// Creates a handshake check that admits the public keys in `allowed_keys`.
    pub(crate) fn new(
        allowed_keys: AllowedKeys,
        log: RejectionLog,
        unknown_count: Arc<AtomicU64>,
        metadata: Metadata,
    ) -> Self {
        Self { allowed_keys, log, unknown_count, metadata }
    }

    /// Returns the advice to log when an unknown key tries to connect while this node is the only member of
    /// its cluster.
    ///
    /// The advice depends on whether the key has tried before. A new node tries once, and then waits until it
    /// is added. A key that keeps trying may belong to a member of a cluster that this node has forgotten.
    fn what_it_may_mean(&self, call: Call) -> String {
        let to_add = "a new node becomes a member with `aspen member add-learner TICKET`, or by itself with a join ticket (`aspen ticket new`)";
        if call == Call::First {
            return to_add.to_owned();
        }
        let cluster = self.metadata.cluster_id().map(|id| id.to_string()).unwrap_or_default();
        format!(
            "it keeps connecting to this node, which is the only member of cluster {cluster}; {to_add}. After `aspen-node recover` on this node, keep it, and join the caller's machine with an empty data directory. Otherwise, if this node was in another cluster before, it lost its data directory and bootstrapped a new one: stop it and restore the directory, or remove it there (`aspen member remove ID`) and join it again with an empty directory (`aspen-node --join TICKET`)"
        )
    }
}

impl EndpointHooks for HandshakeCheck {
    async fn after_handshake(&self, connection: &Connection) -> AfterHandshakeOutcome {
        // Accept the connection without a check in two cases:
        //
        // - This node dialed it, so the handshake has already checked the other side's key.
        // - This node has no ID yet. Other code then refuses the caller, because a member that is rejected
        //   here would suspect that it was removed from the cluster.
        if connection.side() == Side::Client || !self.metadata.is_named() {
            return AfterHandshakeOutcome::Accept;
        }
        let key = public_key(&connection.remote_id());
        if !self.allowed_keys.knows(&key) {
            self.unknown_count.fetch_add(1, Ordering::Relaxed);
        }
        if Protocol::accepted(connection.alpn()).callers == Callers::Anyone {
            return AfterHandshakeOutcome::Accept;
        }
        if self.allowed_keys.admits(&key, connection.alpn()) {
            return AfterHandshakeOutcome::Accept;
        }
        if self.allowed_keys.book.admitted(&key).is_some() {
            // The caller is a declared peer, but this protocol is only for members. The peer calls again once
            // this node's log shows that it is a member.
            return refuse(reason(connection.alpn()));
        }
        self.allowed_keys.book.have_members_asked();
        metrics::counter!("aspen_transport_rejected_total").increment(1);
        let reason = reason(connection.alpn());
        if let Some(call) = self.log.note_attempt(key) {
            if self.allowed_keys.book.is_listed(&key) {
                tracing::debug!(%key, "rejected a connection from a declared machine that is not a member");
            } else if self.allowed_keys.book.is_alone_and_never_knew(&key) {
                tracing::warn!(%key, "rejected a connection: {reason}; {}", self.what_it_may_mean(call));
            } else if self.allowed_keys.book.was_member(&key) {
                tracing::info!(%key, "rejected a connection from a removed member");
            } else {
                let allowed_keys = self.allowed_keys.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(JOINING_GRACE_MS)).await;
                    if allowed_keys.book.admitted(&key).is_none() && !allowed_keys.book.was_member(&key) {
                        tracing::warn!(%key, "rejected a connection: {reason}");
                    }
                });
            }
        }
        refuse(reason)
    }
}

fn refuse(reason: &'static str) -> AfterHandshakeOutcome {
    AfterHandshakeOutcome::Reject {
        error_code: VarInt::from_u32(REFUSED),
        reason: reason.as_bytes().to_vec(),
    }
}

fn reason(alpn: &[u8]) -> &'static str {
    if Protocol::accepted(alpn).callers == Callers::Members {
        "the key is not a member's"
    } else {
        UNKNOWN_KEY_REASON
    }
}
