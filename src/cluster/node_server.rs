//! A typed handle on a `ractor_cluster::NodeServer`, whose sessions run over any [`ClusterBidiStream`].
//!
//! The handle does no authentication: the caller of [`NodeServerHandle::attach`] states which node a stream
//! leads to.
//!
//! # Invariants
//! - Sessions exist only over streams that were passed to `attach`. `ractor_cluster` always opens a TCP
//!   listener, so that listener is bound to loopback and closed before `start` returns. Any session that came
//!   through it meanwhile is killed.
//! - The server never dials by itself.
//! - A session announces only actors that have an [`ActorName`].
//! - The server's name is unique to this process, so a session with a restarted peer is never mistaken for a
//!   duplicate of an old session.
//! - A new session with a node replaces the older one. It is ready within `SESSION_READY_TIMEOUT_MS`, or is
//!   ended.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use aspen_model::NodeId;
use ractor::{Actor, ActorCell, ActorRef, Message, SpawnErr};
use ractor_cluster::node::NodeConnectionMode;
use ractor_cluster::{BoxRead, BoxWrite, ClusterBidiStream, NodeServer, NodeServerMessage};
use tokio::io::{AsyncRead, AsyncWrite};

use super::actor_name::ActorName;
use super::announcements;
use super::messages::ANSWER_MAX_BYTES;
pub use super::sessions::Session;
use super::sessions::{Sessions, Subscription};

/// Maximum size of one frame in a session: the largest answer plus space for its envelope. A larger frame
/// ends the session.
const FRAME_MAX_BYTES: u64 = ANSWER_MAX_BYTES as u64 + 1_024;

/// Time for a new session to become ready, which takes three round trips.
const SESSION_READY_TIMEOUT_MS: u64 = 5_000;

/// Longest wait for an actor to stop. It applies to the node server's TCP listener, and to an older session
/// that a new one replaces.
const ACTOR_END_TIMEOUT_MS: u64 = 1_000;

/// The shared cookie that `ractor_cluster` requires for its handshake. It need not be secret, because streams
/// are authenticated before they reach the node server.
const COOKIE: &str = "aspen";

/// Whether this node opened or accepted a session's stream. The two nodes of a session must be on different
/// sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// This node opened the stream, and writes first.
    Opener,
    /// The other node opened the stream.
    Acceptor,
}

/// Why a stream did not become a session.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttachError {
    /// The node server has stopped.
    #[error("the node server has stopped")]
    ServerStopped,
    /// The other side refused, or the stream broke.
    #[error("the session with node {0} ended before it was ready")]
    Ended(NodeId),
    /// The other side is unresponsive.
    #[error("the session with node {0} was not ready within {SESSION_READY_TIMEOUT_MS} ms")]
    TimedOut(NodeId),
}

/// Makes a [`ClusterBidiStream`] of any byte stream, such as a `tokio::io::DuplexStream` or a Unix socket.
pub struct ByteStream<S>(pub S);

impl<S: AsyncRead + AsyncWrite + Send + 'static> ClusterBidiStream for ByteStream<S> {
    fn split(self: Box<Self>) -> (BoxRead, BoxWrite) {
        let (read, write) = tokio::io::split(self.0);
        (Box::new(read), Box::new(write))
    }
}

/// A handle to a running `ractor_cluster::NodeServer`, which lets this node call actors on other nodes.
/// Clones refer to the same server.
#[derive(Clone)]
pub struct NodeServerHandle {
    server: ActorRef<NodeServerMessage>,
    sessions: Sessions,
}

impl NodeServerHandle {
    /// Starts the `ractor_cluster::NodeServer` for node `node_id`. `boot` distinguishes this process from the
    /// node's earlier processes. `control` is the name of the node's control actor.
    ///
    /// # Errors
    /// If an actor cannot be started, for example because the machine has no address 127.0.0.1.
    pub async fn start(node_id: NodeId, boot: u64, control: &ActorName) -> Result<Self, SpawnErr> {
        // Use this unique name as both the server's name and its host name. Both must be unique, because
        // `ractor_cluster` mistakes a peer for the server itself if either one matches.
        let name = format!("node-{node_id}-{boot:016x}");
        let mode = Some(NodeConnectionMode::Isolated);
        let server = NodeServer::new(0, COOKIE.to_owned(), control.state_in(&name), name, None, mode)
            .with_listen_addr(IpAddr::V4(Ipv4Addr::LOCALHOST))
            .with_max_inbound_frame_size(FRAME_MAX_BYTES);
        let (server, _) = Actor::spawn(None, server, ()).await.map_err(|error| {
            let advice = "the node server needs the address 127.0.0.1, so bring the loopback interface up";
            SpawnErr::StartupFailed(format!("{advice}: {error}").into())
        })?;
        let sessions = Sessions::default();
        let subscription = Box::new(Subscription { sessions: sessions.clone() });
        let subscribed =
            server.cast(NodeServerMessage::SubscribeToEvents { id: "aspen".to_owned(), subscription });
        subscribed.map_err(|_| SpawnErr::StartupFailed(AttachError::ServerStopped.into()))?;
        // Kill the server's children: its unwanted TCP listener, and any session that the listener has
        // accepted. Unlink each child first, because the server would otherwise restart the listener.
        for child in server.get_children() {
            child.unlink(server.get_cell());
            child.kill_and_wait(Some(Duration::from_millis(ACTOR_END_TIMEOUT_MS))).await.ok();
        }
        Ok(Self { server, sessions })
    }

    /// Returns the server's untyped `ractor` handle, for supervising or stopping the server. Stopping the
    /// server ends all its sessions.
    pub fn cell(&self) -> ActorCell {
        self.server.get_cell()
    }

    /// Runs a session over a stream to `peer`, and waits until the session is ready. Dropping the returned
    /// value ends the session.
    ///
    /// # Errors
    /// [`AttachError`]. The stream is closed then.
    pub async fn attach(
        &self,
        peer: NodeId,
        stream: impl ClusterBidiStream,
        side: Side,
    ) -> Result<Session, AttachError> {
        // End older sessions with this peer first. Given two sessions with the same process, `ractor_cluster`
        // would keep one at random.
        let replaced = self.sessions.end_all_with(peer);
        if tokio::time::timeout(Duration::from_millis(ACTOR_END_TIMEOUT_MS), replaced).await.is_err() {
            tracing::debug!(%peer, "an older session with node {peer} has not ended yet");
        }
        let mut session = self.sessions.announce(peer);
        let stream = Box::new(Labelled { stream: Box::new(stream), label: session.label.clone() });
        let opened =
            NodeServerMessage::ConnectionOpenedExternal { stream, is_server: side == Side::Acceptor };
        self.server.cast(opened).map_err(|_| AttachError::ServerStopped)?;
        match tokio::time::timeout(Duration::from_millis(SESSION_READY_TIMEOUT_MS), session.ready()).await {
            Ok(true) => Ok(session),
            Ok(false) => Err(AttachError::Ended(peer)),
            Err(_) => Err(AttachError::TimedOut(peer)),
        }
    }

    /// Returns a reference to the actor called `name` on `peer`, or `None` if there is no such actor or no
    /// session with `peer`. `M` must be that actor's message type.
    pub fn actor<M: Message>(&self, peer: NodeId, name: &str) -> Option<ActorRef<M>> {
        proxy(&self.sessions.with(peer)?.0, name)
    }

    /// Like [`Self::actor`], for the control actor that `peer` has named when its session opened.
    pub(crate) fn control_actor<M: Message>(&self, peer: NodeId) -> Option<ActorRef<M>> {
        let (session, name) = self.sessions.with(peer)?;
        proxy(&session, &name?.to_string())
    }
}

/// Searches the children of a session, which are local proxies for the peer's actors. A lookup through
/// ractor's process groups would mix up the proxies of different peers.
fn proxy<M: Message>(session: &ActorCell, name: &str) -> Option<ActorRef<M>> {
    session
        .get_children()
        .into_iter()
        .find(|proxy| proxy.get_name().as_deref() == Some(name))
        .map(ActorRef::from)
}

/// A stream with a unique label, by which its session is identified later. It carries only control actors.
struct Labelled {
    stream: Box<dyn ClusterBidiStream>,
    label: String,
}

impl ClusterBidiStream for Labelled {
    fn split(self: Box<Self>) -> (BoxRead, BoxWrite) {
        announcements::filter(self.stream.split(), FRAME_MAX_BYTES)
    }

    fn peer_label(&self) -> Option<String> {
        Some(self.label.clone())
    }
}
