//! Recognizing members whose data directory was rolled back (`aspen_store::rollback`): each node tells all others how
//! far it has got on disk, and remembers what they tell.
//!
//! # Invariants
//! - One message to each member in `REACHED_TELL_INTERVAL_MS`, and none while nothing changes. Reads and
//!   writes never wait for it.
//! - What others tell is written to disk at most once in `REACHED_SAVE_INTERVAL_MS`, and when a member was
//!   started anew.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::{NodeId, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_store::metadata::rollback::{Process, Reached};
use aspen_store::types::TypeConfig;
use futures::future::BoxFuture;
use iroh::endpoint::Connection;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::SetOnce;

use crate::connection::call::call;
use crate::connection::dialer::Dialer;
use crate::ticket::node::public_key;
use crate::wire::messages::TellReached;

/// Pause between two messages to a member about how far this node's log is on disk. If the leader is lost,
/// the others do not notice that a member was rolled back by less than this time.
pub const REACHED_TELL_INTERVAL_MS: u64 = 1_000;

/// Pause between two writes to disk of what members have reported. It changes with every write of a client,
/// and is only needed after a restart.
const REACHED_SAVE_INTERVAL_MS: u64 = 60_000;

/// This machine was set back while the process ran, so that the node cannot go on with the others.
#[derive(Debug, thiserror::Error)]
#[error(
    "this machine was rolled back to a snapshot, memory included: node {by} has seen log entries from this process that it no longer has. The writes that node {node_id} acknowledged since are lost on this machine. Start it again: it then asks its cluster for a new ID"
)]
pub struct SetBack {
    /// This node.
    pub node_id: NodeId,
    /// Who noticed.
    pub by: NodeId,
}

/// The cluster went on without writes that this node has.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node_id} has committed writes that the leader, node {leader}, lacks: another member's data directory was rolled back unnoticed, and the cluster continued without them. This directory may hold their only copy: to read them, copy it, run `aspen-node recover --data-dir COPY --yes`, and start a node on the copy. Then remove this node (`aspen member remove {node_id}`) and join it again with an empty data directory"
)]
pub struct Diverged {
    node_id: NodeId,
    leader: NodeId,
}

/// Exchanges durable positions with the other members. Clones share it.
#[derive(Clone)]
pub struct RollbackWatch {
    dialer: Dialer,
    /// Set to a leader that lacks entries which this node knows to be committed.
    diverged: Arc<SetOnce<NodeId>>,
}

impl RollbackWatch {
    pub(crate) fn new(dialer: Dialer) -> Self {
        Self { dialer, diverged: Arc::default() }
    }

    /// Returns a check for the requests of one stream from a leader. A request that fails it must not reach Raft.
    pub(crate) fn history_check(
        &self,
        raft: &RaftHandle,
    ) -> impl Fn(&AppendEntriesRequest<TypeConfig>) -> bool + use<> {
        let applied = observe::look(raft, |metrics| metrics.last_applied);
        // The vote is read last, so that it is at least that of the leader who committed the entry.
        let own = Reached { log: applied, vote: None }.or_further(self.dialer.hellos.storage.log.reached());
        let diverged = self.diverged.clone();
        move |request| {
            if own.is_contradicted_by(request) {
                diverged.set(request.vote.leader_id.node_id).ok();
            }
            !diverged.initialized()
        }
    }

    /// Waits until a leader turns out to lack committed entries. The node must end then.
    pub async fn diverged(&self) -> Diverged {
        Diverged { node_id: self.dialer.endpoint.node_id(), leader: *self.diverged.wait().await }
    }

    /// Tells the other members how far this node has got, and writes down what they tell. It ends only with an error.
    ///
    /// # Errors
    /// [`SetBack`].
    pub fn keep_progress_known(&self) -> BoxFuture<'_, Result<Infallible, SetBack>> {
        Box::pin(async move {
            let mut ticks = aspen_raft::ticks::every(Duration::from_millis(REACHED_TELL_INTERVAL_MS));
            // With the process that was told: another one may have forgotten it.
            let mut told: BTreeMap<NodeId, (u64, Reached)> = BTreeMap::new();
            let (mut saved, mut saved_at) = (self.dialer.endpoint.metadata.processes(), Instant::now());
            loop {
                ticks.tick().await;
                let reached = self.dialer.hellos.storage.log.reached();
                let members = self.dialer.endpoint.book.members().into_iter().filter_map(|node_id| {
                    let key = self.dialer.endpoint.book.lookup(node_id)?.info.public_key;
                    let boot = self.dialer.endpoint.book.process_of(&key)?.boot;
                    // A member that is away hears it when it is back.
                    let is_due = told.get(&node_id) != Some(&(boot, reached))
                        && !self.dialer.connections_of(key).is_empty();
                    is_due.then_some((node_id, boot))
                });
                let answers = members.map(|(node_id, boot)| async move {
                    (node_id, boot, self.tell_reached(node_id, reached).await)
                });
                for (by, boot, answer) in futures::future::join_all(answers).await {
                    match answer {
                        // It is compared with what is on disk now: what was told may have been on its way for long, and a hello
                        // may have overtaken it. A power cut may take back how far the log says it is committed, so its end
                        // counts.
                        Some(heard) if self.dialer.hellos.process().reached.lacks(&heard) => {
                            return Err(SetBack { node_id: self.dialer.endpoint.node_id(), by });
                        }
                        Some(_) => drop(told.insert(by, (boot, reached))),
                        None => {}
                    }
                }
                let known = self.dialer.endpoint.book.processes();
                let is_old = saved_at.elapsed() >= Duration::from_millis(REACHED_SAVE_INTERVAL_MS);
                if known != saved && (is_old || boots(&known) != boots(&saved)) {
                    self.save_processes(known.clone()).await;
                    (saved, saved_at) = (known, Instant::now());
                }
            }
        })
    }

    /// Returns the furthest that a member has heard of this process; nothing if it did not answer.
    async fn tell_reached(&self, node_id: NodeId, reached: Reached) -> Option<Reached> {
        let request = TellReached { boot: self.dialer.endpoint.boot(), reached };
        let (member, limit) = (self.dialer.callee(node_id), self.dialer.endpoint.timeouts.rpc);
        call(member, limit, |client| async move { client.rpc(request).await }).await.ok()
    }

    /// A member says how far it has got.
    pub(crate) fn hear_reached(
        &self,
        connection: &Connection,
        TellReached { boot, reached }: TellReached,
    ) -> Reached {
        self.dialer.endpoint.book.advanced(&public_key(&connection.remote_id()), boot, reached)
    }

    /// A disk that takes nothing costs the memory of others, and not the node.
    async fn save_processes(&self, known: Vec<(PublicKey, Process)>) {
        let metadata = self.dialer.endpoint.metadata.clone();
        let written = tokio::task::spawn_blocking(move || metadata.save_processes(&known)).await;
        if let Err(error) = written.expect("writing metadata does not panic") {
            tracing::warn!("could not store the log positions of the other members: {error}");
        }
    }
}

/// Which process each node runs.
fn boots(processes: &[(PublicKey, Process)]) -> Vec<(PublicKey, u64)> {
    processes.iter().map(|(key, process)| (*key, process.boot)).collect()
}
