//! Exchanges statements with current and lost members, and puts this node's decisions into effect.
//!
//! # Invariants
//! - A node that starts grants no vote until all members have answered, or `EXCHANGE_TIMEOUT` has passed.
//! - Nothing is sent while all members are connected and no recovery is at issue.
//! - No decision waits for the disk.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use aspen_access::log_throttle::LogThrottle;
use aspen_model::clock::now_ms;
use aspen_model::{Finding, NodeId, NodeInfo, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_raft::consensus::staleness::Freshness;
use aspen_raft::consensus::timings::RaftTimings;
use aspen_raft::service::membership::applicant::WAITS_TO_JOIN;
use aspen_raft::service::replica::Replica;
use futures::future::{BoxFuture, join_all};
use iroh::endpoint::{Connection, VarInt};
use iroh::{Endpoint, SecretKey};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::decision::{Decision, Evidence, decide};
use super::findings;
use super::record::{RECORD_FILE, Record, Recovery};
use super::statement::{STATEMENT_MAX_BYTES, Statement};
use crate::connection::dialer::Dialer;
use crate::endpoint::participation::{STOPPED, Stage};
use crate::endpoint::reach::{Paths, Reach, Relay};
use crate::endpoint::{close_endpoint, netwatch};
use crate::outbound::Outbound;
use crate::ticket::node::{endpoint_addr, public_key};
use crate::wire::frame::{read_first_within, write_message};
use crate::wire::messages::{ALPN_RECOVERY, connect};

/// Time for one exchange. It covers a lost packet or a relay's handshake, and delays the first election if a member is down.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Least time from one round of exchanges to the next, which stays below the rate limit for unknown callers.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The same on a node that its cluster does not admit, which needs that limit for its applications.
const OUTSIDE_ROUND_INTERVAL: Duration = Duration::from_secs(5);

/// Pause between two checks of the quorum, about one heartbeat.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Time without an exchange after which the other side is no longer reported. Two rounds may fail.
const GONE_AFTER: Duration = Duration::from_secs(7);

/// A quorum counts as lost after this many election timeouts without a leader. A failover takes two or three.
const ELECTION_TIMEOUTS_MAX_COUNT: u64 = 8;

/// How far the stored time of the last quorum may lag while a member is away, and so could be recovered.
const SAVE_DEGRADED_INTERVAL_MS: u64 = 2_000;

/// The same while only a copy could be recovered.
const SAVE_INTERVAL_MS: u64 = 60_000;

/// What the watch works on.
pub struct SplitParts {
    /// This node's connections.
    pub dialer: Dialer,
    /// Knows the members.
    pub raft: RaftHandle,
    /// Refuses requests, and publishes findings.
    pub replica: Arc<Replica>,
    /// Knows when there last was a quorum.
    pub freshness: Arc<Freshness>,
    /// Raft's timings.
    pub timings: RaftTimings,
    /// The data directory.
    pub dir: PathBuf,
    /// Whether the node stores its data there, and not in memory.
    pub is_on_disk: bool,
}

/// Watches for a second cluster that a recovery has made.
pub struct SplitWatch {
    parts: SplitParts,
    started_at: Instant,
    state: Mutex<State>,
    /// Begins the next round early.
    decided: Notify,
}

#[derive(Default)]
struct State {
    record: Record,
    /// The last quorum that this process has seen.
    quorum_at_ms: Option<u64>,
    /// The process of each member that this one was last connected to.
    boots: BTreeMap<PublicKey, u64>,
    /// The recoveries that were known when the last finished round began.
    asked_about: Option<Vec<Recovery>>,
    recovered_nodes: BTreeMap<Recovery, Instant>,
    /// When each was last met, and whether it had stopped.
    old_members: BTreeMap<NodeId, (Instant, bool)>,
}

impl SplitWatch {
    /// Puts the stored decisions into effect. The node must not have answered peers or clients yet. It blocks.
    pub fn new(mut parts: SplitParts) -> Arc<Self> {
        // The advice to move the directory must not name a link to it, as systemd makes one.
        parts.dir = parts.dir.canonicalize().unwrap_or(parts.dir);
        let loaded = if parts.is_on_disk { Record::load(&parts.dir) } else { Ok(Record::default()) };
        let mut record = loaded.unwrap_or_else(|error| {
            let path = parts.dir.join(RECORD_FILE);
            tracing::warn!(
                "cannot read {}, so this node forgets all earlier recoveries: {error}",
                path.display()
            );
            Record::default()
        });
        let cluster_id = parts.dialer.endpoint.metadata.cluster_id();
        record.own.retain(|recovery, _| cluster_id.is_some_and(|own| own != recovery.from));
        record.heard.retain(|recovery, _| cluster_id == Some(recovery.from));
        let state = Mutex::new(State { record, ..State::default() });
        let watch = Arc::new(Self { parts, started_at: Instant::now(), state, decided: Notify::new() });
        watch.settle();
        watch
    }

    /// Runs until `stop`.
    pub fn run(self: Arc<Self>, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut temporary = None;
            let calls = Box::pin(async {
                tokio::join!(self.keep_checking(), self.ask_members(), self.call_lost(&mut temporary))
            });
            tokio::join!(stop.run_until_cancelled(calls), self.keep_saved(&stop));
            if let Some(endpoint) = temporary {
                close_endpoint(&endpoint).await;
            }
        })
    }

    async fn keep_checking(&self) {
        loop {
            // A connection that is new at the next check was made after this moment.
            let since_ms = now_ms();
            aspen_raft::ticks::pause(CHECK_INTERVAL).await;
            self.note_members(since_ms);
            self.note_quorum();
            self.settle();
        }
    }

    fn note_members(&self, since_ms: u64) {
        let members = self.members();
        let State { record, boots, .. } = &mut *self.lock();
        for key in members.keys().filter(|key| self.is_connected(key)) {
            if let Some(process) = self.parts.dialer.book().process_of(key)
                && boots.insert(*key, process.boot) != Some(process.boot)
            {
                record.seen_at_ms.insert(*key, since_ms);
            }
        }
        boots.retain(|key, _| members.contains_key(key));
        record.seen_at_ms.retain(|key, _| members.contains_key(key));
        for lost in record.own.values_mut() {
            lost.retain(|peer| members.get(&peer.info.public_key).is_none_or(|now| *now <= peer.node_id));
        }
    }

    fn note_quorum(&self) {
        let age_ms =
            self.parts.freshness.last_confirmed().and_then(|age| u64::try_from(age.as_millis()).ok());
        let Some(age_ms) = age_ms.filter(|age_ms| *age_ms < self.election_ms()) else { return };
        let (at_ms, mut state) = (now_ms().saturating_sub(age_ms), self.lock());
        match state.quorum_at_ms.replace(at_ms) {
            Some(before_ms) if before_ms.abs_diff(at_ms) < self.election_ms() => {
                state.record.extend_quorum(at_ms);
            }
            _ => state.record.begin_quorum(at_ms),
        }
    }

    /// Decides on each recovery, and acts on the result.
    fn settle(&self) {
        let (members, endpoint) = (self.members(), &self.parts.dialer.endpoint);
        let mut state = self.lock();
        let State { record, quorum_at_ms, asked_about, boots, .. } = &mut *state;
        for (recovery, heard) in &mut record.heard {
            let is_original = recovery.key == endpoint.metadata.public_key();
            let evidence = Evidence {
                recovered_at_ms: heard.at_ms,
                stated_at_ms: recovery.at_ms,
                was_running: now_ms()
                    .checked_sub(heard.at_ms)
                    .is_some_and(|age_ms| Duration::from_millis(age_ms) < self.started_at.elapsed()),
                has_seen_original: boots.contains_key(&recovery.key),
                quorum_ms: &record.quorum_ms,
                is_quorum_recent: quorum_at_ms
                    .is_some_and(|at_ms| at_ms.abs_diff(now_ms()) < self.election_ms()),
                original_seen_at_ms: is_original
                    .then_some(u64::MAX)
                    .or(record.seen_at_ms.get(&recovery.key).copied()),
                is_removed: !is_original
                    && !members.contains_key(&recovery.key)
                    && endpoint.book.was_member(&recovery.key),
                // An original of an earlier release sends no statement, and needs time to connect.
                has_asked_members: asked_about.as_ref().is_some_and(|asked| asked.contains(recovery))
                    && self.started_at.elapsed() >= EXCHANGE_TIMEOUT,
            };
            let decision = decide(heard.decision, evidence);
            if std::mem::replace(&mut heard.decision, decision) != decision {
                self.decided.notify_one();
            }
        }
        let is_starting = asked_about.is_none() && quorum_at_ms.is_none();
        let stage = match record.with(Decision::Stop) {
            Some(_) => Stage::Stopped,
            None if is_starting || record.with(Decision::Ask).is_some() => Stage::Asking,
            None => Stage::Serving,
        };
        match (endpoint.participation.set(stage) == Stage::Stopped, stage == Stage::Stopped) {
            (false, true) => {
                members.keys().for_each(|key| self.parts.dialer.links.close_all_of(*key, STOPPED.as_bytes()));
            }
            (true, false) => {
                tracing::warn!("this node serves again, because another member has kept the cluster");
            }
            _ => {}
        }
        self.publish(&mut state);
    }

    fn publish(&self, State { record, recovered_nodes, old_members, .. }: &mut State) {
        let SplitParts { dialer, replica, dir, .. } = &self.parts;
        dialer.endpoint.allowed_keys.set_lost(record.lost().map(|peer| peer.info.public_key).collect());
        replica.declarations.change(|own| {
            own.lost = record.lost().map(|peer| peer.node_id).collect();
            record.has_list = own.list.is_some();
        });
        recovered_nodes.retain(|_, met_at| met_at.elapsed() < GONE_AFTER);
        old_members.retain(|id, (met_at, _)| {
            met_at.elapsed() < GONE_AFTER && record.lost().any(|it| it.node_id == *id)
        });

        let label = |node_id: NodeId| node_id.named(replica.name_of(node_id).as_deref());
        let stopped = record.with(Decision::Stop).map(|recovery| {
            findings::stopped(&label(dialer.node_id()), &label(recovery.node_id), dir, record.has_list)
        });
        let is_kept =
            |it: &&Recovery| record.heard.get(*it).is_some_and(|heard| heard.decision == Decision::Keep);
        let kept =
            recovered_nodes.keys().filter(is_kept).map(|it| findings::recovered_node(&label(it.node_id)));
        let old = old_members
            .iter()
            .map(|(id, (_, has_stopped))| findings::old_member(&label(dialer.node_id()), *id, *has_stopped));
        let new = [
            replica.set_replaced(stopped),
            replica.findings.set("second_cluster", kept.chain(old).collect()),
        ];
        for Finding { message, action, .. } in new.into_iter().flatten() {
            tracing::error!("after a recovery: {message}; {action}");
        }
    }

    /// Saves once more after `stop`.
    async fn keep_saved(&self, stop: &CancellationToken) {
        if !self.parts.is_on_disk {
            return;
        }
        let (mut saved, mut failures) = (self.lock().record.clone(), LogThrottle::default());
        let mut is_last = false;
        while !is_last {
            is_last = timeout(CHECK_INTERVAL, stop.cancelled()).await.is_ok();
            let (members, dir) = (self.members(), self.parts.dir.clone());
            let record = self.lock().record.clone();
            let is_complete = members.keys().all(|key| self.is_connected(key));
            let interval_ms = if is_complete { SAVE_INTERVAL_MS } else { SAVE_DEGRADED_INTERVAL_MS };
            let end_ms = |record: &Record| record.quorum_ms.last().map_or(0, |span| *span.end());
            let is_due = (&record.own, &record.heard, &record.seen_at_ms)
                != (&saved.own, &saved.heard, &saved.seen_at_ms)
                || !members.is_empty()
                    && (is_last || end_ms(&record).abs_diff(end_ms(&saved)) >= interval_ms);
            if !is_due {
                continue;
            }
            match tokio::task::spawn_blocking(move || record.save(&dir).map(|()| record)).await {
                Ok(Ok(record)) => saved = record,
                Ok(Err(error)) if failures.note(Instant::now()).is_some() => {
                    tracing::warn!("could not write {RECORD_FILE} in the data directory, retrying: {error}");
                }
                _ => {}
            }
        }
    }

    /// Asks the members that are not connected. It asks all at the start, and when a decision has changed.
    async fn ask_members(&self) {
        let (endpoint, mut sent) = (&self.parts.dialer.endpoint, None);
        loop {
            let is_outside = self.parts.replica.findings.first_of(WAITS_TO_JOIN).is_some();
            let interval = if is_outside { OUTSIDE_ROUND_INTERVAL } else { ROUND_INTERVAL };
            let (next, heard) = (Instant::now() + interval, self.lock().record.heard.clone());
            let asks_all =
                sent.replace(heard.clone()).as_ref() != Some(&heard) || !self.parts.replica.has_leader();
            let due = self.members().into_iter().filter(|(key, _)| asks_all || !self.is_connected(key));
            join_all(due.map(|(_, node_id)| async move {
                // The address book may not have the membership yet.
                let logged =
                    || observe::look(&self.parts.raft, |it| it.membership_config.get_node(&node_id).cloned());
                let info = endpoint.book.to_dial(node_id).map(|peer| peer.info).or_else(logged)?;
                self.call(&endpoint.iroh, endpoint.dialable(&info)).await
            }))
            .await;
            self.lock().asked_about = Some(heard.into_keys().collect());
            self.settle();
            tokio::time::timeout_at(next.into(), self.decided.notified()).await.ok();
        }
    }

    /// Calls the lost members under a temporary key. It needs no relay, because through one they can call this node.
    async fn call_lost(&self, temporary: &mut Option<Endpoint>) {
        let lost = || -> Vec<NodeInfo> {
            self.lock().record.lost().map(|peer| NodeInfo { relay_url: None, ..peer.info.clone() }).collect()
        };
        let Reach { bind_addr, paths, .. } = self.parts.dialer.endpoint.reach;
        if lost().is_empty() || paths == Paths::Relay {
            return;
        }
        let reach = Reach {
            bind_addr: SocketAddr::new(bind_addr.ip(), 0),
            relay: Relay::Disabled,
            paths,
            pass: None,
        };
        let key = SecretKey::from_bytes(&rand::random());
        let bound = Box::pin(async {
            let builder = reach.builder(key, &Outbound::without_relays())?;
            netwatch::bind(builder).await.map_err(|error| error.to_string())
        });
        let endpoint = match bound.await {
            Ok(endpoint) => &*temporary.insert(endpoint),
            Err(error) => {
                tracing::warn!(
                    "cannot open a UDP port to call the lost members, so they stop only if they reach this node: {error}"
                );
                return;
            }
        };
        while !lost().is_empty() {
            let calls = join_all(lost().into_iter().map(|info| self.call(endpoint, info)));
            tokio::join!(calls, sleep(ROUND_INTERVAL));
        }
        close_endpoint(endpoint).await;
    }

    async fn call(&self, from: &Endpoint, callee: NodeInfo) -> Option<()> {
        let own = &self.parts.dialer.endpoint.iroh;
        let exchange = async {
            let connection = connect(from, endpoint_addr(&callee)?, ALPN_RECOVERY).await.ok()?;
            let (mut send, mut recv) = connection.open_bi().await.ok()?;
            let mut statement = self.statement()?;
            if from.id() != own.id() {
                statement = statement.signed(own.secret_key(), public_key(&from.id()));
            }
            write_message(&mut send, &statement).await.ok()?;
            let answer = read_first_within(&mut recv, STATEMENT_MAX_BYTES).await.ok();
            connection.close(VarInt::from_u32(0), b"done");
            self.receive(callee.public_key, &answer?)
        };
        timeout(EXCHANGE_TIMEOUT, Box::pin(exchange)).await.ok()?
    }

    /// Answers a caller. Returns whether it is a current or a lost member.
    pub(crate) async fn serve(&self, connection: &Connection) -> bool {
        let exchange = async {
            let (mut send, mut recv) = connection.accept_bi().await.ok()?;
            let statement = read_first_within(&mut recv, STATEMENT_MAX_BYTES).await.ok()?;
            self.receive(public_key(&connection.remote_id()), &statement)?;
            write_message(&mut send, &self.statement()?).await.ok()?;
            Some(connection.closed().await)
        };
        let is_known = matches!(timeout(EXCHANGE_TIMEOUT, exchange).await, Ok(Some(_)));
        connection.close(VarInt::from_u32(0), b"done");
        is_known
    }

    fn statement(&self) -> Option<Statement> {
        let cluster_id = self.parts.dialer.endpoint.metadata.cluster_id()?;
        // An empty node takes the ID of any cluster that calls it.
        let has_log = observe::look(&self.parts.raft, observe::is_initialized);
        has_log.then(|| Statement::of(&self.lock().record, cluster_id, now_ms()))
    }

    /// Acts on a statement, unless its author is neither a current nor a lost member.
    fn receive(&self, remote: PublicKey, statement: &Statement) -> Option<()> {
        let (author, own) = (statement.author(remote)?, self.parts.dialer.endpoint.metadata.cluster_id()?);
        let is_member = self.members().contains_key(&author);
        let mut state = self.lock();
        if !is_member {
            let (node_id, has_stopped) = statement.old_member(&state.record, author)?;
            state.old_members.insert(node_id, (Instant::now(), has_stopped));
        } else if let Some(recovery) = statement.note_in(&mut state.record, own, author, now_ms()) {
            state.recovered_nodes.insert(recovery, Instant::now());
        }
        drop(state);
        self.settle();
        Some(())
    }

    /// The other members in this node's log.
    fn members(&self) -> BTreeMap<PublicKey, NodeId> {
        let own = self.parts.dialer.endpoint.metadata.public_key();
        observe::look(&self.parts.raft, |metrics| {
            let all = metrics.membership_config.nodes().map(|(node_id, info)| (info.public_key, *node_id));
            all.filter(|(key, _)| *key != own).collect()
        })
    }

    fn is_connected(&self, key: &PublicKey) -> bool {
        !self.parts.dialer.links.connections_of(*key).is_empty()
    }

    fn election_ms(&self) -> u64 {
        self.parts.timings.election_timeout_max_ms * ELECTION_TIMEOUTS_MAX_COUNT
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}
