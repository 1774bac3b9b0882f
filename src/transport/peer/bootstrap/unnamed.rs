//! Accepts connections from other nodes while this node has no usable node ID. A caller is served only if it
//! calls this node by host name and knows the cluster secret (see `by_name`). The rate limit on handshakes is
//! the same as on a running node.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_access::connection_limit::Slot;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use iroh::endpoint::{Incoming, VarInt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::by_name::server::NameServer;
use super::join::BUSY;
use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::endpoint::NodeEndpoint;
use crate::network::endpoint::quic::quic_of_unknown;
use crate::peer::connection::rate_limit::{Entry, RateLimit, source_of};
use crate::ticket::node::public_key;
use crate::wire::messages::{ALPN_NAME, accepted_alpns};
use crate::wire::phrases::WAITS;

/// Timeout for iroh to close the endpoint and release its socket. Closing can take a while, because QUIC
/// keeps a failed handshake for about three seconds.
const RELEASE_TIMEOUT_MS: u64 = 20_000;

/// Pause between two checks whether the socket is released.
const RELEASE_CHECK_INTERVAL_MS: u64 = 10;

/// Closes `endpoint`. If it was bound to a fixed port, waits up to `RELEASE_TIMEOUT_MS` until that port can
/// be bound again. The caller must drop all other references to the endpoint.
pub fn release(endpoint: Arc<NodeEndpoint>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let sockets = endpoint.iroh.bound_sockets();
        if sockets.is_empty() || endpoint.reach.bind_addr.port() == 0 {
            return endpoint.close().await;
        }
        let released = async {
            // Let the close run to its end, because iroh never releases the socket if the close is cancelled.
            endpoint.iroh.close().await;
            drop(endpoint);
            while sockets.iter().any(|addr| UdpSocket::bind(addr).is_err()) {
                sleep(Duration::from_millis(RELEASE_CHECK_INTERVAL_MS)).await;
            }
        };
        // A timeout is ignored here. If the port is still taken, the node's next attempt to bind it reports
        // the error.
        timeout(Duration::from_millis(RELEASE_TIMEOUT_MS), released).await.ok();
    })
}

/// Serves the peer port while this node waits for a node ID. Calls by host name go to the `NameServer` in
/// `names`, if there is one. All other connections are closed with the reason `WAITS`. Runs until this future
/// is dropped, or until iroh closes the endpoint.
pub fn serve(
    endpoint: Arc<NodeEndpoint>,
    names: watch::Receiver<Option<Arc<NameServer>>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move { accept(&endpoint, &names).await })
}

async fn accept(endpoint: &NodeEndpoint, names: &watch::Receiver<Option<Arc<NameServer>>>) {
    let NodeEndpoint { iroh, timeouts, reach, allowed_keys, .. } = endpoint;
    let config = iroh.create_server_config_builder(accepted_alpns());
    let config = Arc::new(config.set_transport_config(quic_of_unknown(timeouts, &reach.relay)).build());
    let limit = RateLimit::new();
    let serve = async |incoming: Incoming, slot: Slot| {
        let (source, is_proven) = (source_of(&incoming.remote_addr()), incoming.remote_addr_validated());
        let handshake = async { incoming.accept_with(config.clone()).ok()?.await.ok() };
        let names = names.borrow().clone();
        let is_unwanted =
            match (timeout(Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS), handshake).await, &names) {
                (Ok(Some(connection)), Some(names)) if connection.alpn() == ALPN_NAME => {
                    !names.serve(&connection, slot).await
                }
                (Ok(Some(connection)), _) => {
                    connection.close(VarInt::from_u32(BUSY), WAITS.as_bytes());
                    !allowed_keys.knows(&public_key(&connection.remote_id()))
                }
                // Charge a failed handshake to the rate limit only if the caller's address was validated,
                // because it may otherwise be spoofed.
                _ => is_proven,
            };
        if is_unwanted {
            limit.note_unauthenticated(source, Instant::now());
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
