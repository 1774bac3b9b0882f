//! The client URLs that members advertise, as this node last heard them.
//!
//! They are not in the log, whose membership entries older builds must be able to read. Each node names its own in its
//! agent's report, and the others keep them in a file, so that they know them while that member is down.
//!
//! # Invariants
//! Nothing but the member list depends on the file: if it is lost or corrupt, the members are asked again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use aspen_model::{AgentReply, AgentRequest, ClusterStatus, NodeId};
use aspen_raft::backend::{ClusterController, NodeAgents};
use futures::future::BoxFuture;
use futures::future::join_all;
use tokio::time::Instant;

/// The file in the data directory. It exists only if a member advertises URLs.
const FILE_NAME: &str = "client-urls.json";

/// Pause between two checks for members that were not asked yet.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// Age at which a member's URLs are asked for again although no client wants them. They change only with its restart.
const IDLE_MAX_AGE_MS: u64 = 30_000;

type Urls = BTreeMap<NodeId, Vec<String>>;

/// The advertised URLs of all members.
#[derive(Default)]
pub struct ClientUrls(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// Members that advertise nothing have no entry.
    urls: Urls,
    heard_at: BTreeMap<NodeId, Instant>,
    /// Members that did not answer the last time.
    unresponsive: BTreeSet<NodeId>,
}

impl Known {
    fn is_stale(&self, node_id: NodeId, max_age: Duration) -> bool {
        self.heard_at.get(&node_id).is_none_or(|at| at.elapsed() >= max_age)
    }
}

impl ClientUrls {
    /// What a member advertises. It is empty if that is nothing, or not known.
    pub(crate) fn of(&self, node_id: NodeId) -> Vec<String> {
        self.lock().urls.get(&node_id).cloned().unwrap_or_default()
    }

    /// Asks the members that were not heard within `max_age`, all at once. It takes at most the time for a report, and
    /// leaves unresponsive members to [`Self::keep_known`].
    pub(crate) async fn refresh(&self, agents: &dyn NodeAgents, status: &ClusterStatus, max_age: Duration) {
        self.ask(agents, status, |known, id| {
            known.is_stale(id, max_age) && !known.unresponsive.contains(&id)
        })
        .await;
    }

    async fn ask(
        &self,
        agents: &dyn NodeAgents,
        status: &ClusterStatus,
        is_due: impl Fn(&Known, NodeId) -> bool,
    ) {
        let ask = |node_id| async move {
            let answer = agents.ask(node_id, AgentRequest::Report).await;
            let mut known = self.lock();
            if let Ok(AgentReply::Report(report)) = answer {
                known.unresponsive.remove(&node_id);
                known.heard_at.insert(node_id, Instant::now());
                known.urls.insert(node_id, report.client_urls);
                known.urls.retain(|_, urls| !urls.is_empty());
            } else {
                known.unresponsive.insert(node_id);
            }
        };
        let due: Vec<NodeId> = status
            .members
            .iter()
            .map(|member| member.node_id)
            .filter(|id| is_due(&self.lock(), *id))
            .collect();
        join_all(due.into_iter().map(ask)).await;
    }

    /// Reads the file, and then keeps it and the URLs up to date. It ends only if a thread panics.
    pub fn keep_known<'a>(
        &'a self,
        agents: &'a dyn NodeAgents,
        cluster: &'a dyn ClusterController,
        data_dir: PathBuf,
    ) -> BoxFuture<'a, Result<(), tokio::task::JoinError>> {
        Box::pin(async move {
            let path = data_dir.join(FILE_NAME);
            let from = path.clone();
            let mut saved = tokio::task::spawn_blocking(move || load(&from)).await?;
            self.recall(&saved);
            loop {
                let status = cluster.status();
                let max_age = Duration::from_millis(IDLE_MAX_AGE_MS);
                self.ask(agents, &status, |known, id| {
                    known.is_stale(id, max_age) || known.unresponsive.contains(&id)
                })
                .await;
                let urls = self.of_members(&status);
                if urls != saved && !status.members.is_empty() {
                    let path = path.clone();
                    match tokio::task::spawn_blocking(move || save(&path, &urls).map(|()| urls)).await? {
                        Ok(urls) => saved = urls,
                        Err(error) => tracing::debug!("cannot write {FILE_NAME}, retrying: {error}"),
                    }
                }
                aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
            }
        })
    }

    fn recall(&self, saved: &Urls) {
        let Known { urls, heard_at, .. } = &mut *self.lock();
        let unheard = saved.iter().filter(|(node_id, _)| !heard_at.contains_key(node_id));
        urls.extend(unheard.map(|(node_id, urls)| (*node_id, urls.clone())));
    }

    fn of_members(&self, status: &ClusterStatus) -> Urls {
        let mut urls = self.lock().urls.clone();
        urls.retain(|node_id, _| status.members.iter().any(|member| member.node_id == *node_id));
        urls
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

fn load(path: &Path) -> Urls {
    std::fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn save(path: &Path, urls: &Urls) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    std::fs::write(&unfinished, serde_json::to_vec(urls)?)?;
    std::fs::rename(unfinished, path)
}
