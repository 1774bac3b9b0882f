//! Dials other nodes on demand, and again after a connection is lost. There is one connection to each node
//! for each purpose (`ConnectionClass`).
//!
//! # Invariants
//!
//! - For each node and purpose, `Dialer::connection` runs only one dial at a time. That dial continues even
//!   if its caller stops waiting.
//! - A dial fails once the node has been unresponsive for the connect timeout, or at the latest after
//!   `SLOW_CONNECT_TIMEOUT`.
//! - A slow dial never closes a working connection, because the extra handshakes would slow both nodes
//!   further.
//! - A connection carries requests only after its opening hello message was accepted.
//! - A dial tries all addresses of a node at once. It starts again as soon as new addresses are known, unless
//!   it has already made `DIAL_ATTEMPTS_MAX_COUNT` attempts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::{ClusterVersion, NodeId, NodeInfo, Peer, PublicKey};
use aspen_raft::consensus::rpc_metrics::Traffic;
use aspen_raft::guard::{Caller, Guard, OpenedStorage};
use aspen_store::mutex::lock;
use aspen_store::mvcc::error::StateError;
use futures::FutureExt;
use iroh::endpoint::{ConnectOptions, Connection, ConnectionError, VarInt};
use tokio::sync::OwnedMutexGuard;

use super::call::{CallError, Callee, call};
use super::chosen_path::{dead_from_the_start, may_be_stale, unresponsive};
use super::errors::{DialFailure, LinkError, RefusalCause};
use super::hello::Hellos;
use super::links::{ConnectionClass, Links, PeerConnection, close};
use super::peer_metrics;
use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::address_book::AddressBook;
use crate::network::endpoint::NodeEndpoint;
use crate::network::endpoint::observed::observe;
use crate::network::endpoint::quic::quic_to_peer;
use crate::ticket::node::public_key;
use crate::wire::messages::{DIAL_AGAIN, HelloProtocol, REFUSED, Refusal};
use crate::wire::phrases::{REMOVED, UNKNOWN_KEY_REASON};

/// If a dial gets no answer for this long, this node asks the other members for the dialed node's address.
/// For comparison, a dial within one network takes a few milliseconds, and a lost packet is resent after a
/// third of a second.
const DIAL_SLOW_MS: u64 = 500;

/// A dial starts a new connection attempt when it learns new addresses, unless it has already made this many
/// attempts. Without this limit, it might keep restarting.
const DIAL_ATTEMPTS_MAX_COUNT: usize = 4;

/// The overall timeout for connecting to a node that responds, but slowly. A machine that is short of CPU
/// time needs seconds to set up a connection.
pub(crate) const SLOW_CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

const _: () = assert!(DIAL_SLOW_MS < WIRE_CONNECT_TIMEOUT_MS);
const _: () = assert!((WIRE_CONNECT_TIMEOUT_MS as u128) < SLOW_CONNECT_TIMEOUT.as_millis());

/// Pause between closing the old connections to a node and dialing that node again. It gives both sides time
/// to see the connections close.
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);

/// The error message with which this node refuses connections to and from the members of its cluster, once
/// `aspen-node recover` has replaced that cluster with a new one.
pub(crate) const STOPPED: &str =
    "the node has stopped serving, because `aspen-node recover` replaced its cluster";

/// Opens this node's connections to other nodes, and keeps them for reuse. Clones of a `Dialer` share the
/// same connections.
#[derive(Clone)]
pub struct Dialer {
    /// This node's network endpoint, from which all connections are dialed.
    pub endpoint: Arc<NodeEndpoint>,
    pub(crate) links: Arc<Links>,
    pub(crate) hellos: Arc<Hellos>,
}

impl Dialer {
    /// Creates the dialer. It needs `storage` because the hello message that opens each connection includes
    /// this node's log position.
    pub fn new(endpoint: Arc<NodeEndpoint>, storage: OpenedStorage) -> Self {
        endpoint.access.follow(storage.reader.clone());
        let links = Arc::<Links>::default();
        let hellos = Arc::new(Hellos::new(endpoint.clone(), links.clone(), storage));
        let dialer = Self { endpoint, links, hellos };
        if let Err(error) = dialer.disconnect_former_members() {
            tracing::warn!("the list of removed members cannot be read yet: {error}");
        }
        dialer
    }

    /// This node's id.
    pub fn node_id(&self) -> NodeId {
        self.endpoint.node_id()
    }

    /// Returns the address book: the nodes that this node knows, with their keys and addresses.
    pub fn book(&self) -> &AddressBook {
        &self.endpoint.book
    }

    /// Returns the rollback guard. It keeps this node out of the cluster if the node's log was rolled back or
    /// has diverged from the cluster's.
    ///
    /// # Panics
    ///
    /// If called before [`start_raft`](crate::peer::raft::start::start_raft) has returned.
    pub fn guard(&self) -> &Arc<Guard> {
        self.hellos.guard.get().expect("Raft has started")
    }

    pub(crate) fn caller(&self, key: PublicKey, began: Instant) -> Caller {
        self.hellos.caller(key, began)
    }

    /// Waits until this node has applied the log up to `index`, from entries or from a snapshot. Then
    /// disconnects the members that were removed.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub async fn learn_of_former_members(&self, index: u64) -> Result<(), StateError> {
        self.hellos.storage.reader.applied(index).await;
        self.disconnect_former_members()
    }

    fn disconnect_former_members(&self) -> Result<(), StateError> {
        let reader = &self.hellos.storage.reader;
        // Skip this if nothing has been applied yet, because an empty state has no record of former members.
        if reader.applied_index().is_some() {
            self.cut_off(&self.endpoint.book.set_former_members(&reader.former_members()?));
        }
        Ok(())
    }

    /// Returns the open connection of this class to a node, and dials one if there is none.
    pub(crate) async fn connection(
        &self,
        target: NodeId,
        class: ConnectionClass,
    ) -> Result<Connection, LinkError> {
        let slot = self.links.slot(target, class).lock_owned().await;
        if let Some(open) = slot.as_ref().filter(|open| open.close_reason().is_none()) {
            return Ok(open.clone());
        }
        self.dial_into(slot, target, class).await
    }

    /// Returns a `Callee` that reaches `target` over the connection of class `Control`, and dials that
    /// connection if it is not open.
    pub(crate) fn callee(&self, target: NodeId) -> Callee<'_> {
        Callee::Dialing(Box::pin(self.connection(target, ConnectionClass::Control)))
    }

    /// Announces this node's current addresses to `peer`, by sending a hello on a new connection. Does
    /// nothing if the peer has already received them.
    pub(crate) async fn say_hello(&self, peer: &Peer) -> Result<(), LinkError> {
        let slot = self.links.slot(peer.node_id, ConnectionClass::Control).lock_owned().await;
        if self.links.is_announced(peer.info.public_key, &self.endpoint.own_peer().info) {
            return Ok(());
        }
        self.dial_into(slot, peer.node_id, ConnectionClass::Control).await.map(drop)
    }

    async fn dial_into(
        &self,
        mut slot: OwnedMutexGuard<Option<Connection>>,
        target: NodeId,
        class: ConnectionClass,
    ) -> Result<Connection, LinkError> {
        self.links.begin_dial(target)?;
        // The dial runs in its own task, so that it still serves the next caller if this one times out.
        let dialer = self.clone();
        let dialed = tokio::spawn(async move {
            let dialed = dialer.dial_with_timeout(target, class).await;
            Traffic::Dial.count(dialed.is_ok());
            // If this node is stopping, a failed dial says nothing about the other node, so it is not
            // recorded.
            let is_closing = dialer.endpoint.iroh.closed().now_or_never().is_some();
            if class.is_vital() && !is_closing {
                if dialed.is_err() && dialer.book().members().contains(&target) {
                    peer_metrics::send_failures(target).increment(1);
                }
                match &dialed {
                    Err(error) if dialer.follows_a_removal(target, error) => {
                        dialer.links.failures.note_expected(target, error);
                    }
                    _ => dialer.links.failures.note(target, dialed.as_ref().err()),
                }
            }
            *slot = dialed.as_ref().ok().cloned();
            dialed
        });
        dialed.await.unwrap_or_else(|error| Err(LinkError::Connect(error.to_string())))
    }

    /// Whether the dial's `error` is expected, because `target` or this node was removed from the cluster. A
    /// rejection counts as a sign of this node's removal only if more than one member has rejected this node.
    fn follows_a_removal(&self, target: NodeId, error: &LinkError) -> bool {
        self.endpoint.book.lookup(target).is_none()
            || matches!(error, LinkError::Renumbered | LinkError::Excluded(..))
            || matches!(error, LinkError::Rejected { .. }) && self.links.rejected_by().len() > 1
    }

    pub(super) async fn dial_with_timeout(
        &self,
        target: NodeId,
        class: ConnectionClass,
    ) -> Result<Connection, LinkError> {
        let key = self.key_of(target);
        let before = key.map(|key| self.links.connections_of(key)).unwrap_or_default();
        let dialed = async {
            match self.dial(target, class).await {
                Err(LinkError::Restarted) => {
                    // The peer has already closed the earlier connections, but sent the close notification to
                    // this node's old address, where it was lost. So close them on this side too.
                    close(&before, DIAL_AGAIN, b"this node has changed its address");
                    // Pause before dialing again, so that both sides have seen the old connections close.
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                    self.dial(target, class).await
                }
                dialed => dialed,
            }
        };
        let dialed = tokio::time::timeout(SLOW_CONNECT_TIMEOUT, dialed).await;
        let dialed = dialed.unwrap_or(Err(LinkError::ConnectTimeout(SLOW_CONNECT_TIMEOUT)));
        if class.is_vital() && dialed.as_ref().is_err_and(LinkError::is_lost) {
            let may_have_moved = matches!(dialed, Err(LinkError::OtherKey(_)))
                || key.is_some_and(|key| may_be_stale(&self.links, key))
                || self.links.failures.lost_for(target).is_some_and(|lost| lost >= SLOW_CONNECT_TIMEOUT);
            if may_have_moved {
                // Close the existing connections, because iroh tries other addresses of a node only when no
                // connection to it is left.
                close(&before, DIAL_AGAIN, b"no answer to a new connection");
            }
            self.endpoint.book.have_members_asked();
        }
        dialed
    }

    fn key_of(&self, target: NodeId) -> Option<PublicKey> {
        self.endpoint.book.lookup(target).map(|peer| peer.info.public_key)
    }

    /// Runs `step`, one stage of a dial, as long as the dialed node responds. `connections` returns open
    /// connections to that node. Fails with `ConnectTimeout` if none of them receives anything for the
    /// connect timeout.
    async fn while_responsive<T>(
        &self,
        connections: impl Fn() -> Vec<Connection>,
        step: impl Future<Output = T>,
    ) -> Result<T, LinkError> {
        let limit = self.endpoint.timeouts.connect;
        tokio::select! {
            biased;
            done = step => Ok(done),
            () = unresponsive(limit, connections) => Err(LinkError::ConnectTimeout(limit)),
        }
    }

    pub(crate) async fn dial(&self, target: NodeId, class: ConnectionClass) -> Result<Connection, LinkError> {
        let guard = self.hellos.guard.wait().await;
        if guard.is_replaced() {
            return Err(LinkError::Connect(STOPPED.to_owned()));
        }
        if let Some(reason) = guard.reason().filter(|_| guard.stage().is_excluded()) {
            return Err(LinkError::Excluded(reason, guard.stage()));
        }
        // Watch the node's other connections to see whether it responds. The new connection cannot show that,
        // because it has no packet statistics during its handshake.
        let others = || {
            let key = self.key_of(target).filter(|key| !may_be_stale(&self.links, *key));
            key.map(|key| self.links.connections_of(key)).unwrap_or_default()
        };
        let connection = self.while_responsive(others, Box::pin(self.connect(target, class))).await??;
        let announced = self.exchange_hellos(&connection, target).await?;
        if !self.keep(&connection) {
            return Err(LinkError::Unknown);
        }
        self.links.note_announced(public_key(&connection.remote_id()), announced);
        Ok(connection)
    }

    /// Sends the hello on a new connection, and checks the answer. Returns the addresses of this node that
    /// the hello contained.
    pub(crate) async fn exchange_hellos(
        &self,
        connection: &Connection,
        target: NodeId,
    ) -> Result<NodeInfo, LinkError> {
        let hello = self.hellos.hello(target).await;
        let own = hello.info.clone();
        let began = Instant::now();
        let request = |client: irpc::Client<HelloProtocol>| async move { client.rpc(hello).await };
        let answer = call(Callee::Connected(connection), SLOW_CONNECT_TIMEOUT, request);
        let answer = match self.while_responsive(|| vec![connection.clone()], answer).await? {
            Ok(answer) => answer,
            Err(CallError::TimedOut(limit)) => return Err(LinkError::ConnectTimeout(limit)),
            Err(error) => {
                // Look at why the connection closed, because that may be a refusal. If the dialed node does
                // not know this node's key, the handshake still succeeds on this side, and that node then
                // closes the connection.
                let closed = connection.close_reason();
                self.links.note_end(target, closed.clone());
                let reason = closed.as_ref().map_or_else(|| error.to_string(), ToString::to_string);
                return Err(match closed {
                    Some(ConnectionError::ApplicationClosed(close))
                        if close.error_code == VarInt::from_u32(REFUSED) =>
                    {
                        let is_unknown = *close.reason == *UNKNOWN_KEY_REASON.as_bytes();
                        let cause = if is_unknown { RefusalCause::UnknownKey } else { RefusalCause::Other };
                        self.refused(target, reason, cause)
                    }
                    Some(other) => LinkError::of_closed(&other),
                    None => LinkError::Connect(reason),
                });
            }
        };
        // A refusal as rolled back must not count against this node. Only a release that compares no
        // histories sends it.
        let is_too_old = match &answer {
            Ok(welcome) => welcome.process.supports < ClusterVersion::REQUIRED_OF_PEERS,
            Err(refusal) => matches!(refusal, Refusal::RolledBack { .. }),
        };
        if is_too_old {
            let error = LinkError::TooOld(target);
            connection.close(VarInt::from_u32(REFUSED), error.to_string().as_bytes());
            return Err(error);
        }
        let checked = match answer {
            Ok(welcome) => self.hellos.receive_welcome(connection, target, welcome, began).await,
            Err(refusal) => Err(refusal),
        };
        if checked == Err(Refusal::Restarted) {
            connection.close(VarInt::from_u32(DIAL_AGAIN), b"reconnecting");
            return Err(LinkError::Restarted);
        }
        if let Err(refusal) = checked {
            connection.close(VarInt::from_u32(REFUSED), b"hello refused");
            return Err(self.take_refusal(public_key(&connection.remote_id()), target, &refusal).await);
        }
        Ok(own)
    }

    /// Handles a refused hello exchange with `target`, whichever side refused. Records what the refusal
    /// reveals, and returns the error with which the dial fails.
    async fn take_refusal(&self, key: PublicKey, target: NodeId, refusal: &Refusal) -> LinkError {
        let guard = self.guard();
        let own = self.node_id();
        let reason = refusal.to_string();
        let cause = RefusalCause::of(refusal);
        match *refusal {
            // The peer claims that this node used to have a different data directory. This refusal does not
            // name the peer's cluster, so it proves nothing against a node that has a log. Mark the peer as
            // unfit to take part in the cluster, and not this node.
            Refusal::OtherIncarnation { node_id }
                if node_id == own && self.hellos.storage.log.last().is_some() =>
            {
                LinkError::Unfit { node_id: target, reason, cause }
            }
            Refusal::OtherIncarnation { node_id } | Refusal::TooOld { node_id, .. } => {
                LinkError::Unfit { node_id, reason, cause }
            }
            Refusal::Apart(_) => LinkError::Unfit { node_id: target, reason, cause },
            Refusal::OtherCluster { own: theirs, .. } => {
                guard.note_foreign(key, target, theirs).await;
                self.refused(target, reason, cause)
            }
            Refusal::NotYou { .. } => {
                // The peer knows this node's key under another node ID, perhaps because it was down while
                // this machine got a new ID. Recording the rejection makes this node send its vouchers:
                // signed statements of other members that prove the new ID.
                self.links.note_rejected_by(target);
                self.refused(target, reason, cause)
            }
            _ => self.refused(target, reason, cause),
        }
    }

    /// Returns the `LinkError` for a dial that `target` refused. `is_estranged` means that `target` does not
    /// know this node, or is in another cluster. If that is so and `target` is a member, the error is
    /// `Rejected`, because the member may have restarted without its data. In all other cases it is
    /// `Refused`.
    fn refused(&self, target: NodeId, reason: String, cause: RefusalCause) -> LinkError {
        let is_estranged = matches!(cause, RefusalCause::UnknownKey | RefusalCause::OtherCluster);
        let is_member = self.endpoint.book.members().contains(&target);
        if is_member && is_estranged {
            return LinkError::Rejected { target, reason };
        }
        LinkError::Refused(reason, cause)
    }

    /// Connects to a node at all of its known addresses, and starts again if new addresses are learned
    /// meanwhile.
    async fn connect(&self, target: NodeId, class: ConnectionClass) -> Result<Connection, LinkError> {
        let mut attempts = 0;
        let mut path_given_up = false;
        loop {
            let Some(peer) = self.endpoint.book.to_dial(target) else {
                self.endpoint.book.have_members_asked();
                return Err(LinkError::Unknown);
            };
            let key = peer.info.public_key;
            if key == self.endpoint.metadata.public_key() || self.endpoint.book.admitted(&key) > Some(target)
            {
                return Err(LinkError::Renumbered);
            }
            let addr = self.endpoint.addr_of(&peer.info).ok_or(LinkError::Unknown)?;
            attempts += 1;
            let connections = || self.links.connections_of(key);
            let has_chosen_path = !path_given_up && !connections().is_empty();
            tokio::select! {
                connected = self.endpoint.gate.connect_with(addr, class.alpn(), self.options()) => {
                    return connected.map_err(|error| LinkError::of(target, &error));
                }
                () = self.found_elsewhere(&peer), if attempts < DIAL_ATTEMPTS_MAX_COUNT => {}
                // Wait one and a half keep-alive intervals, so that a working path has time to deliver a
                // keep-alive.
                () = dead_from_the_start(self.endpoint.timeouts.keep_alive * 3 / 2, connections), if has_chosen_path => {
                    path_given_up = true;
                    self.links.close_all_of(key, b"the selected path is unresponsive");
                    // iroh tries other addresses only after it has seen all connections to the node closed.
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    fn options(&self) -> ConnectOptions {
        ConnectOptions::new()
            .with_transport_config(quic_to_peer(&self.endpoint.timeouts, &self.endpoint.reach.relay))
    }

    /// Waits until the address book has an address for the node `tried` that is not in `tried.info`. If there
    /// is none after `DIAL_SLOW_MS`, makes the gossip task ask the members for the node's addresses.
    async fn found_elsewhere(&self, tried: &Peer) {
        let mut changes = self.endpoint.book.changes();
        let is_elsewhere = || {
            let known = self.endpoint.book.to_dial(tried.node_id);
            known.is_some_and(|known| {
                known.info.addresses.iter().any(|addr| !tried.info.addresses.contains(addr))
            })
        };
        let mut asks = std::pin::pin!(tokio::time::sleep(Duration::from_millis(DIAL_SLOW_MS)));
        let mut asked = false;
        while !is_elsewhere() {
            tokio::select! {
                _ = changes.changed() => {}
                () = &mut asks, if !asked => {
                    asked = true;
                    self.endpoint.book.have_members_asked();
                }
            }
        }
    }

    /// Registers a connection whose hello was accepted. Closes it and returns false if it may not stay open,
    /// for example because its node was removed meanwhile.
    ///
    /// The connection is registered before the address book is checked, and [`Self::cut_off`] runs after the
    /// address book has changed. So if a removal races with this call, one of the two closes the connection.
    pub(crate) fn keep(&self, connection: &Connection) -> bool {
        self.links.note(connection);
        if self.guard().is_replaced() {
            connection.close(VarInt::from_u32(REFUSED), STOPPED.as_bytes());
            return false;
        }
        let key = public_key(&connection.remote_id());
        if !self.guard().still_accepts(&key) {
            connection.close(VarInt::from_u32(DIAL_AGAIN), b"one of the two nodes takes no part");
            return false;
        }
        let is_admitted = self.endpoint.allowed_keys.admits(&key, connection.alpn());
        if let Some(peer) = self.endpoint.book.admitted(&key) {
            self.links.note_admitted_by(peer);
            peer_metrics::sample(peer, connection);
        }
        if let Some((addr, _)) = observe(connection) {
            self.endpoint.book.reached_at(key, addr);
        }
        if !is_admitted {
            connection.close(VarInt::from_u32(REFUSED), REMOVED);
        }
        is_admitted
    }

    /// Closes all connections to the nodes with these public keys, and tells them that they were removed from
    /// the cluster.
    pub fn cut_off(&self, keys: &[PublicKey]) {
        for key in keys {
            self.links.disconnect_removed(*key);
        }
    }

    /// Whether any connection to or from a node is open.
    pub fn is_connected(&self, key: PublicKey) -> bool {
        !self.links.connections_of(key).is_empty()
    }

    /// Describes the open connections to and from a node.
    pub fn connections_of(&self, key: PublicKey) -> Vec<PeerConnection> {
        let relay = self.endpoint.relay_to(&key);
        let describe = |connection| PeerConnection::of(connection, relay.as_ref());
        self.links.connections_of(key).iter().map(describe).collect()
    }

    /// Why the last attempt to reach a node failed, unless one has succeeded since.
    pub fn last_error(&self, node_id: NodeId) -> Option<String> {
        self.links.failures.of(node_id)
    }

    /// Like [`Self::last_error`], but also says what runs at the node's address.
    pub fn last_failure(&self, node_id: NodeId) -> Option<DialFailure> {
        self.links.failures.last(node_id).map(|(error, _)| error.to_failure())
    }

    /// Why a connection has ended, if it has.
    pub fn close_reason(&self, connection: &Connection) -> Option<ConnectionError> {
        let has_timed_out = lock(&self.links.timed_out).contains(&public_key(&connection.remote_id()));
        match connection.close_reason()? {
            ConnectionError::LocallyClosed if has_timed_out => Some(ConnectionError::TimedOut),
            reason => Some(reason),
        }
    }

    /// Time after which a connection to an unresponsive node ends.
    pub fn idle_timeout(&self) -> Duration {
        self.endpoint.timeouts.idle
    }
}
