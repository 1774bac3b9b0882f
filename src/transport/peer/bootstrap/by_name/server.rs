//! The server for calls by host name. It checks that the caller knows the cluster secret, and then answers
//! its request.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_access::log_throttle::LogThrottle;
use aspen_model::PublicKey;
use aspen_store::mutex::lock;
use futures::future::BoxFuture;
use iroh::endpoint::{Connection, IncomingZeroRttConnection, SendStream, VarInt};
use tokio::time::timeout;

use super::secret::{Binding, Role};
use super::{Answer, NAME_REQUEST_MAX_BYTES, NO_SECRET, Proved, Request, WRONG_SECRET};
use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::ticket::node::public_key;
use crate::wire::frame::{WIRE_REQUEST_READ_TIMEOUT_MS, read_first_within, write_message};

const SECRET_DIFFERS: &str = "the cluster secret differs";
const SECRET_IS_MISSING: &str = "this node has no cluster secret";

type Handler = Box<dyn Fn(PublicKey, Request) -> BoxFuture<'static, Answer> + Send + Sync>;

/// Answers callers that have found this node by its host name, and that prove that they know the cluster
/// secret.
pub struct NameServer {
    secret: ClusterSecrets,
    handler: Handler,
    refusals: Mutex<LogThrottle>,
}

impl NameServer {
    /// Creates the server. Once a caller has proved that it knows `secret`, `handler` is called with the
    /// caller's key and request, and returns the answer.
    pub fn new<F>(
        secret: ClusterSecrets,
        handler: impl Fn(PublicKey, Request) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let handler: Handler = Box::new(move |key, request| Box::pin(handler(key, request)));
        Self { secret, handler, refusals: Mutex::default() }
    }

    /// Serves one connection, and returns whether the caller proved that it knows the cluster secret. `slot`
    /// is the connection's permit under the limit on concurrent handshakes. It is released as soon as the
    /// proof is verified.
    pub(crate) async fn serve<S>(&self, connection: &Connection, slot: S) -> bool {
        let Some((mut send, request)) = read_request(connection).await else {
            connection.close(VarInt::from_u32(0), b"no valid request");
            return false;
        };
        let key = public_key(&connection.remote_id());
        let binding = Binding::of(connection);
        let Some(line) = binding.proved_line(&self.secret, &request.proof, Role::Caller) else {
            connection.close(VarInt::from_u32(WRONG_SECRET), SECRET_DIFFERS.as_bytes());
            let due = lock(&self.refusals).note(Instant::now());
            if let Some(count) = due {
                tracing::warn!(%key, count, "rejected a node that has a different cluster secret");
            }
            return false;
        };
        drop(slot);
        let message = (self.handler)(key, request.message).await;
        let answer = Proved { proof: binding.prove(line, Role::Callee), message };
        if write_message(&mut send, &answer).await.is_ok() {
            // Wait for the caller to close the connection, which it does once it has read the answer.
            timeout(Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS), connection.closed()).await.ok();
        }
        connection.close(VarInt::from_u32(0), b"answered");
        true
    }

    /// Reads the caller's request without answering it, and returns whether it has a valid proof of the
    /// cluster secret. Returns `None` if the caller sends no valid request.
    async fn is_proved_on(&self, connection: &IncomingZeroRttConnection) -> Option<bool> {
        let (_send, mut recv) = connection.accept_bi().await.ok()?;
        let request: Proved<Request> = read_first_within(&mut recv, NAME_REQUEST_MAX_BYTES).await.ok()?;
        Some(Binding::so_far(connection)?.proved_line(&self.secret, &request.proof, Role::Caller).is_some())
    }
}

/// Closes an incoming connection, with the reason that this node has no cluster secret.
pub(crate) fn refuse(connection: &Connection) {
    connection.close(VarInt::from_u32(NO_SECRET), SECRET_IS_MISSING.as_bytes());
}

/// Checks whether the caller knows the cluster secret, and returns `None` if it does. Otherwise returns the
/// code and reason with which to close the connection. `server` is `None` if this node has no cluster secret.
pub(crate) async fn refusal(
    server: Option<&NameServer>,
    connection: &IncomingZeroRttConnection,
) -> Option<(u32, &'static str)> {
    let Some(server) = server else { return Some((NO_SECRET, SECRET_IS_MISSING)) };
    match server.is_proved_on(connection).await {
        Some(true) => None,
        Some(false) => Some((WRONG_SECRET, SECRET_DIFFERS)),
        None => Some((0, "no valid request")),
    }
}

async fn read_request(connection: &Connection) -> Option<(SendStream, Proved<Request>)> {
    let limit = Duration::from_millis(WIRE_REQUEST_READ_TIMEOUT_MS);
    let (send, mut recv) = timeout(limit, connection.accept_bi()).await.ok()?.ok()?;
    Some((send, read_first_within(&mut recv, NAME_REQUEST_MAX_BYTES).await.ok()?))
}
