//! Screening: limits the memory that iroh spends on the public keys of unknown callers.
//!
//! For each handshake that iroh completes, it keeps about 200 bytes for the caller's key until the process
//! exits. So after `UNSCREENED_MAX_COUNT` unknown callers, this node passes a connection to iroh only if it
//! knows the caller's key. Any other caller is disconnected, but may first present one of these proofs:
//!
//! - A ticket.
//! - The cluster secret.
//! - Vouchers, which are member lists that members have signed.
//! - A report of runs of `aspen-node recover` that a member has signed.
//!
//! If the proof is valid, the caller's key passes the screening at its next attempt.
//!
//! # Invariants
//!
//! Screening never admits a caller. One that passes still goes through all the usual checks.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::{AuthError, PublicKey};
use aspen_store::mutex::lock;
use iroh::endpoint::{IncomingZeroRttConnection, VarInt};

use crate::network::endpoint::NodeEndpoint;
use crate::peer::bootstrap::by_name::server::{self as by_name, NameServer};
use crate::peer::bootstrap::join::{BUSY, JoinProtocol};
use crate::peer::discovery::vouchers;
use crate::peer::handlers::Handlers;
use crate::peer::split::statement::Statement;
use crate::peer::tunnel::Hello;
use crate::ticket::node::public_key;
use crate::wire::frame::read_first_within;
use crate::wire::messages::REFUSED;
use crate::wire::phrases::UNKNOWN_KEY_REASON;
use crate::wire::protocols::{Proof, Protocol};

/// How many connections from unknown public keys iroh may complete. After that, this node screens callers: it
/// rejects unknown keys before iroh stores them. iroh keeps 4 MB for this many keys. A flood at the rate
/// limit needs 17 minutes to reach this number.
pub(crate) const UNSCREENED_MAX_COUNT: u64 = 20_000;

/// The most keys that screening remembers as having presented a valid proof, such as a ticket, so that they
/// pass at their next attempt. The oldest key is forgotten first.
const SCREENED_KEYS_MAX_COUNT: usize = 1_024;

/// Pause between two checks whether a caller has presented its public key in the handshake. Polling is
/// needed, because iroh reports the key only once it has taken over the connection, and screening must decide
/// before that.
const KEY_POLL_INTERVAL_MS: u64 = 5;

/// Once `UNSCREENED_MAX_COUNT` unknown callers have connected, rejects further unknown keys before iroh
/// completes their handshake and spends memory on them.
pub(crate) struct Screening {
    endpoint: Arc<NodeEndpoint>,
    handlers: Handlers,
    screened_keys: Mutex<VecDeque<PublicKey>>,
}

impl Screening {
    pub(super) fn new(endpoint: Arc<NodeEndpoint>, handlers: Handlers) -> Self {
        Self { endpoint, handlers, screened_keys: Mutex::default() }
    }

    pub(super) fn is_on(&self) -> bool {
        self.endpoint.unknown_count.load(Ordering::Relaxed) >= UNSCREENED_MAX_COUNT
    }

    /// Screens an incoming connection by the caller's public key. Returns true if iroh may complete the
    /// handshake. Otherwise closes the connection. An unknown caller that presents a valid proof, such as a
    /// ticket, is disconnected too, but passes at its next attempt. Call this with a timeout.
    pub(super) async fn passes(
        &self,
        connection: &IncomingZeroRttConnection,
        names: Option<&NameServer>,
    ) -> bool {
        while connection.peer_identity().is_none() && connection.close_reason().is_none() {
            tokio::time::sleep(Duration::from_millis(KEY_POLL_INTERVAL_MS)).await;
        }
        let key = connection.peer_identity().and_then(|_| connection.remote_id().ok());
        let Some((alpn, key)) = connection.alpn().zip(key) else { return false };
        let key = public_key(&key);
        if self.endpoint.allowed_keys.knows(&key) || lock(&self.screened_keys).contains(&key) {
            return true;
        }
        let Protocol { proof, unadmitted_max_bytes: max_bytes, .. } = *Protocol::accepted(&alpn);
        let refusal = match proof {
            Proof::JoinTicket => match self.shows_join_ticket(connection, max_bytes).await {
                Some(true) => None,
                // Let the caller retry, because this node may not have applied the log entry that creates the
                // ticket yet.
                _ => Some((BUSY, "this node does not know the ticket".to_owned())),
            },
            Proof::MachineKey
                if self.endpoint.book.is_listed(&key) || self.endpoint.book.was_member(&key) =>
            {
                return true;
            }
            Proof::ClientKeyOrTicket => self.refusal_of_client(connection, &key, max_bytes).await,
            Proof::ClusterSecret => {
                by_name::refusal(names, connection).await.map(|(code, reason)| (code, reason.to_owned()))
            }
            Proof::SignedStatement => {
                let is_signed = self.shows_members_signature(connection, key, max_bytes).await == Some(true);
                (!is_signed).then(|| (REFUSED, UNKNOWN_KEY_REASON.to_owned()))
            }
            Proof::Vouchers => {
                if let Ok((_send, recv)) = connection.accept_bi().await {
                    vouchers::receive(&self.endpoint, &self.handlers.raft, recv).await;
                }
                (!self.endpoint.allowed_keys.knows(&key))
                    .then(|| (0, "no voucher proves that the key is a member's".to_owned()))
            }
            Proof::KeyAndHello | Proof::MachineKey => {
                // Ask the members for their membership, because the caller may be a member that this node has
                // not heard of yet.
                self.endpoint.book.have_members_asked();
                Some((REFUSED, UNKNOWN_KEY_REASON.to_owned()))
            }
        };
        let Some((code, reason)) = refusal else {
            let mut screened_keys = lock(&self.screened_keys);
            screened_keys.truncate(SCREENED_KEYS_MAX_COUNT - 1);
            screened_keys.push_front(key);
            connection.close(VarInt::from_u32(BUSY), b"the key is noted: try again");
            return false;
        };
        metrics::counter!("aspen_transport_rejected_total").increment(1);
        if self.endpoint.rejection_log.should_log(key) {
            tracing::warn!(%key, "rejected a connection: {reason}");
        }
        connection.close(VarInt::from_u32(code), reason.as_bytes());
        false
    }

    async fn shows_members_signature(
        &self,
        connection: &IncomingZeroRttConnection,
        key: PublicKey,
        max_bytes: u64,
    ) -> Option<bool> {
        let (_send, mut recv) = connection.accept_bi().await.ok()?;
        let statement: Statement = read_first_within(&mut recv, max_bytes).await.ok()?;
        Some(self.endpoint.book.is_members(&statement.author(key)?))
    }

    async fn shows_join_ticket(
        &self,
        connection: &IncomingZeroRttConnection,
        max_bytes: u64,
    ) -> Option<bool> {
        let (_send, mut recv) = connection.accept_bi().await.ok()?;
        let JoinProtocol::Join(request) = read_first_within(&mut recv, max_bytes).await.ok()?;
        self.handlers.reader.knows_ticket(&request.secret.hash()).ok()
    }

    /// Reads a client's hello, and returns `None` if the cluster's newest state knows the client's key or
    /// ticket. Otherwise returns the code and reason with which to close the connection.
    async fn refusal_of_client(
        &self,
        connection: &IncomingZeroRttConnection,
        key: &PublicKey,
        max_bytes: u64,
    ) -> Option<(u32, String)> {
        let is_known = async {
            let (_send, mut recv) = connection.accept_bi().await.ok()?;
            let hello: Hello = read_first_within(&mut recv, max_bytes).await.ok()?;
            self.handlers.tunnels.as_ref()?.service.leader_reads.refresh().await.ok()?;
            let invited =
                hello.secret.and_then(|secret| self.endpoint.access.client_with_ticket(&secret.hash()));
            Some(invited.is_some() || self.endpoint.allowed_keys.knows(key))
        };
        match is_known.await {
            Some(true) => None,
            Some(false) => Some((REFUSED, AuthError::NotAdmitted.to_string())),
            None => Some((BUSY, "the key could not be checked; the node may have no quorum".to_owned())),
        }
    }
}
