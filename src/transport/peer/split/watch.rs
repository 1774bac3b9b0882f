//! Drives the state machine that decides whether a run of `aspen-node recover` has replaced this node's
//! cluster. Puts its decisions into effect, and saves them to disk.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use aspen_access::log_throttle::LogThrottle;
use aspen_membership::recovery::record::Record;
use aspen_membership::recovery::watch::{Event, NODE_RECOVERED, Own, Stage, Watch};
use aspen_model::clock::now_ms;
use aspen_model::status::Finding;
use aspen_model::{NodeId, NodeInfo, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_raft::consensus::state::ConsensusState;
use aspen_raft::consensus::timings::RaftTimings;
use aspen_service::replica::Replica;
use aspen_store::mutex::lock;
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::record_file::{self, RECORD_FILE};
use crate::network::endpoint::close_endpoint;
use crate::peer::connection::dialer::{Dialer, STOPPED};
use crate::peer::connection::hello::ASK_TIMEOUT;
use crate::peer::rollback::Witnesses;

/// Pause between two checks whether the cluster has a quorum. It is about one Raft heartbeat interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A quorum counts as lost after this many election timeouts without a leader. A failover takes two or three.
const ELECTION_TIMEOUTS_MAX_COUNT: u64 = 8;

/// A function that looks for the machines that are listed in the settings but are not among the given
/// members. It returns one `Search` future per machine. That future yields the nodes that run on the machine,
/// or `None` if the machine was not reached.
pub type Listed = Box<dyn Fn(&BTreeMap<PublicKey, NodeId>) -> Vec<Search> + Send + Sync>;

/// A future that looks for the nodes on one machine that is listed in the settings. See [`Listed`].
pub type Search = BoxFuture<'static, Option<Vec<NodeInfo>>>;

/// The components and settings that a `SplitWatch` needs.
pub struct RecoveryWatchInputs {
    /// This node's connections.
    pub dialer: Dialer,
    /// This node's Raft, from which the current members are read.
    pub raft: RaftHandle,
    /// This node's replica. The `SplitWatch` uses it to make the node refuse requests, and to publish
    /// findings for `aspen doctor`.
    pub replica: Arc<Replica>,
    /// This node's consensus state, which records when a quorum was last confirmed.
    pub consensus: Arc<ConsensusState>,
    /// Raft's timings.
    pub timings: RaftTimings,
    /// The data directory.
    pub dir: PathBuf,
    /// Whether the node stores its data in `dir`, and not in memory.
    pub is_on_disk: bool,
    /// Finds the nodes on the machines that are listed in the settings but are not members.
    pub listed: Listed,
}

/// Detects split brain: `aspen-node recover` has created a second cluster, or members have conflicting logs.
pub struct SplitWatch {
    pub(super) inputs: RecoveryWatchInputs,
    watch: Mutex<Watch>,
    /// Notified when a starting node asks for this node's state. A busy node pauses longer between its own
    /// queries to the other members, and this notification ends that longer pause. The starting node needs to
    /// know whether this node can still win an election.
    pub(super) asked_by_starting_node: Notify,
}

impl SplitWatch {
    /// Creates the watch. Loads this node's stored decisions about runs of `aspen-node recover`, and puts
    /// them into effect. Call it before the node answers any peer or client. It blocks the thread.
    pub fn new(mut inputs: RecoveryWatchInputs) -> Arc<Self> {
        // Resolve symbolic links, such as the one that systemd creates. Messages advise the operator to move
        // the data directory, and must name the real directory.
        inputs.dir = inputs.dir.canonicalize().unwrap_or(inputs.dir);
        let loaded = if inputs.is_on_disk { record_file::load(&inputs.dir) } else { Ok(Record::default()) };
        let record = loaded.unwrap_or_else(|error| {
            let path = inputs.dir.join(RECORD_FILE);
            tracing::warn!(
                "cannot read {}, so this node forgets all earlier recoveries: {error}",
                path.display()
            );
            Record::default()
        });
        let cluster_id = inputs.dialer.endpoint.metadata.cluster_id();
        let election_ms = inputs.timings.election_timeout_max_ms * ELECTION_TIMEOUTS_MAX_COUNT;
        let watch = Mutex::new(Watch::new(record, cluster_id, Instant::now(), ASK_TIMEOUT, election_ms));
        let watch = Arc::new(Self { inputs, watch, asked_by_starting_node: Notify::new() });
        watch.step(Event::Asked(&Default::default()));
        watch.inputs.dialer.guard().publish(&*watch.inputs.replica, &watch.inputs.dir);
        watch
    }

    /// Runs these tasks until `stop` is cancelled:
    ///
    /// - The rollback guard.
    /// - A periodic check whether the cluster has a quorum.
    /// - The exchange of statements with other nodes, which report runs of `aspen-node recover`.
    /// - Saving this node's record of those recoveries to disk.
    pub fn run(self: Arc<Self>, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (RecoveryWatchInputs { dialer, replica, dir, .. }, mut temporary) = (&self.inputs, None);
            let witnesses = Witnesses(dialer.clone());
            let calls = Box::pin(async {
                let guarding = dialer.guard().run(&witnesses, &**replica, dir);
                tokio::join!(
                    guarding,
                    self.keep_checking(),
                    self.keep_asking(),
                    self.call_lost(&mut temporary)
                )
            });
            tokio::join!(stop.run_until_cancelled(calls), self.keep_saved(&stop));
            if let Some(endpoint) = temporary {
                close_endpoint(&endpoint).await;
            }
        })
    }

    async fn keep_checking(&self) {
        loop {
            let since_ms = now_ms();
            aspen_raft::ticks::pause(CHECK_INTERVAL).await;
            let boot = |key: PublicKey| Some((key, self.inputs.dialer.guard().process_of(&key)?.boot));
            let connected =
                self.members().into_keys().filter(|key| self.is_connected(key)).filter_map(boot).collect();
            let quorum_age_ms =
                self.inputs.consensus.last_confirmed().and_then(|age| u64::try_from(age.as_millis()).ok());
            self.step(Event::Checked { since_ms, connected, quorum_age_ms });
        }
    }

    /// Passes `event` to the `Watch` state machine, and applies the resulting state. That may stop or resume
    /// this node's service, and updates the findings that operators see.
    pub(super) fn step(&self, event: Event<'_>) {
        let RecoveryWatchInputs { dialer, replica, dir, .. } = &self.inputs;
        let guard = dialer.guard();
        let mut watch = self.lock();
        let own = self.own(&watch);
        if watch.step(&own, event) {
            guard.ask_now();
        }
        match (guard.set_recovery(watch.stage()) == Stage::Stopped, watch.stage() == Stage::Stopped) {
            (false, true) => {
                own.members.keys().for_each(|key| dialer.links.close_all_of(*key, STOPPED.as_bytes()));
            }
            (true, false) => {
                tracing::warn!("this node serves again, because another member has kept the cluster");
            }
            _ => {}
        }
        let lost = || watch.record().lost();
        dialer.endpoint.allowed_keys.set_lost(lost().map(|peer| peer.info.public_key).collect());
        replica.declarations.change(|own| own.lost = lost().map(|peer| peer.node_id).collect());
        let label = |node_id: NodeId| node_id.named(replica.name_of(node_id).as_deref());
        let recovery = watch.own_recovery(&own, dialer.node_id(), label);
        replica.findings.set(NODE_RECOVERED, recovery.into_iter().collect());
        let (stopped, others) = watch.findings(dialer.node_id(), dir, label);
        let new = [replica.set_replaced(stopped), replica.findings.set("second_cluster", others)];
        for Finding { message, action, .. } in new.into_iter().flatten() {
            tracing::error!("after a recovery: {message}; {action}");
        }
    }

    fn own(&self, watch: &Watch) -> Own {
        let RecoveryWatchInputs { dialer, replica, .. } = &self.inputs;
        let mut has_list = false;
        replica.declarations.change(|own| has_list = own.list.is_some());
        Own {
            now: Instant::now(),
            now_ms: now_ms(),
            key: dialer.endpoint.metadata.public_key(),
            members: self.members(),
            past_members: watch.recovered_keys().filter(|key| dialer.book().was_member(key)).collect(),
            has_list,
        }
    }

    /// Keeps saving the record of recoveries to disk as it changes, and saves it one last time after `stop`
    /// is cancelled.
    async fn keep_saved(&self, stop: &CancellationToken) {
        if !self.inputs.is_on_disk {
            return;
        }
        let mut saved = self.lock().record().clone();
        let mut failures = LogThrottle::default();
        let mut is_last = false;
        while !is_last {
            is_last = timeout(CHECK_INTERVAL, stop.cancelled()).await.is_ok();
            let Some(record) = self.due_record(&saved, is_last) else { continue };
            let dir = self.inputs.dir.clone();
            match tokio::task::spawn_blocking(move || record_file::save(&record, &dir).map(|()| record)).await
            {
                Ok(Ok(record)) => saved = record,
                Ok(Err(error)) if failures.note(Instant::now()).is_some() => {
                    tracing::warn!("could not write {RECORD_FILE} in the data directory, retrying: {error}");
                }
                _ => {}
            }
        }
    }

    fn due_record(&self, saved: &Record, is_last: bool) -> Option<Record> {
        let watch = self.lock();
        let own = self.own(&watch);
        let is_complete = own.members.keys().all(|key| self.is_connected(key));
        let is_due = watch.is_save_due(saved, &own, is_complete) || is_last && !own.members.is_empty();
        is_due.then(|| watch.record().clone())
    }

    /// Returns the other members by public key, according to the membership in this node's Raft log.
    pub(super) fn members(&self) -> BTreeMap<PublicKey, NodeId> {
        let own = self.inputs.dialer.endpoint.metadata.public_key();
        observe::with_metrics(&self.inputs.raft, |metrics| {
            let all = metrics.membership_config.nodes().map(|(node_id, info)| (info.public_key, *node_id));
            all.filter(|(key, _)| *key != own).collect()
        })
    }

    pub(super) fn is_connected(&self, key: &PublicKey) -> bool {
        !self.inputs.dialer.links.connections_of(*key).is_empty()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Watch> {
        lock(&self.watch)
    }
}
