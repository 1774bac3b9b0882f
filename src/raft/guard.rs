//! The guard keeps a node out of its cluster if the node's data directory was rolled back, or has diverged
//! from the cluster's history.
//!
//! A state machine ([`aspen_membership::lineage`]) makes the decisions. The guard reads this node's log
//! positions and Raft's metrics, passes them to the state machine with each event, and carries out the
//! resulting actions.
//!
//! The transport and the simulated network call the guard at three points:
//!
//! - for each hello (the handshake of a connection);
//! - for each statement (a message in which a peer introduces itself outside of a hello);
//! - before each Raft message is delivered (`inbound`).
//!
//! # Invariants
//!
//! - The guard reads this node's own positions before it looks up a peer's entry in the log. So a log that
//!   grows meanwhile shows no false conflict.
//! - The state machine's lock is never held across a wait for the disk or for a peer. The compiler checks
//!   this, because the futures must be `Send`.
//! - A node that is excluded from its cluster accepts no peer, and keeps its `Stage` until it restarts.

mod inbound;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use aspen_membership::application::Held;
use aspen_membership::lineage::comparison::{Question, Reply};
use aspen_membership::lineage::findings::{rolled_back, shown_by};
use aspen_membership::lineage::participation::{
    Action, Event, Meeting, Own, Participation, Refusal, Timing, Verdict,
};
pub use aspen_membership::lineage::testimony::Stage;
use aspen_membership::lineage::testimony::{Introduction, Response};
use aspen_membership::recovery;
use aspen_model::{ClusterId, ClusterVersion, NodeId, PublicKey};
use aspen_store::integrity::log_lineage::{LogLineage, Position};
use aspen_store::metadata::Metadata;
use aspen_store::metadata::proofs::{Proof, Proofs};
use aspen_store::metadata::rollback::{DurablePosition, Process};
use aspen_store::mutex::lock;
use aspen_store::runtime;
use aspen_store::state::StateReader;
use aspen_store::types::LogId;
use aspen_store::wal::DiskLogReader;
use futures::future::BoxFuture;
use openraft::ServerState;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

pub use self::inbound::{LeaderCheck, Withheld};
pub use self::upkeep::{REACHED_TELL_INTERVAL_MS, Report};
use crate::RaftHandle;
use crate::consensus::observe::{self, Metrics, Route};
use crate::consensus::state::ConsensusState;
use crate::consensus::timings::RaftTimings;

/// The network operations that the guard needs. The transport and the simulation implement them.
pub trait Wire: Send + Sync {
    /// The members to which a connection is open.
    fn connected(&self) -> Vec<(NodeId, PublicKey)>;

    /// Whether this public key belongs to a member, or is declared in this node's settings.
    fn admits(&self, key: &PublicKey) -> bool;

    /// Reports this node's durable log position and vote to a member. Returns the furthest position and vote
    /// that the member has recorded for this node.
    fn tell(
        &self,
        member: NodeId,
        boot: u64,
        reached: DurablePosition,
    ) -> BoxFuture<'_, Option<DurablePosition>>;

    /// Asks a leader or a candidate to compare its log with this node's log positions in `question`.
    fn compare(&self, leader: NodeId, question: Question) -> BoxFuture<'_, Option<Reply>>;
}

/// The node's open log and state, from which the guard reads the positions that it reports to peers.
#[derive(Clone)]
pub struct OpenedStorage {
    /// Reads the state, from which the guard gets each member's incarnation. An incarnation is an ID that
    /// distinguishes a member's data directory from any earlier or later one.
    pub reader: StateReader,
    /// The log position and vote that were on disk when this process started.
    pub found: DurablePosition,
    /// Reads the log, from which the guard gets the log position and vote that are on disk now.
    pub log: DiskLogReader,
}

/// The components and settings from which a `Guard` is created.
pub struct GuardParts {
    /// This node's identity, and what it has stored about other nodes.
    pub metadata: Metadata,
    /// The node's log and state.
    pub storage: OpenedStorage,
    /// The boot ID, a random number that identifies this process.
    pub boot: u64,
    /// The newest cluster version that this node's build supports.
    pub supports: ClusterVersion,
    /// Raft, which was started with
    /// [`RaftSettings::is_guarded`](crate::consensus::start::RaftSettings::is_guarded).
    pub raft: RaftHandle,
    /// What the node knows about its leader.
    pub consensus: Arc<ConsensusState>,
    /// Raft's timings.
    pub timings: RaftTimings,
    /// How long this node waits for the other nodes to answer when it asks them whether it was rolled back.
    pub ask_timeout: Duration,
    /// Closes all connections to the peer with the given public key.
    pub disconnect: Box<dyn Fn(PublicKey) + Send + Sync>,
}

/// The network's information about a peer that has sent this node an `Introduction` (a description of the
/// peer's process and data).
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The caller's public key.
    pub key: PublicKey,
    /// The node ID under which this node lets `key` connect, or `None` if it does not admit that key.
    pub admitted: Option<NodeId>,
    /// Whether an earlier connection from the same public key is still open.
    pub is_connected: bool,
    /// A lower bound on the time at which the peer created its introduction.
    pub began: Instant,
}

/// Keeps this node from voting, serving or replicating with a rolled-back or diverged history.
pub struct Guard {
    parts: GuardParts,
    history: LogLineage,
    machine: Arc<Mutex<Participation>>,
    stages: watch::Sender<(Stage, recovery::watch::Stage)>,
    /// Counts accepted hellos (peer handshakes). After each one, this node's log must be compared with the
    /// leader's again.
    hellos: AtomicU64,
    compared: tokio::sync::Mutex<Option<inbound::Compared>>,
    /// Serializes disk writes of the rollback proofs (evidence that a data directory was rolled back), so
    /// that an older set never overwrites a newer one.
    storing: Arc<tokio::sync::Mutex<()>>,
    ask: Notify,
}

impl Guard {
    /// Creates the guard, and loads the stored evidence of rolled-back data directories. Call it before the
    /// node answers any peer or client.
    pub fn new(parts: GuardParts) -> Arc<Self> {
        let GuardParts { metadata, storage, timings, raft, consensus, .. } = &parts;
        let history = LogLineage::new(storage.log.clone(), storage.reader.clone());
        let timing = Timing {
            ask: parts.ask_timeout,
            heartbeat: Duration::from_millis(timings.heartbeat_interval_ms),
            lease: Duration::from_millis(timings.election_timeout_max_ms),
        };
        let machine =
            Participation::new(&own(&parts, &history), timing, metadata.proofs(), metadata.processes());
        consensus.gate.set_stage(raft, machine.stage());
        Arc::new(Self {
            stages: watch::Sender::new((machine.stage(), Default::default())),
            machine: Arc::new(Mutex::new(machine)),
            history,
            parts,
            hellos: AtomicU64::new(0),
            compared: Default::default(),
            storing: Default::default(),
            ask: Notify::new(),
        })
    }

    /// Returns this node's history (its log and state). It provides the running hashes with which nodes
    /// compare their histories.
    pub fn history(&self) -> &LogLineage {
        &self.history
    }

    /// Returns this node's current `Stage`, which decides whether the node may vote and serve requests.
    pub fn stage(&self) -> Stage {
        self.stages.borrow().0
    }

    /// Returns why this node serves no requests, or `None` if the guard does not block it. The node is
    /// blocked if its data is rolled back or has diverged, or if a member suspects it of being rolled back or
    /// a copy of another running node.
    pub fn reason(&self) -> Option<String> {
        self.lock().reason(self.parts.metadata.node_id())
    }

    /// The known proofs that a node has started on a rolled-back data directory. Some of them may not be
    /// written to disk yet.
    pub fn proofs(&self) -> Proofs {
        self.lock().proofs().clone()
    }

    /// Whether the only thing that keeps this node out of Raft is the suspicion that it is a copy
    /// ([`Participation::is_taken_for_copy`]). That suspicion arises when a member still receives messages
    /// from an earlier process with this node's ID.
    pub fn is_taken_for_copy(&self) -> bool {
        self.lock().is_taken_for_copy()
    }

    /// Returns the process details (data directory ID, start count and boot ID) that this node last accepted
    /// from the peer with this key. For this node's own key, returns the details of this process.
    pub fn process_of(&self, key: &PublicKey) -> Option<Process> {
        if *key == self.parts.metadata.public_key() {
            Some(process(&self.parts))
        } else {
            self.lock().process_of(key)
        }
    }

    /// Returns this node's `ConsensusState`, which tracks its contact with the leader, or with the majority
    /// while it leads.
    pub fn consensus(&self) -> &ConsensusState {
        &self.parts.consensus
    }

    /// Returns the log ID and history hash of the last entry that this node knows to be committed. The hash
    /// covers the log up to that entry. It is left out if reading it fails or takes too long.
    pub async fn committed(&self) -> Option<Position> {
        let committed = self
            .history
            .committed(observe::with_metrics(&self.parts.raft, |metrics| metrics.last_applied))?;
        Some(
            self.in_time(self.history.position(committed))
                .await
                .and_then(Result::ok)
                .unwrap_or(committed.into()),
        )
    }

    /// Returns the log position (log ID and history hash) that this node sends when it requests a new node
    /// ID. `held` describes the node's old data. The position normally names the entry `held.committed`. If
    /// `held` is marked as diverged from the cluster, it names the last entry in this node's log.
    ///
    /// # Errors
    ///
    /// The log cannot be read. The hash is required, because without it a leader could mistake a different
    /// history for its own.
    pub async fn position_for(&self, held: Held) -> io::Result<Option<Position>> {
        let entry = if held == held.diverged() { self.own().end } else { held.committed };
        let Some(entry) = entry else { return Ok(None) };
        self.history.position(entry).await.map(Some)
    }

    /// Removes the stored record that this node's history has diverged from the cluster's. The node stays
    /// excluded from the cluster until it restarts.
    ///
    /// # Errors
    /// The metadata could not be written.
    pub async fn end_divergence(&self) -> io::Result<()> {
        let _turn = self.storing.lock().await;
        self.lock().end_divergence();
        let metadata = self.parts.metadata.clone();
        let proofs = self.lock().to_store();
        let save = move || metadata.save_processes(&[]).and_then(|()| metadata.save_proofs(proofs));
        runtime::blocking(save).await?.map_err(io::Error::other)
    }

    /// Excludes this node from its cluster, because a leader has found that it runs on a copied data
    /// directory: another process with the same node ID takes part in the cluster.
    pub async fn note_copy(&self) {
        self.step(Event::Copy).await;
    }

    /// Builds this node's introduction, which describes its process and data to a peer. When replying to a
    /// peer's introduction, pass the result of checking that introduction as `response`.
    pub fn introduce(&self, response: Option<Response>) -> BoxFuture<'_, Introduction> {
        Box::pin(async move {
            let committed = self.committed().await;
            let own = self.own();
            Introduction { testimony: self.lock().testimony(&own, committed, response), ..own.introduction }
        })
    }

    /// Checks the introduction in which a peer describes its process and data. The peer is a member, or a
    /// machine that the settings list. Returns whether the peer is accepted, and the response to send to it.
    pub fn meet<'a>(
        &'a self,
        caller: Caller,
        other: &'a Introduction,
    ) -> BoxFuture<'a, (Result<(), Refusal>, Response)> {
        Box::pin(async move {
            let mut has_waited = false;
            loop {
                let before = self.own();
                let meeting = Meeting { has_waited, ..self.meeting(caller, other).await };
                let own = Own { now: Instant::now(), ..before };
                match self.step_with(&own, Event::Met(&meeting)).await {
                    Some(Action::Answer(Verdict::Accept, response)) => return (Ok(()), response),
                    Some(Action::Answer(Verdict::Refuse(refusal), response)) => {
                        return (Err(refusal), response);
                    }
                    Some(Action::Answer(Verdict::Wait(time), _)) => tokio::time::sleep(time).await,
                    last => panic!("a meeting ends with its answer, and not with {last:?}"),
                }
                has_waited = true;
            }
        })
    }

    /// Like [`Self::meet`], for the introduction in a hello: the handshake after which a connection carries
    /// Raft's messages.
    ///
    /// # Errors
    /// The reason why the connection is refused.
    pub async fn greet(&self, caller: Caller, other: &Introduction) -> Result<Response, Refusal> {
        let (verdict, response) = self.meet(caller, other).await;
        if let Err(Refusal::OtherCluster { theirs, .. }) = verdict {
            self.note_foreign(caller.key, caller.admitted.unwrap_or(other.node_id), theirs).await;
        }
        verdict?;
        self.hellos.fetch_add(1, Ordering::AcqRel);
        Ok(response)
    }

    /// Whether this node still accepts the peer with this key, which it accepted at their last hello
    /// (connection handshake).
    ///
    /// Call this after setting up a connection. If this node learns that the peer was rolled back, it closes
    /// only the open connections, and so misses one that is still being set up.
    pub fn still_accepts(&self, key: &PublicKey) -> bool {
        self.lock().still_accepts(key)
    }

    /// Records that the node with this key has answered as a member of a different cluster, `cluster_id`.
    pub async fn note_foreign(&self, key: PublicKey, node_id: NodeId, cluster_id: ClusterId) {
        self.step(Event::Foreign(key, node_id, cluster_id)).await;
    }

    /// Records the log position and vote that a member reports to have on disk. Returns the furthest position
    /// that this member has reported so far.
    pub async fn hear_reached(&self, key: PublicKey, boot: u64, reached: DurablePosition) -> DurablePosition {
        match self.step(Event::Told { key, boot, reached }).await {
            Some(Action::Remind(furthest)) => furthest,
            last => panic!("a position is answered with one, and not with {last:?}"),
        }
    }

    /// Records that this node has finished a round of introducing itself to the other nodes: each of them has
    /// answered or timed out.
    pub async fn has_asked(&self) {
        self.step(Event::Asked).await;
    }

    /// Whether this node must also exchange introductions with the machines that its settings list, but that
    /// are not members.
    pub fn asks_listed(&self) -> bool {
        self.lock().asks_all()
    }

    /// Whether this node must exchange introductions (descriptions of process and data) with the member
    /// `key`, even if the two are already connected. That is needed after this node has started, or has
    /// learned of a new rollback.
    pub fn is_untold(&self, key: &PublicKey) -> bool {
        let machine = self.lock();
        machine.asks_all() || machine.is_untold(key)
    }

    /// Asks for the next round of introductions with the other nodes to start now, by waking the task that
    /// waits in `is_to_ask`.
    pub fn ask_now(&self) {
        self.ask.notify_one();
    }

    /// Waits until [`Self::ask_now`] is called.
    pub async fn is_to_ask(&self) {
        self.ask.notified().await;
    }

    /// Stores the stage of the recovery check, and returns the previous stage. That check finds out whether
    /// `aspen-node recover` has replaced this node's cluster with a new one.
    pub fn set_recovery(&self, mut stage: recovery::watch::Stage) -> recovery::watch::Stage {
        self.stages.send_if_modified(|(_, recovery)| {
            std::mem::swap(recovery, &mut stage);
            *recovery != stage
        });
        stage
    }

    /// Whether this node has stopped serving, because a recovery (`aspen-node recover`) has replaced its
    /// cluster with a new one.
    pub fn is_replaced(&self) -> bool {
        self.stages.borrow().1 == recovery::watch::Stage::Stopped
    }

    /// Records whether the members reject this node because it was removed from the cluster.
    pub async fn note_removed(&self, is_removed: bool) {
        self.step(Event::Removed(is_removed)).await;
    }

    /// Whether this node is still believed to be removed from the cluster. That is so if the members had
    /// rejected it as removed before this process started, and no peer handshake has succeeded since.
    pub fn was_removed(&self) -> bool {
        self.hellos.load(Ordering::Acquire) == 0 && self.lock().proofs().is_removed
    }

    async fn meeting<'a>(&self, caller: Caller, other: &'a Introduction) -> Meeting<'a> {
        let GuardParts { metadata, storage: OpenedStorage { reader, .. }, raft, .. } = &self.parts;
        let Caller { key, admitted, is_connected, began } = caller;
        let acknowledged =
            observe::with_metrics(raft, |metrics| observe::acknowledged_by(metrics, other.node_id));
        let committed = other.testimony.as_ref().and_then(|testimony| testimony.committed);
        let (relation, is_read_unfinished) =
            match committed.filter(|_| other.cluster_id == metadata.cluster_id()) {
                Some(committed) => match self.in_time(self.history.relation(&committed)).await {
                    Some(Ok(relation)) => (Some(relation), false),
                    Some(Err(error)) => (None, error.kind() == io::ErrorKind::Interrupted),
                    None => (None, true),
                },
                None => (None, false),
            };
        let recorded = reader.admitted().unwrap_or_default();
        let known = recorded.iter().find(|(id, known)| (*id, known.public_key) == (other.node_id, key));
        // Find the incarnation (the ID of the data directory) that the peer should have. Normally the state
        // records it. If the state has no members yet, use the incarnations that the initial members agreed
        // on at bootstrap, unless the peer belongs to another cluster.
        let founding = metadata.founding().filter(|founding| {
            recorded.is_empty() && other.cluster_id.is_none_or(|theirs| theirs == founding.cluster_id)
        });
        let incarnation =
            known.map(|(_, it)| it.incarnation).or_else(|| founding?.incarnation_of(other.node_id, &key));
        let is_member = observe::with_metrics(raft, |it| {
            it.membership_config.get_node(&other.node_id).is_some_and(|it| it.public_key == key)
        });
        let was_member = || reader.former_ids().is_ok_and(|former| former.get(&key) >= Some(&other.node_id));
        Meeting {
            key,
            other,
            began,
            admitted,
            incarnation,
            is_unknown: known.is_none() && !is_member && !was_member(),
            version: reader.cluster_version().unwrap_or_default(),
            acknowledged,
            relation,
            is_read_unfinished,
            is_connected,
            has_waited: false,
        }
    }

    /// Awaits a disk read that a hello (peer handshake) needs. Gives up and returns `None` after a quarter of
    /// `ask_timeout`, so that a node with a slow disk can still connect.
    async fn in_time<T>(&self, read: impl Future<Output = io::Result<T>>) -> Option<io::Result<T>> {
        tokio::time::timeout(self.parts.ask_timeout / 4, read).await.ok()
    }

    async fn step(&self, event: Event<'_>) -> Option<Action> {
        self.step_with(&self.own(), event).await
    }

    /// Passes an event to the state machine, and carries out its actions. Returns the action that is the
    /// reply to the peer, if any.
    async fn step_with(&self, own: &Own, event: Event<'_>) -> Option<Action> {
        // A failed check must stop the node, also if this runs in the task of a peer's request.
        let actions = self.parts.consensus.alarm.run(|| {
            let mut machine = self.lock();
            let earlier = machine.stage();
            let actions = machine.step(own, event);
            let stage = machine.stage();
            if earlier.is_excluded() {
                assert_eq!(stage, earlier, "an excluded node keeps its stage until it restarts");
                let accepts = actions.iter().any(|it| matches!(it, Action::Answer(Verdict::Accept, _)));
                assert!(!accepts, "an excluded node accepts no peer");
            }
            self.parts.consensus.gate.set_stage(&self.parts.raft, stage);
            self.stages.send_if_modified(|(before, _)| std::mem::replace(before, stage) != stage);
            actions
        });
        // Close connections first, before any action that waits for the disk. The caller may drop this future
        // during that wait, and the connections must be closed even then.
        actions.iter().for_each(|action| {
            if let Action::Disconnect(key) = action {
                (self.parts.disconnect)(*key);
            }
        });
        let mut answer = None;
        for action in actions {
            match action {
                Action::Store if self.stage().is_excluded() => drop(self.store().await),
                // Do not wait for the write, so that a failing disk cannot hold up the reply to the peer. The
                // peer must get the proof of a rollback even then, because the peer stores that proof too.
                Action::Store => drop(self.store()),
                Action::Disconnect(_) => {}
                Action::Ask => self.ask_now(),
                Action::Report(Proof { node_id, witness, .. }) => tracing::warn!(
                    peer = %node_id,
                    "{}: {}. The members refuse that directory from now on",
                    rolled_back(node_id),
                    shown_by(witness, node_id)
                ),
                Action::Answer(..) | Action::Remind(_) => answer = Some(action),
            }
        }
        answer
    }

    /// Spawns a task that writes the rollback proofs (evidence that a data directory was rolled back) to
    /// disk. The task continues if the caller is dropped. If the write fails, the proofs stay in effect in
    /// memory, and the module `upkeep` retries the write.
    fn store(&self) -> JoinHandle<()> {
        let storing = self.storing.clone();
        let machine = self.machine.clone();
        let metadata = self.parts.metadata.clone();
        tokio::spawn(async move {
            let _turn = storing.lock().await;
            let proofs = lock(&machine).to_store();
            if let Ok(Err(error)) = runtime::blocking(move || metadata.save_proofs(proofs)).await {
                tracing::warn!("could not store the proofs of rollbacks, retrying: {error}");
            }
        })
    }

    fn own(&self) -> Own {
        own(&self.parts, &self.history)
    }

    fn lock(&self) -> MutexGuard<'_, Participation> {
        lock(&self.machine)
    }
}

fn process(GuardParts { metadata, storage, boot, supports, .. }: &GuardParts) -> Process {
    Process {
        incarnation: metadata.incarnation(),
        starts: metadata.starts(),
        boot: *boot,
        supports: *supports,
        reached: storage.found.or_further(storage.log.end()),
    }
}

fn own(parts: &GuardParts, history: &LogLineage) -> Own {
    let GuardParts { metadata, storage: OpenedStorage { reader, log, .. }, consensus, timings, .. } = parts;
    let metrics = observe::metrics(&parts.raft);
    let now = Instant::now();
    let leads = metrics.state == ServerState::Leader;
    let has_quorum = observe::route(&metrics, timings) == Route::Local
        && is_of_this_leader(metrics.last_applied, &metrics);
    let follows =
        consensus.last_heard().is_some_and(|it| it < Duration::from_millis(timings.quorum_lost_after_ms()));
    let heard_at: BTreeMap<NodeId, Instant> = match &metrics.heartbeat {
        Some(followers) if leads => {
            let heard = followers.iter().filter(|(id, _)| **id != metrics.id);
            heard
                .filter_map(|(id, at)| {
                    Some((*id, now.checked_sub(openraft::Instant::elapsed(&**at.as_ref()?))?))
                })
                .collect()
        }
        _ => metrics.current_leader.zip(consensus.heard_at()).into_iter().collect(),
    };
    let committed = history.committed(metrics.last_applied);
    Own {
        now,
        introduction: Introduction {
            node_id: metadata.node_id(),
            cluster_id: metadata.cluster_id(),
            process: process(parts),
            boots: metadata.boots(),
            testimony: None,
        },
        end: log.last().max(committed),
        committed,
        revision: reader.revision(),
        committed_membership: *metrics.committed_membership_config.log_id(),
        leads,
        has_leader: has_quorum || follows,
        has_caught_up: has_quorum || follows && consensus.fresh_at(reader.applied_index()).is_some(),
        is_electable: consensus.gate.is_electable(),
        heard_at,
        membership: metrics.membership_config,
    }
}

fn is_of_this_leader(entry: Option<LogId>, metrics: &Metrics) -> bool {
    entry.is_some_and(|entry| entry.leader_id == *metrics.vote.leader_id())
}
