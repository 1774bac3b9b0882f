//! How far a node has come in its start or its stop, and what a program that embeds it can use meanwhile.

use std::io;

use aspen_model::Peer;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::readiness::Readiness;

/// The most bytes that a connection in memory holds in each direction. It is the size of a socket's buffer.
const STREAM_BUFFER_BYTES: usize = 64 * 1024;

/// The stage of one start of a node on the Raft backend.
#[derive(Clone, Default)]
pub enum Stage {
    /// The node opens, checks or repairs its data directory, or joins with a ticket.
    #[default]
    Starting,
    /// The node has no ID yet, and waits for other machines without a time limit.
    WaitsForCluster,
    /// The node's ports are open. It may not have a leader yet.
    Up(Box<Ports>),
    /// The node takes no more requests.
    Stopping,
}

/// The ways into a node that is up.
#[derive(Clone)]
pub struct Ports {
    /// The node's ID, key and addresses, as they were when its ports opened.
    pub peer: Peer,
    pub(crate) in_process: mpsc::Sender<DuplexStream>,
    pub(crate) readiness: Readiness,
    pub(crate) runtime: Handle,
}

impl Ports {
    /// Opens a connection in memory to the node's client API. Its requests have the permissions of the node's
    /// token.
    ///
    /// # Errors
    ///
    /// If the node has begun to stop.
    pub async fn connect(&self) -> io::Result<DuplexStream> {
        let (near, far) = tokio::io::duplex(STREAM_BUFFER_BYTES);
        self.in_process.send(far).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(near)
    }

    /// Waits until the node is ready, as `aspen wait-ready` does. Returns false if the node ends before that.
    pub async fn await_ready(&self) -> bool {
        // The checks run on the node's threads, because they read the store and record metrics.
        AbortOnDropHandle::new(self.runtime.spawn(self.readiness.clone().wait())).await.is_ok()
    }
}
