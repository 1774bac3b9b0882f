//! Gives the node's agent access to this process's settings, logs, metrics and files. The agent is the
//! component that answers requests to inspect or operate this node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_access::AccessList;
use aspen_access::cluster_secret::ClusterSecrets;
use aspen_api::Tls;
use aspen_client::printable;
use aspen_cluster::agent::{FilterRefusal, Host};
use aspen_cluster::messages::ANSWER_MAX_BYTES;
use aspen_model::json::{TopForm, TopReplyForm};
use aspen_model::limits::{RECENT_PROBLEM_MAX_BYTES, RECENT_PROBLEMS_MAX_COUNT};
use aspen_model::{Activity, PublicKey, RestartTurn};
use aspen_service::doctor::Setup;
use aspen_store::mutex::lock;
use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::{Loaded, PeerSetting};
use crate::declaration::MemberSettings;
use crate::logging::{LogControl, TelemetryError};
use crate::metrics::Metrics;

/// The most files that a support bundle (a diagnostic report) lists from the data directory. A data directory
/// has about ten.
const FILES_MAX_COUNT: usize = 1_000;

const _: () = assert!(RECENT_PROBLEMS_MAX_COUNT * RECENT_PROBLEM_MAX_BYTES * 8 <= ANSWER_MAX_BYTES / 2);

/// Lets the node's agent, which answers operators' requests, read this process's settings, logs, metrics and
/// file list, and change its log filter.
pub(super) struct ProcessHost {
    pub logs: LogControl,
    /// The settings that were loaded at startup, or by the last successful reload.
    pub settings: Arc<Mutex<Loaded>>,
    pub members: watch::Receiver<MemberSettings>,
    pub access: AccessList,
    /// The setting `auto_tls` as it was at startup, because no reload applies it.
    pub auto_tls: bool,
    pub tls: Option<Tls>,
    pub metrics: Metrics,
    pub data_dir: PathBuf,
    /// Allows only one listing of the data directory at a time, so that a hanging disk blocks at most one
    /// thread. The listing thread holds this lock.
    pub listing: Arc<tokio::sync::Mutex<()>>,
    /// Cancelled when the node begins to shut down, before it transfers leadership and finishes its in-flight
    /// requests.
    pub asked_to_stop: CancellationToken,
    pub turn: watch::Receiver<Option<RestartTurn>>,
}

/// A file in the data directory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct DataFile {
    name: String,
    bytes: u64,
}

impl Host for ProcessHost {
    fn leader_priority(&self) -> u32 {
        lock(&self.settings).config.leader_priority
    }

    fn is_stopping(&self) -> bool {
        self.asked_to_stop.is_cancelled()
    }

    fn restart_turn(&self) -> Option<RestartTurn> {
        *self.turn.borrow()
    }

    fn setup(&self) -> Setup {
        let members = self.members.borrow();
        Setup {
            secrets: members.secrets.as_ref().map(ClusterSecrets::checks).unwrap_or_default(),
            old_secret: members.old_secret,
            tokens: self.access.token_fingerprints(),
            auto_tls: self.auto_tls,
            client_cas: self.tls.as_ref().map(Tls::client_ca_hashes).unwrap_or_default(),
            nat: None,
        }
    }

    fn fixed_addresses(&self) -> Option<Vec<(PublicKey, SocketAddr)>> {
        let members = self.members.borrow();
        let mut fixed = Vec::new();
        // Tickets are left out, because their addresses are merely those that a node once had.
        for setting in &members.config.peers {
            if let PeerSetting::Node(peer, ..) = setting {
                fixed.extend(peer.info.addresses.iter().map(|addr| (peer.info.public_key, *addr)));
            }
        }
        members.names.is_none().then_some(fixed)
    }

    fn log_filter(&self) -> String {
        self.logs.filter()
    }

    fn set_log_filter(&self, filter: Option<&str>) -> Result<(String, String), FilterRefusal> {
        let reason = |error| match error {
            // Return only the cause, because the caller's error message already quotes the filter.
            TelemetryError::Filter { source, .. } => FilterRefusal::Invalid(source.to_string()),
            error => FilterRefusal::Unchangeable(error.to_string()),
        };
        let (filter, before) = self.logs.set_filter(filter).map_err(reason)?;
        tracing::info!("changed the log filter from '{before}' to '{filter}'");
        Ok((filter, before))
    }

    fn recent_problems(&self) -> Result<Value, String> {
        self.logs.problems().map(|problems| json!(problems.all())).map_err(|error| error.to_string())
    }

    fn settings(&self) -> String {
        let settings = lock(&self.settings).render();
        printable::without_passwords(&settings)
    }

    fn metrics(&self) -> String {
        self.metrics.render()
    }

    fn activity(&self) -> Activity {
        self.metrics.load().activity()
    }

    fn measure_load(&self, form: TopForm) -> BoxFuture<'_, Option<TopReplyForm>> {
        Box::pin(async move { self.metrics.load().traffic.measure(form).await })
    }

    fn files(&self, timeout: Duration) -> BoxFuture<'_, Result<Value, String>> {
        Box::pin(async move {
            let dir = self.data_dir.clone();
            list_within(timeout, self.listing.clone(), move || json!(files_in(&dir))).await
        })
    }
}

async fn list_within<T: Send + 'static>(
    limit: Duration,
    listing: Arc<tokio::sync::Mutex<()>>,
    list: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let listed = async {
        let turn = listing.lock_owned().await;
        let list = move || {
            let _turn = turn;
            list()
        };
        tokio::task::spawn_blocking(list).await.map_err(|panic| panic.to_string())
    };
    let late = |_| Err(format!("listing the data directory timed out after {} ms", limit.as_millis()));
    tokio::time::timeout(limit, listed).await.unwrap_or_else(late)
}

/// Lists the files under `dir` recursively, with their sizes, sorted by name. It skips unreadable entries,
/// and returns at most `FILES_MAX_COUNT` files.
fn files_in(dir: &Path) -> Vec<DataFile> {
    let mut files = Vec::new();
    let mut directories = vec![dir.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            let path = entry.path();
            if metadata.is_dir() {
                directories.push(path);
            } else if files.len() < FILES_MAX_COUNT {
                let name = path.strip_prefix(dir).unwrap_or(&path).display().to_string();
                files.push(DataFile { name, bytes: metadata.len() });
            }
        }
    }
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn files_of_a_disk_that_hangs_are_given_up_and_hold_one_thread() {
        let (listing, limit) = (Arc::default(), Duration::from_millis(10));
        let (disk, hangs) = mpsc::channel::<()>();
        let hanging = list_within(limit, Arc::clone(&listing), move || hangs.recv().is_err());
        assert_eq!(hanging.await, Err("listing the data directory timed out after 10 ms".to_owned()));
        let second =
            list_within(limit, Arc::clone(&listing), || panic!("a second thread waits for the disk"));
        assert_eq!(second.await, Err::<(), _>("listing the data directory timed out after 10 ms".to_owned()));
        drop(disk);
        assert_eq!(list_within(Duration::from_secs(20), listing, || 7).await, Ok(7));
    }

    #[test]
    fn files_are_listed_with_their_lengths_also_below() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        std::fs::write(dir.path().join("log/1"), "abc").unwrap();
        std::fs::write(dir.path().join("lock"), "").unwrap();
        let files = files_in(dir.path()).into_iter().map(|file| (file.name, file.bytes));
        assert_eq!(files.collect::<Vec<_>>(), [("lock".to_owned(), 0), ("log/1".to_owned(), 3)]);
    }
}
