//! Keeps one `ractor_cluster` session open with each member. Each session has its own iroh connection.
//!
//! In each pair of members, the one with the lower ID dials. It dials again whenever the session has ended,
//! because `ractor_cluster` does not reconnect by itself.
//!
//! # Invariants
//! A session and its connection end together. So when the transport disconnects a removed member, that
//! member's session ends too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_model::clock::now_ms;
use futures::future::BoxFuture;
use iroh::endpoint::Connection;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::control_plane::ActorCluster;
use super::node_server::{ByteStream, Session, Side};
use aspen_transport::DialFailure;
use aspen_transport::peer::connection::control::ControlConnection;

/// Capacity of the queue of incoming connections that wait to be served. Each member opens only one
/// connection at a time, so few ever wait.
const ACCEPTED_MAX_COUNT: usize = 64;

/// First pause before the next dial, after a session has ended or a dial has failed. It doubles after each
/// attempt, up to `RECONNECT_MAX_MS`.
const RECONNECT_MIN_MS: u64 = 50;

/// Maximum pause between two attempts to dial a member. It must be well below five seconds, which is how long
/// a membership change waits for a session with a member that has just come back.
const RECONNECT_MAX_MS: u64 = 1_000;

/// Timeout for the session's QUIC stream to open on a new connection. The member that dialed normally opens
/// it at once.
const STREAM_OPEN_TIMEOUT_MS: u64 = 5_000;

/// Keeps a `ractor_cluster` session open with each member: dials the members with higher IDs, and serves the
/// connections that the others open. Clones share one queue of accepted connections, and only one clone runs
/// at a time.
#[derive(Clone)]
pub struct Connections {
    cluster: ActorCluster,
    accepted: Arc<Mutex<mpsc::Receiver<ControlConnection>>>,
}

impl Connections {
    /// Returns a new `Connections` and a channel sender. The transport uses the sender to pass in the
    /// connections that it accepts.
    pub fn new(cluster: ActorCluster) -> (Self, mpsc::Sender<ControlConnection>) {
        let (queue, accepted) = mpsc::channel(ACCEPTED_MAX_COUNT);
        (Self { cluster, accepted: Arc::new(Mutex::new(accepted)) }, queue)
    }

    /// Keeps a session open with each member, by dialing and by serving accepted connections. Runs until the
    /// future is dropped, which ends the sessions.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let dialer = &self.cluster.dialer;
            let mut accepted = self.accepted.lock().await;
            let mut changes = dialer.book().changes();
            let mut dialers: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
            let mut served = JoinSet::new();
            loop {
                let members = dialer.book().members();
                dialers.retain(|peer, _| members.contains(peer));
                self.cluster.members.retain(|peer| members.contains(&peer));
                for peer in members.into_iter().filter(|peer| *peer > dialer.node_id()) {
                    let dial =
                        || AbortOnDropHandle::new(tokio::spawn(keep_dialing(self.cluster.clone(), peer)));
                    dialers.entry(peer).or_insert_with(dial);
                }
                tokio::select! {
                    Some(_) = served.join_next() => {}
                    Some(connection) = accepted.recv() => {
                        let cluster = self.cluster.clone();
                        served.spawn(async move { serve(&cluster, connection, Side::Acceptor).await.ok() });
                    }
                    changed = changes.changed() => changed.expect("the transport owns the address book"),
                }
            }
        })
    }
}

async fn keep_dialing(cluster: ActorCluster, peer: NodeId) {
    let mut pause_ms = RECONNECT_MIN_MS;
    loop {
        let served = async {
            let connection = ControlConnection::dial(&cluster.dialer, peer).await?;
            serve(&cluster, connection, Side::Opener).await.map_err(DialFailure::from)
        };
        match served.await {
            Ok(()) => pause_ms = RECONNECT_MIN_MS,
            Err(reason) => {
                tracing::debug!(%peer, "no actor session with node {peer}: {reason}");
                cluster.members.note_lost(peer, now_ms(), reason);
            }
        }
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        pause_ms = (pause_ms * 2).min(RECONNECT_MAX_MS);
    }
}

/// Runs a `ractor_cluster` session on a connection to a member, until the session or
/// the connection ends. Fails only if the session cannot be opened.
async fn serve(cluster: &ActorCluster, control: ControlConnection, side: Side) -> Result<(), String> {
    let (peer, connection) = (control.peer, &control.connection);
    let mut session = open_session(cluster, peer, connection, side).await?;
    cluster.members.note_open(peer, connection);
    tracing::debug!(%peer, "the actor session with node {peer} is ready");
    tokio::select! {
        () = session.ended() => {}
        _ = connection.closed() => {}
    }
    drop(session);
    let reason = cluster.dialer.close_reason(connection);
    let reason = reason.map_or_else(|| "its session ended".to_owned(), |why| why.to_string());
    tracing::debug!(%peer, "the actor session with node {peer} has ended: {reason}");
    cluster.members.note_end(peer, connection, cluster.dialer.idle_timeout(), &reason);
    Ok(())
}

async fn open_session(
    cluster: &ActorCluster,
    peer: NodeId,
    connection: &Connection,
    side: Side,
) -> Result<Session, String> {
    let stream = async {
        match side {
            Side::Opener => connection.open_bi().await,
            // This also waits for the other side's first message, because QUIC reports a new stream only when
            // data arrives on it.
            Side::Acceptor => connection.accept_bi().await,
        }
    };
    let stream = tokio::time::timeout(Duration::from_millis(STREAM_OPEN_TIMEOUT_MS), stream).await;
    let stream = stream.map_err(|_| format!("no stream within {STREAM_OPEN_TIMEOUT_MS} ms"))?;
    let (send, recv) = stream.map_err(|error| error.to_string())?;
    let attached = cluster.server.attach(peer, ByteStream(tokio::io::join(recv, send)), side).await;
    attached.map_err(|error| error.to_string())
}
