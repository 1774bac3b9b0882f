//! Serves the requests of other nodes and of clients. One loop accepts connections, and each connection and
//! each stream has its own task.
//!
//! # Invariants
//! A stream that is malformed, is slow or panics affects no other stream. `rate_limit` decides which callers
//! may begin a handshake.

mod rpc;
pub(crate) mod screening;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_access::connection_limit::{Slot, Source};
use aspen_access::log_throttle::LogThrottle;
use aspen_model::{NodeId, PublicKey};
use aspen_store::mutex::lock;
use futures::future::BoxFuture;
use iroh::endpoint::{ConnectingError, Connection, Incoming, IncomingAddr, ServerConfig, VarInt};
use irpc::WithChannels;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::rpc::{RpcServer, log_panic};
use self::screening::Screening;
use super::bootstrap::apply;
use super::bootstrap::by_name::server::{self as by_name, NameServer};
use super::bootstrap::join::JoinServer;
use super::bootstrap::static_cluster::StaticBootstrap;
use super::connection::control::ControlConnection;
use super::connection::dialer::{Dialer, SLOW_CONNECT_TIMEOUT, STOPPED};
use super::connection::hello::Hellos;
use super::connection::keep_alive;
use super::connection::rate_limit::{Entry, RateLimit, source_of};
use super::discovery::announce::Announcer;
use super::discovery::gossip::Gossip;
use super::discovery::vouchers;
use super::handlers::Handlers;
use super::rollback::Witnesses;
use super::split::watch::SplitWatch;
use super::tunnel::{TunnelServer, Tunnels};
use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::endpoint::peer_port;
use crate::network::endpoint::quic::{let_loose, quic_of_peer, quic_of_unknown};
use crate::ticket::node::public_key;
use crate::wire::callee_hint::CalleeHint;
use crate::wire::frame::StreamError;
use crate::wire::messages::{HelloMessage, REFUSED, Refusal, accepted_alpns};
use crate::wire::protocols::{Handler, Protocol};

/// Why the transport stopped serving.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// iroh closed this node's network endpoint for an unknown reason.
    #[error("the iroh endpoint closed by itself")]
    EndpointClosed,
    /// iroh closed the endpoint, because the address that it is bound to is gone.
    #[error("{0}")]
    AddressLost(String),
    /// iroh closed a socket after a change of the machine's addresses, and could not bind it again.
    #[error(
        "the peer port, UDP {0}, was closed when this machine's addresses changed, and could not be opened again. The other nodes are not at fault. Start this node again, which its service does by itself"
    )]
    PortLost(SocketAddr),
}

/// Accepts connections, admits them, and passes each to the server of its protocol.
pub struct Server {
    dialer: Dialer,
    handlers: Handlers,
    gate: RateLimit,
    screening: Screening,
    /// QUIC's settings for a connection whose caller is not admitted yet.
    unknown: Arc<ServerConfig>,
    /// QUIC's settings for a caller that connects from the address of a known node. They are the same as
    /// `unknown`, but with fewer pings.
    of_peer: Arc<ServerConfig>,
    /// Log throttles for the warning about a refused hello. Each known caller has its own throttle, and all
    /// unknown callers share the one under `None`.
    refused: Mutex<BTreeMap<Option<NodeId>, LogThrottle>>,
    joins: JoinServer,
    names: watch::Receiver<Option<Arc<NameServer>>>,
    split: Option<Arc<SplitWatch>>,
    tunnels: TunnelServer,
    rpc: RpcServer,
}

impl Server {
    /// Creates the server. It needs Raft and its services to be running.
    pub fn new(dialer: Dialer, bootstrap: StaticBootstrap, handlers: Handlers) -> Self {
        let endpoint = dialer.endpoint.clone();
        let [unknown, of_peer] = [quic_of_unknown, quic_of_peer].map(|quic| {
            let config = endpoint.iroh.create_server_config_builder(accepted_alpns());
            Arc::new(config.set_transport_config(quic(&endpoint.timeouts, &endpoint.reach.relay)).build())
        });
        let gossip = Gossip::new(dialer.clone());
        let witnesses = Arc::new(Witnesses(dialer.clone()));
        Self {
            screening: Screening::new(endpoint.clone(), handlers.clone()),
            handlers,
            gate: RateLimit::new(),
            unknown,
            of_peer,
            refused: Mutex::default(),
            joins: JoinServer::new(endpoint),
            names: watch::channel(None).1,
            split: None,
            tunnels: TunnelServer { dialer: dialer.clone() },
            rpc: RpcServer { dialer: dialer.clone(), gossip, bootstrap, witnesses },
            dialer,
        }
    }

    /// Makes the server also answer nodes that call it by host name and prove that they know the cluster
    /// secret. `names` holds the `NameServer` that serves those calls, or `None` while this node has no
    /// cluster secret.
    #[must_use]
    pub fn with_names(self, names: watch::Receiver<Option<Arc<NameServer>>>) -> Self {
        Self { names, ..self }
    }

    /// Makes the server also answer the protocol by which nodes tell each other about runs of
    /// `aspen-node recover`. `split` serves those connections.
    #[must_use]
    pub fn with_split_watch(self, split: Arc<SplitWatch>) -> Self {
        Self { split: Some(split), ..self }
    }

    /// Answers other nodes and clients until `stop` is cancelled.
    ///
    /// # Errors
    /// [`ServeError`] if the endpoint dies, or loses its port.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, Result<(), ServeError>> {
        Box::pin(async move {
            let server = Arc::new(self);
            let mut connections = JoinSet::new();
            connections.spawn(server.handlers.consensus.alarm.watch(keep_alive::run(server.dialer.clone())));
            let mut vanished = Box::pin(peer_port::vanished(server.dialer.endpoint.iroh.clone()));
            loop {
                let incoming = tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    addr = &mut vanished => return Err(ServeError::PortLost(addr)),
                    Some(ended) = connections.join_next(), if !connections.is_empty() => {
                        log_panic(ended);
                        continue;
                    }
                    incoming = server.dialer.endpoint.iroh.accept() => incoming.ok_or_else(|| server.why_closed())?,
                };
                if server.is_for_another_node(&incoming) {
                    incoming.ignore();
                    continue;
                }
                let source = source_of(&incoming.remote_addr());
                let Some((incoming, slot)) = server.let_enter(incoming, source) else { continue };
                connections.spawn(server.clone().serve(incoming, source, slot));
            }
        })
    }

    /// Whether a dial is meant for another known node, whose address this node has taken over. Any answer,
    /// even a refusal, would fail that dial before the other node can answer at its new address.
    fn is_for_another_node(&self, incoming: &Incoming) -> bool {
        let own = CalleeHint::of(self.dialer.endpoint.iroh.id().as_bytes());
        CalleeHint::read(incoming).filter(|hint| *hint != own).is_some_and(|hint| {
            self.dialer.book().all().iter().any(|peer| CalleeHint::of(&peer.info.public_key.0) == hint)
        })
    }

    fn why_closed(&self) -> ServeError {
        match Announcer::new(self.dialer.clone()).left_by_its_address() {
            Ok(Some(reason)) => ServeError::AddressLost(reason),
            Ok(None) | Err(_) => ServeError::EndpointClosed,
        }
    }

    /// Serves one connection. `slot` counts it toward the limit of concurrent handshakes. Most protocols hold
    /// the slot until the caller is admitted or the connection ends. A request to join releases it right
    /// after the handshake.
    async fn serve(self: Arc<Self>, incoming: Incoming, source: Source, slot: Slot) {
        let handlers = &self.handlers;
        let began = Instant::now();
        let Some(connection) = self.shake_hands(incoming, source).await else { return };
        let endpoint = &self.dialer.endpoint;
        match Protocol::accepted(connection.alpn()).handler {
            Handler::Rpc => {
                if let Some(connection) = self.admit_node(connection, source, slot, began).await {
                    self.rpc.serve_connection(&connection, handlers).await;
                }
            }
            Handler::Control => {
                if let Some(connection) = self.admit_node(connection, source, slot, began).await {
                    ControlConnection::pass_on(&endpoint.book, connection, &handlers.control);
                }
            }
            Handler::Tunnel => self.serve_client(&connection, source, slot, handlers.tunnels.as_ref()).await,
            Handler::Join => {
                drop(slot);
                if !self.joins.serve_join(&connection, handlers).await {
                    metrics::counter!("aspen_joins_refused_total").increment(1);
                    self.gate.note_unauthenticated(source, Instant::now());
                }
            }
            Handler::Name => self.serve_by_name(&connection, source, slot).await,
            Handler::Apply => match apply::serve(endpoint, handlers, &connection).await {
                true => self.gate.note_admitted(source),
                false => self.gate.note_unauthenticated(source, Instant::now()),
            },
            Handler::Vouchers => {
                vouchers::serve(endpoint, &handlers.raft, &connection).await;
                match endpoint.book.admitted(&public_key(&connection.remote_id())) {
                    Some(_) => self.gate.note_admitted(source),
                    None => self.gate.note_unauthenticated(source, Instant::now()),
                }
            }
            Handler::Recovery => match &self.split {
                Some(split) if split.serve(&connection, began).await => self.gate.note_admitted(source),
                _ => self.gate.note_unauthenticated(source, Instant::now()),
            },
        }
    }

    /// Performs the hello exchange with a node that has connected, and returns the connection if the node is
    /// accepted. Until then, `slot` counts the connection toward the limit of concurrent handshakes.
    async fn admit_node(
        &self,
        connection: Connection,
        source: Source,
        slot: Slot,
        began: Instant,
    ) -> Option<Connection> {
        if self.dialer.guard().is_replaced() {
            connection.close(VarInt::from_u32(REFUSED), STOPPED.as_bytes());
            return None;
        }
        let connection = self.welcome(connection, began).await?;
        drop(slot);
        self.gate.note_admitted(source);
        let_loose(&connection);
        Some(connection)
    }

    /// Serves a caller that has found this node by host name, and must prove that it knows the cluster
    /// secret. Until it has, `slot` counts the connection toward the limit of concurrent handshakes.
    async fn serve_by_name(&self, connection: &Connection, source: Source, slot: Slot) {
        let names = self.names.borrow().clone();
        match names {
            Some(names) if names.serve(connection, slot).await => return self.gate.note_admitted(source),
            Some(_) => {}
            None => by_name::refuse(connection),
        }
        self.gate.note_unauthenticated(source, Instant::now());
    }

    /// Serves a client. Until it is admitted, `slot` counts the connection toward the limit of concurrent
    /// handshakes.
    async fn serve_client(
        &self,
        connection: &Connection,
        source: Source,
        slot: Slot,
        tunnels: Option<&Tunnels>,
    ) {
        let Some(tunnels) = tunnels else { return };
        // A caller with an unknown key is charged to the rate limit at once, even if it goes on to present a
        // ticket.
        if !self.dialer.endpoint.allowed_keys.knows(&public_key(&connection.remote_id())) {
            self.gate.note_unauthenticated(source, Instant::now());
        }
        let Some(admitted) = self.tunnels.admit_client(connection, tunnels).await else { return };
        drop(slot);
        self.gate.note_admitted(source);
        let_loose(connection);
        self.tunnels.serve_tunnel(connection, admitted, tunnels).await;
    }

    /// Applies the rate limit to a connection. Returns the connection and its slot if it may begin its
    /// handshake.
    fn let_enter(&self, incoming: Incoming, source: Source) -> Option<(Incoming, Slot)> {
        let (addr, is_proven) = (incoming.remote_addr(), incoming.remote_addr_validated());
        let now = Instant::now();
        match self.gate.knock(source, is_proven, now, || self.is_known_at(&addr)) {
            Entry::Granted(slot) => return Some((incoming, slot)),
            Entry::Unproven => {
                if let Err(error) = incoming.retry() {
                    error.into_incoming().ignore();
                }
            }
            Entry::Refused => {
                metrics::counter!("aspen_transport_strangers_refused_total").increment(1);
                if let Some(count) = self.gate.note_refusal(now) {
                    tracing::warn!(
                        "rate limit: refused {count} connections from unknown peers before the handshake, the last one from {}",
                        format_address(&addr)
                    );
                }
                incoming.refuse();
            }
            Entry::Full => {
                metrics::counter!("aspen_transport_handshakes_dropped_total").increment(1);
                incoming.ignore();
            }
        }
        None
    }

    /// Whether a connection appears to come from a known node. A direct connection must come from a known
    /// node's IP address. A relayed one must have a known key, which the relay has verified.
    fn is_known_at(&self, addr: &IncomingAddr) -> bool {
        match addr {
            IncomingAddr::Ip(addr) => self.dialer.endpoint.book.is_known_address(addr),
            IncomingAddr::Relay { endpoint_id, .. } => {
                self.dialer.endpoint.allowed_keys.knows(&public_key(endpoint_id))
            }
            _ => false,
        }
    }

    /// Completes the handshake of a connection. Returns `None` if it fails, or if the caller is rejected.
    async fn shake_hands(&self, incoming: Incoming, source: Source) -> Option<Connection> {
        let (addr, is_proven) = (incoming.remote_addr(), incoming.remote_addr_validated());
        let (config, limit) = match self.is_known_at(&addr) {
            true => (&self.of_peer, SLOW_CONNECT_TIMEOUT),
            false => (&self.unknown, Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS)),
        };
        let shaken = async {
            let accepting = incoming.accept_with(config.clone())?;
            if !self.screening.is_on() {
                return accepting.await.map(Some);
            }
            let connection = accepting.into_0rtt();
            let names = self.names.borrow().clone();
            match self.screening.passes(&connection, names.as_deref()).await {
                true => connection.handshake_completed().await.map(Some),
                // If screening saw no key for the caller, the handshake has failed. Await the handshake to
                // get its error.
                false if connection.peer_identity().is_none() => {
                    connection.handshake_completed().await.map(|_| None)
                }
                false => Ok(None),
            }
        };
        // `is_there` says whether the caller's source address is known to be genuine. Only a genuine address
        // is charged to the rate limit. The address is genuine if the handshake got far enough to reject the
        // caller. After a failed or unfinished handshake, it may be spoofed unless it was validated before.
        let is_there = match tokio::time::timeout(limit, shaken).await {
            Ok(Ok(Some(connection))) => return Some(connection),
            Ok(Ok(None) | Err(ConnectingError::LocallyRejected { .. })) => true,
            Ok(Err(error)) => {
                tracing::debug!("a handshake failed: {error:#}");
                is_proven
            }
            Err(_) => {
                tracing::debug!("a handshake with {} timed out", format_address(&addr));
                is_proven
            }
        };
        // Do not charge a caller that appears to be a known node (see `is_known_at`), whatever the reason for
        // its rejection.
        if is_there && !self.is_known_at(&addr) {
            self.gate.note_unauthenticated(source, Instant::now());
        }
        None
    }

    /// Reads and answers the caller's hello message, and returns the connection if the caller is accepted.
    /// The timeout is long, because the handshake has proved that the caller is a known node, and that node
    /// may be slow.
    async fn welcome(&self, connection: Connection, began: Instant) -> Option<Connection> {
        match tokio::time::timeout(SLOW_CONNECT_TIMEOUT, self.answer_hello(&connection, began)).await {
            Ok(Ok(true)) => return self.dialer.keep(&connection).then_some(connection),
            Ok(Ok(false)) => {
                // The hello was refused. Wait for the caller to close the connection, which it does once it
                // has read the refusal.
                let limit = Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS);
                tokio::time::timeout(limit, connection.closed()).await.ok();
            }
            Ok(Err(error)) => {
                tracing::debug!(peer = %connection.remote_id().fmt_short(), "no hello: {error}");
            }
            Err(_) => tracing::debug!(peer = %connection.remote_id().fmt_short(), "no hello in time"),
        }
        connection.close(VarInt::from_u32(REFUSED), b"no valid hello");
        None
    }

    /// Counts a refused hello. If a log line about this caller is due, it returns the number of refusals
    /// since the last one.
    fn note_refused(&self, key: &PublicKey) -> Option<u64> {
        // Unknown callers share one throttle, because there may be any number of them.
        let caller = self.dialer.endpoint.book.admitted(key);
        let mut throttles = lock(&self.refused);
        throttles.entry(caller).or_default().note(Instant::now())
    }

    async fn answer_hello(&self, connection: &Connection, began: Instant) -> Result<bool, StreamError> {
        let HelloMessage::Hello(WithChannels { inner, tx, .. }) = Hellos::read_hello(connection).await?;
        let claimed = inner.node_id;
        let answer = self.dialer.hellos.receive_hello(connection, inner, began).await;
        if let Err(refusal) = &answer
            && *refusal != Refusal::Restarted
        {
            metrics::counter!("aspen_transport_hellos_refused_total").increment(1);
            if let Some(count) = self.note_refused(&public_key(&connection.remote_id())) {
                tracing::warn!(peer = %claimed, count, "a hello from node {claimed} was refused: {refusal}");
            }
        }
        let announced = answer.as_ref().ok().map(|welcome| welcome.info.clone());
        tx.send(answer).await.map_err(|error| StreamError::Send(error.to_string()))?;
        let accepted = announced.is_some();
        if let Some(own) = announced {
            self.dialer.links.note_announced(public_key(&connection.remote_id()), own);
        }
        Ok(accepted)
    }
}

/// Formats a caller's address for a log line.
fn format_address(addr: &IncomingAddr) -> String {
    match addr {
        IncomingAddr::Ip(addr) => addr.to_string(),
        IncomingAddr::Relay { endpoint_id, .. } => format!("{} through a relay", endpoint_id.fmt_short()),
        other => format!("{other:?}"),
    }
}
