//! Carries the hellos, statements and calls of a node's [`Guard`], and has that check Raft's messages, as the transport does.
//!
//! # Invariants
//! Between nodes with guards, only a statement passes without a hello that both processes have accepted.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_membership::history::comparison::{Question, Reply};
use aspen_model::{NodeId, PublicKey};
use aspen_raft::consensus::observe;
use aspen_raft::guard::{Caller, Guard, LeaderCheck, Wire};
use aspen_store::metadata::rollback::Reached;
use aspen_store::types::{TypeConfig, Vote};
use async_trait::async_trait;
use futures::FutureExt;
use futures::future::join_all;
use madsim::runtime::Handle;
use openraft::raft::VoteRequest;
use tokio::time::timeout;

use super::{Handlers, Lane, Members, Network, Station, node_name};
use crate::world::lock;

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
        checks.guard.may_vote(request).await.map_err(|withheld| withheld.to_string())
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
    own: NodeId,
    network: Network,
}

#[async_trait]
impl Wire for Witnesses {
    fn connected(&self) -> Vec<(NodeId, PublicKey)> {
        let Self { own, network } = self;
        let members = network.station(*own).map(|station| station.members()).unwrap_or_default();
        members
            .into_iter()
            .filter(|id| network.is_connected(*own, *id))
            .map(|id| (id, network.key_of(id)))
            .collect()
    }

    fn admits(&self, key: &PublicKey) -> bool {
        let known = self.network.station(self.own).map(|station| station.known()).unwrap_or_default();
        self.network.nodes_with(key).iter().any(|id| known.contains(id))
    }

    async fn tell(&self, member: NodeId, boot: u64, reached: Reached) -> Option<Reached> {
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
    }

    async fn compare(&self, leader: NodeId, question: Question) -> Option<Reply> {
        let (way, limit) = ((self.own, leader, Lane::Control), self.network.0.timeouts.connect);
        let answer = self.network.call(way, "compare", &question, limit, |handlers, question| {
            async move {
                let guard = handlers.checks?.guard;
                guard.compare(question).await
            }
            .boxed()
        });
        answer.await.ok()?
    }
}

impl Network {
    /// The calls of a node's guard.
    pub fn witnesses(&self, own: NodeId) -> Witnesses {
        Witnesses { own, network: self.clone() }
    }

    /// Closes the connections between a node and the owner of a key.
    pub fn disconnect_key(&self, own: NodeId, key: &PublicKey) {
        for other in self.nodes_with(key) {
            for (one, other) in [(own, other), (other, own)] {
                self.station(one).and_then(|station| station.hellos().accepted.remove(&other));
            }
            self.close_between(own, other);
        }
    }

    /// Exchanges statements in rounds, until it is dropped.
    pub async fn keep_asking(&self, own: &Station) {
        let (Some(guard), Some(handlers)) = (own.guard(), own.handlers()) else { return };
        loop {
            let next = Instant::now() + ROUND_INTERVAL;
            let mut due = own.members();
            due.extend(Members::of(&observe::metrics(&handlers.raft).membership_config).nodes);
            if handlers.service.replica.has_leader() {
                due.retain(|id| guard.is_untold(&self.key_of(*id)) || !self.is_connected(own.id(), *id));
            }
            if guard.asks_listed() {
                due.extend(own.hellos().listed.iter().filter_map(|key| self.nodes_with(key).pop_last()));
            }
            due.retain(|id| self.key_of(*id) != self.key_of(own.id()));
            timeout(ASK_TIMEOUT, join_all(due.into_iter().map(|id| self.ask_node(own, guard, id))))
                .await
                .ok();
            guard.has_asked().await;
            timeout(next.saturating_duration_since(Instant::now()), guard.is_to_ask()).await.ok();
        }
    }

    async fn ask_node(&self, own: &Station, guard: &Guard, to: NodeId) {
        while self.exchange_statements(own, guard, to).await.is_none() {
            madsim::time::sleep(RESEND_PAUSE).await;
        }
        // Real members keep a control session to each other.
        let (network, from) = (self.clone(), own.id());
        if own.members().contains(&to) {
            tokio::spawn(async move { network.connect(from, to, Lane::Control).await });
        }
    }

    /// Returns nothing if the node was not reached.
    async fn exchange_statements(&self, own: &Station, guard: &Guard, to: NodeId) -> Option<()> {
        let from = own.id();
        self.hop(from, to).await.then_some(())?;
        let (theirs, dialed_at) = (self.station(to).filter(|station| station.is_open())?, Instant::now());
        self.hop(to, from).await.then_some(())?;
        let statement = guard.introduce(None).await;
        let began = Instant::now();
        self.hop(from, to).await.then_some(())?;
        let (caller, callee) = (self.caller(&theirs, from, dialed_at), theirs.guard()?.clone());
        let is_trusted = caller.admitted.is_some() || theirs.hellos().listed.contains(&caller.key);
        // A node without a log makes no statement.
        if !is_trusted || statement.testimony.is_none() {
            return Some(());
        }
        let answer = self.on_process(&theirs, async move {
            let (_, response) = callee.meet(caller, &statement).await;
            callee.introduce(Some(response)).await
        });
        let answer = answer.await?;
        self.hop(to, from).await.then_some(())?;
        if answer.testimony.is_some() {
            let _ = guard.meet(self.caller(own, to, began), &answer).await;
        }
        Some(())
    }

    /// Says hello on a connection that reached the other process at `dialed_at`.
    pub(super) async fn exchange_hellos(
        &self,
        own: &Station,
        theirs: &Station,
        dialed_at: Instant,
    ) -> Result<(), String> {
        let (Some(guard), Some(callee)) = (own.guard(), theirs.guard()) else { return Ok(()) };
        let (from, to) = (own.id(), theirs.id());
        let hello = guard.introduce(None).await;
        let began = Instant::now();
        if !self.hop(from, to).await {
            return pending().await;
        }
        let (caller, greeter) = (self.caller(theirs, from, dialed_at), callee.clone());
        let welcome = self.on_process(theirs, async move {
            let response = greeter.greet(caller, &hello).await.map_err(|refusal| format!("{refusal:?}"))?;
            Ok::<_, String>(greeter.introduce(Some(response)).await)
        });
        let Some(welcome) = welcome.await else { return pending().await };
        if !self.hop(to, from).await {
            return pending().await;
        }
        let caller = Caller { admitted: Some(to), ..self.caller(own, to, began) };
        guard.greet(caller, &welcome?).await.map_err(|refusal| format!("{refusal:?}"))?;
        if !guard.still_accepts(&self.key_of(to)) || !callee.still_accepts(&self.key_of(from)) {
            return Err("one of the two nodes takes no part".to_owned());
        }
        let accept = |one: &Station, other: &Station| {
            one.hellos().accepted.insert(other.id(), other.life()).is_some_and(|life| life != other.life())
        };
        // What an earlier process has left open is closed.
        if accept(own, theirs) | accept(theirs, own) {
            self.close_between(from, to);
        }
        Ok(())
    }

    /// What checks the messages of a peer, if the station has a guard.
    pub(super) fn checks(&self, station: &Station, from: NodeId) -> Option<Checks> {
        let guard = station.guard()?.clone();
        Some(Checks { guard, wire: Arc::new(self.witnesses(station.id())), key: self.key_of(from) })
    }

    fn caller(&self, own: &Station, other: NodeId, began: Instant) -> Caller {
        let is_connected = own.hellos().accepted.contains_key(&other);
        let admitted = own.admits(other).then_some(other);
        Caller { key: self.key_of(other), admitted, is_connected, began }
    }

    fn is_connected(&self, own: NodeId, other: NodeId) -> bool {
        let stations = self.station(own).zip(self.station(other));
        stations.is_some_and(|(own, theirs)| own.hellos().accepted.get(&other) == Some(&theirs.life()))
    }

    /// Runs a task in a process. Returns nothing if that has ended, or ends meanwhile.
    async fn on_process<F>(&self, station: &Station, task: F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.station(station.id()).filter(|current| current.life() == station.life())?;
        let spawned = Handle::current().get_node(node_name(station.id()).as_str())?.spawn(task);
        spawned.await.ok()
    }

    fn key_of(&self, id: NodeId) -> PublicKey {
        lock(&self.0.keys).get(&id).copied().unwrap_or_default()
    }

    fn nodes_with(&self, key: &PublicKey) -> BTreeSet<NodeId> {
        lock(&self.0.keys).iter().filter(|(_, it)| *it == key).map(|(id, _)| *id).collect()
    }
}
