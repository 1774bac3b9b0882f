//! The tunnel through which `aspen bench --iroh` sends HTTP requests to a node. Unlike `aspen connect`, it
//! opens no local port, so other users of the machine cannot use it.
//!
//! # Invariants
//!
//! - An endpoint has at most one connection to each node, because a node allows only one per client key.
//! - Each request has its own stream, is sent only once, and ends within `CLIENT_ATTEMPT_TIMEOUT_MS`.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use aspen_model::{Peer, PublicKey, limits};
use aspen_store::mutex::lock;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use iroh::SecretKey;
use iroh::endpoint::{RecvStream, SendStream};
use tokio::time::{Instant, sleep, timeout_at};

use super::Hello;
use super::endpoint::{ClientEndpoint, TunnelError};
use super::member::{Member, Trouble};
use crate::network::endpoint::close_endpoint;
use crate::ticket::client::ClientTicket;

/// Pause before a node is dialed a second time, after it has closed the first connection. A node does that if
/// an earlier process with the same client key still had a connection open: it closes both. Both sides must
/// see those connections close before the second dial.
const REDIAL_PAUSE_MS: u64 = 100;

/// Size limit of an HTTP reply body. The client library has the same limit.
const REPLY_MAX_BYTES: usize = 64 * 1024 * 1024;

/// A weak reference to the connection to one node. The mutex is held while that node is dialed.
type Slot = Arc<tokio::sync::Mutex<Weak<Member>>>;

/// The network endpoint from which a client connects to nodes in-process. The cluster must already admit the
/// client's key. Clones share the endpoint.
#[derive(Clone, Debug)]
pub struct DirectEndpoint {
    endpoint: ClientEndpoint,
    slots: Arc<Mutex<HashMap<PublicKey, Slot>>>,
}

/// A connection to the client port of one node. Clones share it, and it closes with the last one.
#[derive(Clone, derive_more::Debug)]
#[debug("DirectConnection({:?})", self.member.node_id)]
pub struct DirectConnection {
    member: Arc<Member>,
    /// Keeps the endpoint alive, because dropping it would end the connection.
    _endpoint: ClientEndpoint,
}

/// Why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PostError {
    /// The request was not sent, so it has had no effect.
    #[error("the request was not sent: {0}")]
    NotSent(String),
    /// The request may have reached the node, and may have taken effect.
    #[error("the request got no reply: {0}")]
    NoReply(String),
}

impl DirectEndpoint {
    /// Opens an endpoint that uses the relays of these nodes.
    ///
    /// # Errors
    /// [`TunnelError::Socket`].
    pub fn open(secret_key: SecretKey, members: Vec<Peer>) -> BoxFuture<'static, Result<Self, TunnelError>> {
        Box::pin(async move {
            let ticket = ClientTicket { cluster_id: None, members, secret: None };
            let endpoint = ClientEndpoint::bind(secret_key, &ticket).await?;
            Ok(Self { endpoint, slots: Arc::default() })
        })
    }

    /// Returns the open connection to a node, or dials it.
    ///
    /// # Errors
    /// [`TunnelError::Refused`] and [`TunnelError::Unreachable`].
    pub fn connect<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, Result<DirectConnection, TunnelError>> {
        Box::pin(async move {
            let slot = self.slot(peer.info.public_key);
            let mut slot = slot.lock().await;
            let member = match slot.upgrade().filter(|member| member.connection.close_reason().is_none()) {
                Some(open) => open,
                None => Arc::new(Box::pin(self.dial(peer)).await.map_err(|trouble| match trouble {
                    Trouble::Refused(reason) => TunnelError::Refused(reason),
                    other => TunnelError::Unreachable(other.to_string()),
                })?),
            };
            *slot = Arc::downgrade(&member);
            Ok(DirectConnection { member, _endpoint: self.endpoint.clone() })
        })
    }

    /// Closes all connections and the endpoint, within a second.
    pub async fn close(&self) {
        close_endpoint(&self.endpoint.iroh).await;
    }

    fn slot(&self, key: PublicKey) -> Slot {
        lock(&self.slots).entry(key).or_default().clone()
    }

    async fn dial(&self, peer: &Peer) -> Result<Member, Trouble> {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let hello = Hello { cluster_id: None, secret: None, listen };
        match Member::dial(&self.endpoint, peer, &hello).await {
            // If this key still has an older connection to the node, the node closes both that one and the
            // new one. So dial once more.
            Err(Trouble::Closed(_)) => {
                sleep(Duration::from_millis(REDIAL_PAUSE_MS)).await;
                Member::dial(&self.endpoint, peer, &hello).await
            }
            dialed => dialed,
        }
    }
}

impl DirectConnection {
    /// Whether requests can still be sent.
    pub fn is_open(&self) -> bool {
        self.member.connection.close_reason().is_none()
    }

    /// Sends JSON to a path of the HTTP API, and returns the status and the body of the reply.
    ///
    /// # Errors
    /// [`PostError`].
    pub fn post(
        &self,
        path: &'static str,
        json: Bytes,
    ) -> BoxFuture<'_, Result<(StatusCode, Bytes), PostError>> {
        Box::pin(async move {
            let limit_ms = limits::CLIENT_ATTEMPT_TIMEOUT_MS;
            let deadline = Instant::now() + Duration::from_millis(limit_ms);
            let timed_out = || format!("timed out after {limit_ms} ms");
            let stream = timeout_at(deadline, self.member.connection.open_bi()).await;
            let stream = stream.map_err(|_| PostError::NotSent(timed_out()))?;
            let stream = stream.map_err(|error| PostError::NotSent(error.to_string()))?;
            let request = Request::post(path)
                .header(header::HOST, "localhost")
                .header(header::CONTENT_TYPE, "application/json")
                .body(Full::new(json))
                .expect("the path and the headers are valid");
            let reply = timeout_at(deadline, Box::pin(exchange(stream, request))).await;
            reply.map_err(|_| PostError::NoReply(timed_out()))?.map_err(|error| {
                let closed = self.member.connection.close_reason();
                PostError::NoReply(closed.map_or_else(|| error.to_string(), |closed| closed.to_string()))
            })
        })
    }
}

async fn exchange(
    (send, recv): (SendStream, RecvStream),
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(tokio::io::join(recv, send))).await?;
    let _driver = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok((head.status, Limited::new(body, REPLY_MAX_BYTES).collect().await?.to_bytes()))
}
