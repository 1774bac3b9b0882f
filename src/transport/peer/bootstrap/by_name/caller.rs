//! Resolves a host name, finds the nodes at its addresses, and sends requests to them.

use std::net::SocketAddr;
use std::time::Duration;

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_model::{NodeInfo, PublicKey, limits};
use aspen_proxy::lookup::Lookup;
use futures::future::BoxFuture;
use iroh::Endpoint;
use iroh::endpoint::{Connection, ConnectionError, VarInt};
use tokio::time::timeout;

use super::secret::{Binding, Role};
use super::{Answer, NAME_ANSWER_MAX_BYTES, NO_SECRET, Proved, Request, WRONG_SECRET};
use crate::network::address_book::host_names::HostName;
use crate::network::cause;
use crate::network::endpoint::NodeEndpoint;
use crate::network::endpoint::dial_gate::DialGate;
use crate::network::key_scan::scan_all;
use crate::peer::discovery::dns::resolve;
use crate::ticket::node::{endpoint_addr, public_key};
use crate::wire::frame::{StreamError, next_len, read_rest, write_message};
use crate::wire::messages::{ALPN_NAME, PEER_ADDRESSES_MAX_COUNT};

/// A host name that is resolved repeatedly. If a DNS lookup times out, the next attempt waits for that same
/// lookup, so a slow resolver occupies only one thread.
pub struct PolledName {
    /// The host name to resolve.
    pub name: HostName,
    lookup: Option<Lookup>,
}

impl PolledName {
    /// Wraps `name` without resolving it yet.
    pub fn new(name: HostName) -> Self {
        Self { name, lookup: None }
    }

    /// Resolves the name. The list is empty if the name does not resolve.
    pub fn addresses(&mut self) -> BoxFuture<'_, Vec<SocketAddr>> {
        Box::pin(async move { resolve(&self.name, &mut self.lookup).await.unwrap_or_default() })
    }
}

/// Calls nodes that are known only by host name, from this node's endpoint.
#[derive(Clone)]
pub struct Caller {
    iroh: Endpoint,
    gate: DialGate,
    bind_addr: SocketAddr,
    connect_timeout: Duration,
    secret: ClusterSecrets,
}

impl Caller {
    /// Creates a caller that dials from `endpoint`, and authenticates its calls with `secret`.
    pub fn new(endpoint: &NodeEndpoint, secret: ClusterSecrets) -> Self {
        let bind_addr = endpoint.reach.bind_addr;
        let connect_timeout = endpoint.timeouts.connect;
        Self { iroh: endpoint.iroh.clone(), gate: endpoint.gate.clone(), bind_addr, connect_timeout, secret }
    }

    /// This node's key.
    pub fn own_key(&self) -> PublicKey {
        public_key(&self.iroh.id())
    }

    /// Finds the nodes that answer at the addresses of a host name. The list has at least one node, and may
    /// include this node. Each node has only claimed its public key, and has not proved that it owns the key.
    ///
    /// # Errors
    ///
    /// Why no node answers, as a phrase to be printed after the host name.
    pub fn find<'a>(&'a self, polled: &'a mut PolledName) -> BoxFuture<'a, Result<Vec<NodeInfo>, String>> {
        Box::pin(async move {
            let resolved = resolve(&polled.name, &mut polled.lookup).await;
            let mut addresses = resolved.map_err(|error| format!("does not resolve ({error})"))?;
            let sockets = self.iroh.bound_sockets();
            addresses.retain(|addr| sockets.iter().any(|own| own.is_ipv4() == addr.is_ipv4()));
            addresses.truncate(PEER_ADDRESSES_MAX_COUNT);
            if addresses.is_empty() {
                return Err(format!(
                    "has no address of the same IP version as iroh_addr ({})",
                    self.bind_addr
                ));
            }
            let mut nodes = Vec::<NodeInfo>::new();
            let mut failures = Vec::new();
            for (addr, scanned) in scan_all(addresses.clone(), self.connect_timeout).await {
                match scanned {
                    Err(reason) => failures.push(format!("UDP {addr}: {reason}")),
                    Ok(key) => match nodes.iter_mut().find(|node| node.public_key == key) {
                        Some(node) => node.addresses.push(addr),
                        None => {
                            nodes.push(NodeInfo {
                                public_key: key,
                                addresses: vec![addr],
                                ..NodeInfo::default()
                            });
                        }
                    },
                }
            }
            if nodes.is_empty() {
                let cause = cause::of_paths(&self.iroh, &addresses, &addresses).await;
                return Err(format!(
                    "is not reachable ({})",
                    cause::append(failures.join(", "), cause.as_slice())
                ));
            }
            Ok(nodes)
        })
    }

    /// Sends one request to `node`, and returns its answer. The answer must prove that `node` knows the
    /// cluster secret.
    ///
    /// # Errors
    ///
    /// The reason why no valid answer arrived, as a phrase to be printed after the node's name.
    pub fn call<'a>(&'a self, node: &'a NodeInfo, request: Request) -> BoxFuture<'a, Result<Answer, String>> {
        Box::pin(async move {
            let addr = endpoint_addr(node).ok_or("presents an invalid key")?;
            let connected = timeout(self.connect_timeout, self.gate.connect(addr, ALPN_NAME)).await;
            let connected = connected.map_err(|_| "is not reachable (the handshake timed out)")?;
            let connection = connected.map_err(|error| format!("is not reachable ({error:#})"))?;
            let limit = match request {
                Request::Affiliation { .. } => self.connect_timeout,
                Request::Admit { .. } => Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS),
            };
            let binding = Binding::of(&connection);
            let request =
                Proved { proof: binding.prove(self.secret.first_line(), Role::Caller), message: request };
            let answer = match timeout(limit, exchange(&connection, &request)).await {
                Ok(Ok(answer))
                    if binding.proved_line(&self.secret, &answer.proof, Role::Callee).is_some() =>
                {
                    Ok(answer.message)
                }
                Ok(Ok(_)) => Err(OTHER_SECRET.to_owned()),
                Ok(Err(error)) => Err(explain(&connection, &error)),
                Err(_) => Err(format!("did not answer within {} ms", limit.as_millis())),
            };
            connection.close(VarInt::from_u32(0), b"answered");
            answer
        })
    }
}

const OTHER_SECRET: &str = "has a different cluster secret: give all nodes the same cluster_secret_file";

async fn exchange(connection: &Connection, request: &Proved<Request>) -> Result<Proved<Answer>, StreamError> {
    let (mut send, mut recv) = connection.open_bi().await.map_err(std::io::Error::from)?;
    write_message(&mut send, request).await?;
    let len = next_len(&mut recv, NAME_ANSWER_MAX_BYTES).await?.ok_or(StreamError::Truncated)?;
    read_rest(&mut recv, len).await
}

fn explain(connection: &Connection, error: &StreamError) -> String {
    let closed_with = |code| matches!(connection.close_reason(), Some(ConnectionError::ApplicationClosed(close)) if close.error_code == VarInt::from_u32(code));
    if closed_with(WRONG_SECRET) {
        OTHER_SECRET.to_owned()
    } else if closed_with(NO_SECRET) {
        "runs without initial_cluster: give all nodes the same initial_cluster and cluster_secret_file"
            .to_owned()
    } else {
        format!("did not answer ({error})")
    }
}
