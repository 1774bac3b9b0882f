//! The relay server that a node can run for its own cluster. It forwards datagrams between endpoints that
//! have no direct path.
//!
//! It speaks plain HTTP. A caller must prove that it owns its public key, and must be one of these:
//!
//! - a member, a peer that an operator has declared, or a known client
//! - a member that `aspen-node recover` on this node has removed
//! - a node that has joined with a ticket, and is not a member yet
//! - a node that proves that it holds a valid ticket
//! - a machine that may apply for a node ID
//!
//! # Invariants
//!
//! - Admitted callers have at most `RELAY_CLIENTS_MAX_COUNT` connections in total. A further caller is
//!   refused, and is told that the limit is reached. Connections that are not admitted yet have their own
//!   limit (`relay_listener.rs`), so unauthenticated callers cannot use up these slots.
//! - A key that is no longer admitted cannot open a new connection. Its open connections stay for at least
//!   `RELAY_GRACE_MS`, and are closed by the second periodic check after it lost its admission.
//! - Datagrams that a connection does not read are dropped. To its users, a relay is a network that may lose
//!   datagrams.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_access::open_files::RELAY_CLIENTS_MAX_COUNT;
use aspen_membership::application::returns_to_vote;
use aspen_store::mutex::lock;
use aspen_store::state::StateReader;
use futures::future::BoxFuture;
use hyper::HeaderMap;
use iroh::EndpointId;
use iroh_relay::KeyCache;
use iroh_relay::server::{Access, AccessControl, ClientRequest, ConnectionId, RelayService};
use tokio::net::TcpListener;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::network::endpoint::NodeEndpoint;
use crate::network::endpoint::relay_pass::RelayPass;
use crate::network::relay_listener::{self, RELAY_HANDSHAKE_TIMEOUT_MS, handlers};
use crate::ticket::node::public_key;
use crate::wire::phrases::NOT_ADMITTED;

/// The interval at which the relay checks whether its connected callers are still admitted. A membership
/// change triggers a check at once. A revoked client or ticket is noticed only by this periodic check.
const RELAY_CHECK_INTERVAL_MS: u64 = 10_000;

/// The minimum time for which a revoked client or a removed member keeps its connection to the relay. The
/// relay may be its only way to reach the members, and so to learn that they now refuse it. The time is long
/// enough for a second attempt if the first refusal is lost.
const RELAY_GRACE_MS: u64 = 8_000;

const _: () = assert!(RELAY_GRACE_MS < RELAY_CHECK_INTERVAL_MS);

/// The reason that a caller is given if the relay has no free slot.
const FULL: &str = "this relay has reached its connection limit";

/// The relay that this node serves.
pub struct RelayServer {
    /// This node's endpoint, which knows the public keys that may use the relay.
    pub endpoint: Arc<NodeEndpoint>,
    /// Reads the replicated state, to look up join tickets and joining nodes. It is `None` on a node whose
    /// data is corrupt.
    pub reader: Option<StateReader>,
    /// The socket on which the relay accepts connections.
    pub listener: TcpListener,
}

impl RelayServer {
    /// Serves the relay until `stop` is cancelled, and then closes all connections to it.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Self { endpoint, reader, listener } = self;
            let metrics = endpoint.relay_metrics.clone().unwrap_or_default();
            let access = Arc::new(RelayAccess { endpoint, reader, clients: Mutex::default() });
            let keys = KeyCache::new(RELAY_CLIENTS_MAX_COUNT);
            let service =
                RelayService::new(handlers(), HeaderMap::new(), None, keys, access.clone(), metrics.clone());
            tokio::select! {
                () = stop.cancelled() => {}
                () = relay_listener::accept(listener, &service, &metrics) => {}
                () = access.keep_watch(&service) => {}
            }
            let limit = Duration::from_millis(RELAY_HANDSHAKE_TIMEOUT_MS);
            if tokio::time::timeout(limit, service.shutdown()).await.is_err() {
                tracing::debug!("the relay stopped without waiting for all connections");
            }
        })
    }
}

/// Decides who may use the relay, and tracks the connected clients.
#[derive(derive_more::Debug)]
#[debug("RelayAccess({clients:?})")]
struct RelayAccess {
    endpoint: Arc<NodeEndpoint>,
    reader: Option<StateReader>,
    clients: Mutex<HashMap<ConnectionId, RelayClient>>,
}

/// A connection to the relay.
#[derive(Clone, Debug)]
struct RelayClient {
    id: EndpointId,
    /// The relay pass that the caller presented, if any. A pass proves that the caller holds a join ticket.
    shown: Option<String>,
}

impl AccessControl for RelayAccess {
    async fn on_connect(&self, request: &ClientRequest) -> Access {
        let client = RelayClient { id: request.endpoint_id(), shown: request.auth_token() };
        let key = public_key(&client.id);
        if self.admits(&client) {
            if self.seat(request.connection_id(), client) {
                return Access::Allow;
            }
            metrics::counter!("aspen_relay_rejected_total").increment(1);
            if self.endpoint.rejection_log.should_log(key) {
                tracing::warn!(%key, "the relay rejected an admitted peer: it has reached its limit of {RELAY_CLIENTS_MAX_COUNT} connections");
            }
            return Access::Deny { reason: Some(FULL.to_owned()) };
        }
        // Trigger a query of the other members for their member lists. The rejected caller may have joined
        // the cluster in a log entry that this node has not received yet.
        self.endpoint.book().have_members_asked();
        metrics::counter!("aspen_relay_rejected_total").increment(1);
        if self.endpoint.rejection_log.should_log(key) {
            tracing::warn!(%key, "the relay rejected a connection: the key is neither a member's, a declared peer's nor a client's, and shows no valid join ticket");
        }
        Access::Deny { reason: Some(NOT_ADMITTED.to_owned()) }
    }

    fn on_disconnect(&self, _: EndpointId, connection_id: ConnectionId) {
        let mut clients = lock(&self.clients);
        clients.remove(&connection_id);
        count(&clients);
    }
}

impl RelayAccess {
    /// Registers a client's connection. Returns false if the limit is reached.
    fn seat(&self, connection_id: ConnectionId, client: RelayClient) -> bool {
        let mut clients = lock(&self.clients);
        if clients.len() >= RELAY_CLIENTS_MAX_COUNT {
            return false;
        }
        clients.insert(connection_id, client);
        count(&clients);
        true
    }

    /// Whether a caller may use the relay. This is checked when the caller connects, and repeatedly
    /// afterwards.
    fn admits(&self, client: &RelayClient) -> bool {
        let Self { endpoint, reader, .. } = self;
        let key = public_key(&client.id);
        if client.id == endpoint.iroh.id() || endpoint.allowed_keys.knows(&key) {
            return true;
        }
        let Some(reader) = reader else { return false };
        // A machine that may apply for a node ID needs the relay to send its application, or to learn why it
        // gets no ID.
        let may_apply = || {
            endpoint.book.is_listed(&key)
                || reader
                    .machine(&key)
                    .ok()
                    .flatten()
                    .is_some_and(|it| returns_to_vote(&it, reader.clock().now_ms()).is_some())
        };
        // Whether the caller has redeemed a join ticket, but has not become a member yet. Records of members
        // do not count here, because a removed member's record may remain in the state. Current members were
        // already accepted above, through the address book.
        let is_on_its_way = || {
            let nodes = reader.admitted();
            nodes.is_ok_and(|nodes| nodes.iter().any(|(_, node)| node.public_key == key && !node.is_member))
        };
        let holds_ticket = |shown: &String| {
            let tickets = reader.open_secrets(reader.clock().now_ms());
            tickets.is_ok_and(|tickets| RelayPass::is_good(shown, &key, &tickets))
                || RelayPass::is_good(shown, &key, &endpoint.access.unexpired_tickets())
        };
        client.shown.as_ref().is_some_and(holds_ticket) || is_on_its_way() || may_apply()
    }

    /// Runs forever, and checks the relay's clients periodically and after each change of the address book. A
    /// client that may no longer use the relay is disconnected once the checks have found that for at least
    /// `RELAY_GRACE_MS`.
    async fn keep_watch(&self, service: &RelayService) {
        let mut changes = self.endpoint.book().changes();
        let mut ticks = tokio::time::interval(Duration::from_millis(RELAY_CHECK_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut refused_since: HashMap<ConnectionId, Instant> = HashMap::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                changed = changes.changed() => changed.expect("this holds the book"),
            }
            let mut refused = lock(&self.clients).clone();
            refused.retain(|_, client| !self.admits(client));
            refused_since.retain(|connection_id, _| refused.contains_key(connection_id));
            for (connection_id, client) in &refused {
                let since = refused_since.entry(*connection_id).or_insert_with(Instant::now);
                if since.elapsed() < Duration::from_millis(RELAY_GRACE_MS) {
                    continue;
                }
                let peer = client.id.fmt_short();
                tracing::info!(%peer, "the relay disconnects {peer}, which is no longer admitted");
                service.clients().disconnect(client.id, Some(*connection_id));
            }
        }
    }
}

fn count(clients: &HashMap<ConnectionId, RelayClient>) {
    metrics::gauge!("aspen_relay_connections").set(clients.len() as f64);
}
