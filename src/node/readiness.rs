//! Answers `aspen wait-ready` on a Unix socket in the systemd unit's runtime directory.
//!
//! Unlike the client port, the socket needs no credentials, is open while the node looks for its cluster, and
//! cannot belong to another node. Each connection gets one line: `ready`, or the reason why the node is not
//! ready.
//!
//! # Invariants
//! Every local user may connect. So the node reads nothing from the socket, runs one check at a time, and
//! sends no stored keys or values.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use aspen_api::ApiState;
use aspen_model::RangeRequest;
use aspen_service::replica::standing::Standing;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::os::systemd;

/// The name of the socket. It must stay stable.
const SOCKET_FILE: &str = "ready.sock";

/// The timeout of the linearizable read that checks readiness. Such a read takes two round trips.
const READ_TIMEOUT_MS: u64 = 3_000;

/// The pause after each connection to the readiness socket. Any local user may connect, so this limits the
/// load that they can cause.
const PAUSE_MS: u64 = 20;

/// Checks whether this node is ready to serve clients, for `aspen wait-ready`. Clones share their state.
#[derive(Clone)]
pub(crate) struct Readiness {
    /// The state of the client API, once the client port is served. The reference is weak, so that it does
    /// not keep the store open when the node stops.
    api: Arc<OnceLock<Weak<ApiState>>>,
    asked_to_stop: CancellationToken,
    unapplied: watch::Receiver<Option<&'static str>>,
}

impl Readiness {
    /// Creates a `Readiness`, and spawns a task that answers on the readiness socket until the tokio runtime
    /// ends. No socket is opened if systemd has given the process no runtime directory.
    pub fn start(asked_to_stop: CancellationToken, unapplied: watch::Receiver<Option<&'static str>>) -> Self {
        let readiness = Self { api: Arc::default(), asked_to_stop, unapplied };
        if let Some(path) = systemd::runtime_directory().map(|dir| dir.join(SOCKET_FILE)) {
            match listen(&path) {
                Ok(listener) => drop(tokio::spawn(readiness.clone().serve(listener))),
                Err(error) => tracing::warn!(
                    "cannot listen on {} for `aspen wait-ready`: {error}. Check the unit's RuntimeDirectory",
                    path.display()
                ),
            }
        }
        readiness
    }

    /// Stores a weak reference to `api` for the readiness check. Call this once the client port is being
    /// served. Until then, the node is reported as not ready.
    pub fn started(&self, api: &Arc<ApiState>) {
        self.api.set(Arc::downgrade(api)).ok();
    }

    async fn serve(self, listener: UnixListener) {
        loop {
            if let Ok((mut stream, _)) = listener.accept().await {
                let line = self.check().await.err().unwrap_or_else(|| "ready".to_owned()) + "\n";
                // The line fits into the socket's buffer, so this never waits for the client.
                stream.write_all(line.as_bytes()).await.ok();
            }
            sleep(Duration::from_millis(PAUSE_MS)).await;
        }
    }

    /// The state of the client API, unless the node has not begun to serve, or has stopped.
    pub fn api(&self) -> Option<Arc<ApiState>> {
        self.api.get()?.upgrade()
    }

    /// Waits until the node is ready. Fails with the reason if the node was removed.
    pub async fn wait(self) -> Result<(), String> {
        while self.check().await.is_err() {
            if let Some(api) = self.api().filter(|api| api.standing() == Standing::Removed) {
                return Err(api.cluster.status().detail);
            }
            sleep(Duration::from_millis(PAUSE_MS)).await;
        }
        Ok(())
    }

    async fn check(&self) -> Result<(), String> {
        if self.asked_to_stop.is_cancelled() {
            return Err("it is about to stop".to_owned());
        }
        if let Some(reason) = *self.unapplied.borrow() {
            return Err(reason.to_owned());
        }
        let Some(api) = self.api() else {
            return Err(systemd::last_status().unwrap_or_else(|| "it is starting".to_owned()));
        };
        let status = api.cluster.status();
        if !api.is_healthy(status.state) || api.cluster.awaits_vote() {
            return Err(status.detail);
        }
        if api.access.awaits_users() || api.access.awaits_auth() {
            return Err("its declared users, roles or auth_enabled are not in force yet".to_owned());
        }
        let read = api.kv.read(RangeRequest::get("health"));
        timeout(Duration::from_millis(READ_TIMEOUT_MS), read)
            .await
            .map_err(|_| format!("a linearizable read timed out after {READ_TIMEOUT_MS} ms"))?
            .map_err(|error| format!("a linearizable read failed: {error}"))?;
        // Also check that this node has applied the committed entries. The successful read does not prove
        // that, because the leader answers reads on behalf of a lagging node.
        let applied = api.cluster.status().applied_index.unwrap_or(0);
        match status.committed_index.unwrap_or(0).saturating_sub(applied) {
            0 => Ok(()),
            behind => Err(format!("it is catching up, and is {behind} entries behind")),
        }
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    // Remove the old socket file, which is left over if the node has executed its binary again.
    fs::remove_file(path).ok();
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}
