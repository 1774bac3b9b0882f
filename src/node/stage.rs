//! How far a node has come in its start or its stop, and what a program that embeds it can use meanwhile.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use aspen_access::unix_socket::SocketFile;
use aspen_model::Peer;
use aspen_service::members::bootstrap_status::BootstrapStatus;
use aspen_service::replica::standing::Standing;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::readiness::Readiness;

/// The most bytes that a connection in memory holds in each direction. It is the size of a socket's buffer.
const STREAM_BUFFER_BYTES: usize = 64 * 1024;

/// The pause between two looks at the standing of a node whose host awaits a change.
const STANDING_INTERVAL_MS: u64 = 200;

/// The stage of one start of a node on the Raft backend.
#[derive(Clone, Default)]
pub enum Stage {
    /// The node opens, checks or repairs its data directory, or joins with a ticket.
    #[default]
    Starting,
    /// The node has no ID yet, and waits for other machines without a time limit. The status says for what.
    WaitsForCluster(BootstrapStatus),
    /// The node's ports are open. It may not have a leader yet.
    Up(Box<Ports>),
    /// The node takes no more requests.
    Stopping,
}

impl Stage {
    /// Waits until the node's standing is worth another look. In other stages than `Up` it never is. The
    /// caller needs no timer of its own.
    pub async fn pause(&self) {
        let Self::Up(ports) = self else { return std::future::pending().await };
        let pause = async { aspen_raft::ticks::pause(Duration::from_millis(STANDING_INTERVAL_MS)).await };
        if AbortOnDropHandle::new(ports.runtime.spawn(pause)).await.is_err() {
            // The node's runtime has ended, so its stage changes.
            std::future::pending::<()>().await;
        }
    }
}

/// Answers each connection to the socket at `path` with one line, which says what the starting node waits
/// for. The commands that a host lends out ask there if the node's own socket is not open.
pub(crate) async fn explain_wait(path: PathBuf, stage: watch::Receiver<Stage>) {
    // The socket of the commands lies in the same directory, so the start fails later with the same cause.
    let Ok(mut socket) = SocketFile::listen(&path, 0o600, None).await else { return };
    while let Ok(mut stream) = socket.accept().await {
        let reason = match &*stage.borrow() {
            Stage::WaitsForCluster(status) => status.message(),
            _ => "it is starting".to_owned(),
        };
        stream.write_all(format!("{reason}\n").as_bytes()).await.ok();
    }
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

    /// The node's standing, whether it is ready, and the text of its status. Returns `None` if it has
    /// stopped.
    pub fn standing(&self) -> Option<(Standing, bool, String)> {
        let api = self.readiness.api()?;
        let status = api.cluster.status();
        Some((api.standing(), api.is_ready(status.state), status.detail))
    }

    /// Waits until the node is ready, as `aspen wait-ready` does. Fails with the text of its status if it was
    /// removed. Returns `None` if the node ends first.
    pub async fn await_ready(&self) -> Option<Result<(), String>> {
        // The checks run on the node's threads, because they read the store and record metrics.
        AbortOnDropHandle::new(self.runtime.spawn(self.readiness.clone().wait())).await.ok()
    }
}
