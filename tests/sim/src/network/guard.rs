//! Carries the hellos, statements and calls of a node's [`Guard`], and has that check Raft's messages, as the
//! transport does.
//!
//! # Invariants
//! Between nodes with guards, only a statement passes without a hello that both processes have accepted.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_membership::bootstrap::founding::may_vote_without_log;
use aspen_membership::lineage::comparison::{Question, Reply};
use aspen_membership::lineage::participation::Refusal;
use aspen_membership::lineage::testimony::Response;
use aspen_membership::members::Members;
use aspen_model::{NodeId, PublicKey};
use aspen_raft::consensus::observe;
use aspen_raft::guard::{Caller, Guard, LeaderCheck, Wire};
use aspen_store::metadata::rollback::DurablePosition;
use aspen_store::testing::planted::{self, Bug};
use aspen_store::types::{TypeConfig, Vote};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use openraft::raft::VoteRequest;
use tokio::time::timeout;

use super::{Address, Handlers, Lane, Network, Station};

/// Time for a round of statements, as in the transport.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Least time from one round to the next, as in the transport.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Pause before a lost packet of a statement is sent again.
const RESEND_PAUSE: Duration = Duration::from_millis(400);

/// A node's guard, for the messages of one peer.
#[derive(Clone)]
pub struct Checks {
    guard: Arc<Guard>,
    wire: Arc<Witnesses>,
    key: PublicKey,
}

impl Handlers {
    pub(super) async fn may_vote(&self, request: &VoteRequest<TypeConfig>) -> Result<(), String> {
        let Some(checks) = &self.checks else { return Ok(()) };
        let (agreed, cluster_id) = (self.metadata.founding(), self.metadata.cluster_id());
        if !self.has_log() && !may_vote_without_log(agreed.as_ref(), cluster_id) {
            return Err("it has no log".to_owned());
        }
        checks.guard.may_vote(request).await.map_err(|withheld| withheld.to_string())
    }

    fn has_log(&self) -> bool {
        observe::with_metrics(&self.raft, observe::is_initialized)
    }

    pub(super) async fn takes_part(&self) -> Result<(), String> {
        let Some(checks) = &self.checks else { return Ok(()) };
        checks.guard.takes_part().await.map_err(|withheld| withheld.to_string())
    }

    pub(super) fn prepare_for(&self, vote: Vote) {
        if let Some(Checks { guard, wire, key }) = &self.checks {
            guard.prepare_for(wire.clone(), *key, vote);
        }
    }

    pub(super) fn check_leader(&self) -> Option<LeaderCheck> {
        self.checks.as_ref().map(|Checks { guard, wire, key }| guard.check_leader(wire.clone(), *key))
    }
}

/// The other members, over one node's connections.
pub struct Witnesses {
    own: Address,
    network: Network,
}

impl Wire for Witnesses {
    fn connected(&self) -> Vec<(NodeId, PublicKey)> {
        let Some(own) = self.network.station(self.own) else { return Vec::new() };
        let members = own.members().into_iter().filter_map(|id| Some((id, own.key_of(id)?)));
        members.filter(|(_, key)| self.network.is_connected(&own, key)).collect()
    }

    fn admits(&self, key: &PublicKey) -> bool {
        self.network.station(self.own).is_some_and(|own| own.admitted(key).is_some())
    }

    fn tell(
        &self,
        member: NodeId,
        boot: u64,
        reached: DurablePosition,
    ) -> BoxFuture<'_, Option<DurablePosition>> {
        Box::pin(async move {
            let (way, limit, told) =
                ((self.own, member, Lane::Control), self.network.0.timeouts.rpc, (boot, reached));
            let answer = self.network.call(way, "reached", &told, limit, |handlers, (boot, reached)| {
                async move {
                    let Checks { guard, key, .. } = handlers.checks?;
                    Some(guard.hear_reached(key, boot, reached).await)
                }
                .boxed()
            });
            answer.await.ok()?
        })
    }

    fn compare(&self, leader: NodeId, question: Question) -> BoxFuture<'_, Option<Reply>> {
        Box::pin(async move {
            let (way, limit) = ((self.own, leader, Lane::Control), self.network.0.timeouts.connect);
            let answer = self.network.call(way, "compare", &question, limit, |handlers, question| {
                async move {
                    let guard = handlers.checks?.guard;
                    guard.compare(question).await
                }
                .boxed()
            });
            answer.await.ok()?
        })
    }
}

impl Network {
    /// The calls of a node's guard.
    pub fn witnesses(&self, own: Address) -> Witnesses {
        Witnesses { own, network: self.clone() }
    }

    /// Exchanges statements in rounds, until it is dropped.
    pub async fn keep_asking(&self, own: &Station) {
        let (Some(guard), Some(handlers)) = (own.guard(), own.handlers()) else { return };
        loop {
            let next = Instant::now() + ROUND_INTERVAL;
            let members = Members::of(&observe::metrics(&handlers.raft).membership_config).nodes;
            let members: BTreeSet<PublicKey> = members.values().map(|info| info.public_key).collect();
            let (mut due, asks_all) = (members.clone(), !handlers.service.replica.has_leader());
            due.retain(|key| asks_all || guard.is_untold(key) || !self.is_connected(own, key));
            if let Some(host) = handlers.host.as_ref().filter(|_| guard.asks_listed()) {
                let settings = host.settings();
                let by_name = settings.names.iter().filter_map(|name| self.key_named(name));
                let listed = settings.peers.iter().map(|peer| peer.info.public_key).chain(by_name);
                due.extend(listed.filter(|key| !members.contains(key)));
            }
            due.remove(&own.key);
            let asked = join_all(due.into_iter().map(|key| self.ask_node(own, &handlers, key)));
            timeout(ASK_TIMEOUT, asked).await.ok();
            guard.has_asked().await;
            timeout(next.saturating_duration_since(Instant::now()), guard.is_to_ask()).await.ok();
        }
    }

    async fn ask_node(&self, own: &Station, handlers: &Handlers, key: PublicKey) {
        while self.exchange_statements(own, handlers, key).await.is_none() {
            madsim::time::sleep(RESEND_PAUSE).await;
        }
        // Real members keep a control session to each other.
        let (network, from) = (self.clone(), own.address);
        if let Some(to) = own.admitted(&key).filter(|id| own.members().contains(id)) {
            tokio::spawn(async move { network.connect(from, to, Lane::Control).await });
        }
    }

    /// Returns nothing if the node was not reached.
    async fn exchange_statements(&self, own: &Station, handlers: &Handlers, key: PublicKey) -> Option<()> {
        let (from, to, guard) = (own.address, self.route(own.address, &key)?, own.guard()?);
        self.hop(from, to).await.then_some(())?;
        let (theirs, dialed_at) = (self.station(to).filter(|station| station.is_open())?, Instant::now());
        self.hop(to, from).await.then_some(())?;
        let statement = guard.introduce(None).await;
        let began = Instant::now();
        self.hop(from, to).await.then_some(())?;
        let (caller, callee) = (self.caller(&theirs, own.key, dialed_at), theirs.guard()?.clone());
        let is_trusted = caller.admitted.is_some() || theirs.book.known().is_listed(&own.key);
        let is_answered = is_trusted || theirs.book.known().was_member(&own.key);
        // A node without a log makes no statement.
        if !is_answered || !handlers.has_log() || goes_unnoticed(own, &theirs) {
            return Some(());
        }
        let answer = self.on_process(&theirs, async move {
            let response =
                if is_trusted { callee.meet(caller, &statement).await.1 } else { Response::default() };
            callee.introduce(Some(response)).await
        });
        let answer = answer.await?;
        self.hop(to, from).await.then_some(())?;
        if theirs.handlers()?.has_log() {
            let _ = guard.meet(self.caller(own, key, began), &answer).await;
        }
        Some(())
    }

    /// Says hello to the node `target`, on a connection that reached a process at `dialed_at`.
    pub(super) async fn exchange_hellos(
        &self,
        own: &Station,
        (theirs, target): (&Station, NodeId),
        dialed_at: Instant,
    ) -> Result<(), String> {
        let (Some(guard), Some(callee), Some(Handlers { metadata, .. })) =
            (own.guard(), theirs.guard(), theirs.handlers())
        else {
            return Ok(());
        };
        if goes_unnoticed(own, theirs) {
            return Err("it refused the connection".to_owned());
        }
        let (from, to) = (own.address, theirs.address);
        let hello = guard.introduce(None).await;
        let began = Instant::now();
        if !self.hop(from, to).await {
            return pending().await;
        }
        let (caller, greeter) = (self.caller(theirs, own.key, dialed_at), callee.clone());
        let welcome = self.on_process(theirs, async move {
            let response = greeter.greet(caller, &hello).await?;
            let adopts = |id| metadata.adopt_cluster_id(id).is_ok();
            if metadata.node_id() != target || !hello.cluster_id.is_none_or(adopts) {
                return Err(Refusal::Again);
            }
            Ok(greeter.introduce(Some(response)).await)
        });
        let Some(welcome) = welcome.await else { return pending().await };
        if !self.hop(to, from).await {
            return pending().await;
        }
        let welcome = welcome.inspect_err(|refusal| self.note_refusal(own, (theirs, target), *refusal));
        let welcome = welcome.map_err(|refusal| format!("{refusal:?}"))?;
        let caller = Caller { admitted: Some(target), ..self.caller(own, theirs.key, began) };
        guard.greet(caller, &welcome).await.map_err(|refusal| format!("{refusal:?}"))?;
        if !guard.still_accepts(&theirs.key) || !callee.still_accepts(&own.key) {
            return Err("one of the two nodes takes no part".to_owned());
        }
        if !planted::has(Bug::ForeignRefusalCounts) {
            own.hellos().refused_by.remove(&target);
        }
        for (one, other) in [(own, theirs), (theirs, own)] {
            let process = (other.address, other.life);
            let earlier = one.hellos().accepted.insert(other.key, process);
            // What an earlier process has left open is closed.
            if let Some((address, _)) = earlier.filter(|earlier| *earlier != process) {
                self.close_between(one.address, address);
            }
        }
        Ok(())
    }

    fn note_refusal(&self, own: &Station, (theirs, target): (&Station, NodeId), refusal: Refusal) {
        match refusal {
            // It names no cluster, so it says nothing about a directory that has a log.
            Refusal::OtherIncarnation
                if own.handlers().is_some_and(|it| !it.has_log())
                    || planted::has(Bug::ForeignRefusalCounts) =>
            {
                own.hellos().refused_by.insert(target);
            }
            Refusal::OtherId(_) => {
                own.hellos().rejected_by.insert(target);
                self.ask_for_members(theirs.address);
            }
            _ => {}
        }
    }

    /// What checks the messages of a key's owner, if the station has a guard.
    pub(super) fn checks(&self, station: &Station, key: PublicKey) -> Option<Checks> {
        let guard = station.guard()?.clone();
        Some(Checks { guard, wire: Arc::new(self.witnesses(station.address)), key })
    }

    fn caller(&self, own: &Station, key: PublicKey, began: Instant) -> Caller {
        let is_connected = own.hellos().accepted.contains_key(&key);
        Caller { key, admitted: own.admitted(&key), is_connected, began }
    }

    /// Whether a process has a connection to the owner of a key.
    pub fn is_connected(&self, own: &Station, key: &PublicKey) -> bool {
        let accepted = own.hellos().accepted.get(key).copied();
        accepted.is_some_and(|(address, life)| self.station(address).is_some_and(|it| it.life == life))
    }

    /// Runs a task in a process. Returns nothing if that has ended, or ends meanwhile.
    async fn on_process<F>(&self, station: &Station, task: F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.station(station.address).filter(|current| current.life == station.life)?;
        station.address.node().spawn(task).await.ok()
    }
}

/// A member can heal only into a fork that its guard has not found, so that injected bug hides the fork from
/// the guards.
fn goes_unnoticed(one: &Station, other: &Station) -> bool {
    planted::has(Bug::HealsIntoFork) && one.world.is_observed() != other.world.is_observed()
}
