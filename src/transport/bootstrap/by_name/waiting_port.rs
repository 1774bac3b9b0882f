//! The peer port of a node that has no ID yet. It serves only calls by name, under the same rate limit as a running node.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_access::connection_limit::Place;
use futures::future::BoxFuture;
use iroh::SecretKey;
use iroh::endpoint::Incoming;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::caller::Caller;
use super::secret::ClusterSecret;
use super::server::NameServer;
use crate::connection::rate_limit::{Entry, RateLimit, source_of};
use crate::endpoint::BindError;
use crate::endpoint::quic::{LinkTimeouts, quic_of_unknown};
use crate::endpoint::reach::{Paths, Reach, Relay};
use crate::wire::messages::ALPN_NAME;
use crate::{WIRE_CONNECT_TIMEOUT_MS, crypto_provider};

/// Time for iroh to close the endpoint and release its socket. QUIC keeps a failed handshake for about three seconds.
const RELEASE_TIMEOUT_MS: u64 = 20_000;

/// Pause between two checks whether it has.
const RELEASE_CHECK_INTERVAL_MS: u64 = 10;

/// An endpoint with the node's key, at the node's address.
pub struct WaitingPort {
    /// Its calling side.
    pub caller: Caller,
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
            let refused = |reason: String| BindError::Socket { addr: bind_addr, reason };
            let reach = Reach { bind_addr, relay: Relay::Disabled, paths: Paths::All, pass: None };
            let builder = reach.builder(key).map_err(refused)?;
            let builder = builder.alpns(vec![ALPN_NAME.to_vec()]).transport_config(quic_of_unknown(timeouts));
            let iroh = builder.bind().await.map_err(|error| refused(format!("{error:#}")))?;
            Ok(Self { caller: Caller { iroh, bind_addr, connect_timeout: timeouts.connect, secret } })
        })
    }

    /// Answers callers until it is dropped, or until iroh closes the endpoint.
    pub fn serve(&self, server: NameServer) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (shared, mut connections) = (Arc::new((server, RateLimit::new())), JoinSet::new());
            while let Some(incoming) = self.caller.iroh.accept().await {
                while connections.try_join_next().is_some() {}
                let (source, is_proven) =
                    (source_of(&incoming.remote_addr()), incoming.remote_addr_validated());
                match shared.1.knock(source, is_proven, Instant::now(), || false) {
                    Entry::Granted(slot) => {
                        drop(connections.spawn(serve_one(shared.clone(), incoming, slot)));
                    }
                    Entry::Unproven => {
                        incoming.retry().unwrap_or_else(|error| error.into_incoming().ignore());
                    }
                    Entry::Refused => incoming.refuse(),
                    Entry::Full => incoming.ignore(),
                }
            }
        })
    }

    /// Closes the port, and waits until the node can bind its address again.
    pub async fn close(self) {
        let bind_addr = self.caller.bind_addr;
        let released = async {
            // A close that is cut short never releases the socket.
            self.caller.iroh.close().await;
            drop(self);
            while UdpSocket::bind(bind_addr).is_err() {
                sleep(Duration::from_millis(RELEASE_CHECK_INTERVAL_MS)).await;
            }
        };
        // The next bind reports a port that stays taken.
        timeout(Duration::from_millis(RELEASE_TIMEOUT_MS), released).await.ok();
    }
}

async fn serve_one(shared: Arc<(NameServer, RateLimit)>, incoming: Incoming, slot: Place) {
    let (server, limit) = &*shared;
    let (source, is_proven) = (source_of(&incoming.remote_addr()), incoming.remote_addr_validated());
    let handshake = async { incoming.await };
    let is_unwanted = match timeout(Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS), handshake).await {
        Ok(Ok(connection)) => !server.serve(&connection, slot).await,
        // An address that was not validated may be spoofed.
        Ok(Err(_)) | Err(_) => is_proven,
    };
    if is_unwanted {
        limit.note_stranger(source, Instant::now());
    }
}
