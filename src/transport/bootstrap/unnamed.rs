//! The peer port of a node that has no ID yet. It serves only calls by name, under the same rate limit as a running node.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_access::connection_limit::Place;
use aspen_model::PublicKey;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use iroh::endpoint::{Incoming, VarInt};
use iroh::{Endpoint, SecretKey};
use tokio::time::{sleep, timeout};

use super::caller::Caller;
use super::secret::ClusterSecret;
use super::server::NameServer;
use crate::bootstrap::join::BUSY;
use crate::connection::rate_limit::{Entry, RateLimit, source_of};
use crate::endpoint::quic::{LinkTimeouts, quic_of_unknown};
use crate::endpoint::reach::{Paths, Reach, Relay};
use crate::endpoint::{BindError, NodeEndpoint, netwatch};
use crate::outbound::Outbound;
use crate::ticket::node::public_key;
use crate::wire::messages::{ALPN_NAME, accepted_alpns};
use crate::{WIRE_CONNECT_TIMEOUT_MS, crypto_provider};

/// Time for iroh to close the endpoint and release its socket. QUIC keeps a failed handshake for about three seconds.
const RELEASE_TIMEOUT_MS: u64 = 20_000;

/// Pause between two checks whether it has.
const RELEASE_CHECK_INTERVAL_MS: u64 = 10;

/// What members are told, who call this machine under its old ID.
const WAITS: &str = "it has no intact data, and waits for a new node ID";

/// An endpoint with the node's key, at the node's address.
pub struct WaitingPort {
    /// Its calling side.
    pub caller: Caller,
    timeouts: LinkTimeouts,
}

impl WaitingPort {
    /// Opens the port.
    ///
    /// # Errors
    /// [`BindError`] if the address is taken or not this machine's.
    pub fn bind(
        key: SecretKey,
        bind_addr: std::net::SocketAddr,
        timeouts: &LinkTimeouts,
        secret: ClusterSecret,
    ) -> BoxFuture<'_, Result<Self, BindError>> {
        Box::pin(async move {
            crypto_provider::choose_provider();
            let refused = |reason: String| BindError::socket(bind_addr, reason);
            let reach = Reach { bind_addr, relay: Relay::Disabled, paths: Paths::All, pass: None };
            let builder = reach.builder(key, &Outbound::without_relays()).map_err(refused)?;
            let builder = builder
                .alpns(vec![ALPN_NAME.to_vec()])
                .transport_config(quic_of_unknown(timeouts, &Relay::Disabled));
            let iroh = netwatch::bind(builder).await.map_err(|error| refused(format!("{error:#}")))?;
            Ok(Self {
                caller: Caller { iroh, bind_addr, connect_timeout: timeouts.connect, secret },
                timeouts: *timeouts,
            })
        })
    }

    /// Answers callers until it is dropped, or until iroh closes the endpoint.
    pub fn serve(&self, server: NameServer) -> BoxFuture<'_, ()> {
        Box::pin(accept(&self.caller.iroh, &self.timeouts, Some(server), |_| false))
    }

    /// Closes the port, and waits until the node can bind its address again.
    pub async fn close(self) {
        let sockets = self.caller.iroh.bound_sockets();
        let released = async {
            // A close that is cut short never releases the socket.
            self.caller.iroh.close().await;
            drop(self);
            while sockets.iter().any(|addr| UdpSocket::bind(addr).is_err()) {
                sleep(Duration::from_millis(RELEASE_CHECK_INTERVAL_MS)).await;
            }
        };
        // The next bind reports a port that stays taken.
        timeout(Duration::from_millis(RELEASE_TIMEOUT_MS), released).await.ok();
    }
}

/// Tells the callers of an endpoint that its node waits for an ID, until it is dropped or iroh closes the endpoint.
pub fn turn_away(endpoint: &NodeEndpoint) -> BoxFuture<'_, ()> {
    Box::pin(accept(&endpoint.iroh, &endpoint.timeouts, None, |key| endpoint.allowed_keys.knows(key)))
}

async fn accept(
    iroh: &Endpoint,
    timeouts: &LinkTimeouts,
    names: Option<NameServer>,
    knows: impl Fn(&PublicKey) -> bool,
) {
    let config = iroh.create_server_config_builder(accepted_alpns());
    let config = Arc::new(config.set_transport_config(quic_of_unknown(timeouts, &Relay::Disabled)).build());
    let limit = RateLimit::new();
    let serve = async |incoming: Incoming, slot: Place| {
        let (source, is_proven) = (source_of(&incoming.remote_addr()), incoming.remote_addr_validated());
        let handshake = async { incoming.accept_with(config.clone()).ok()?.await.ok() };
        let is_unwanted =
            match (timeout(Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS), handshake).await, &names) {
                (Ok(Some(connection)), Some(names)) if connection.alpn() == ALPN_NAME => {
                    !names.serve(&connection, slot).await
                }
                (Ok(Some(connection)), _) => {
                    connection.close(VarInt::from_u32(BUSY), WAITS.as_bytes());
                    !knows(&public_key(&connection.remote_id()))
                }
                // An address that was not validated may be spoofed.
                _ => is_proven,
            };
        if is_unwanted {
            limit.note_stranger(source, Instant::now());
        }
    };
    let mut connections = FuturesUnordered::new();
    loop {
        let incoming = tokio::select! {
            Some(()) = connections.next() => continue,
            incoming = iroh.accept() => incoming,
        };
        let Some(incoming) = incoming else { return };
        let (source, is_proven) = (source_of(&incoming.remote_addr()), incoming.remote_addr_validated());
        match limit.knock(source, is_proven, Instant::now(), || false) {
            Entry::Granted(slot) => connections.push(serve(incoming, slot)),
            Entry::Unproven => incoming.retry().unwrap_or_else(|error| error.into_incoming().ignore()),
            Entry::Refused => incoming.refuse(),
            Entry::Full => incoming.ignore(),
        }
    }
}
