//! Holds back dials that would stall this endpoint's other connections, or waste its traffic.
//!
//! iroh remembers each address that a peer has had, and no call removes one. While the peer has no
//! connection, iroh sends every packet of a dial to all of those addresses. A packet to an unused address on
//! a local network waits 3 s for ARP, and stays in the send buffer of the endpoint's only socket meanwhile.
//! Linux's default buffer holds about 180 packets. So dials to one dead member with 15 old addresses would
//! stop the heartbeats to all other members.
//!
//! iroh forgets a peer's addresses after 60 s without a connection and without dials. The gate provides that
//! silence. `known_addresses` has the rules for the send buffer, and `backoff` has those for the traffic.
//!
//! # Invariants
//!
//! - An incoming connection is never held back.
//! - A peer with many old addresses gets one dial at a time while it has no connection.
//! - A dial that is held back waits, and does not fail. Its caller must have a timeout.

mod backoff;
mod known_addresses;

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_store::mutex::lock;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use iroh::endpoint::{ConnectError, ConnectOptions, ConnectingError, Connection, ConnectionError};
use iroh::{Endpoint, EndpointAddr, EndpointId, TransportAddr};
use tokio::time::{Instant, sleep, sleep_until};

use self::backoff::Backoff;
use self::known_addresses::{OldAddresses, Step, may_become_local, withheld};
use super::connections::{Connections, has_grown, ping, received};
use crate::network::{interfaces, key_scan};
use crate::wire::messages;

/// For each old local address, a peer that has answered a probe gets this much time to dial this endpoint
/// first. So of two nodes, the one whose dial takes fewer packets usually connects them.
const HEAD_START_PER_ADDRESS: Duration = Duration::from_millis(8);

/// The pause between two dials, for each old local address. The largest dial has left the send buffer after
/// its pause.
const PAUSE_PER_ADDRESS: Duration = Duration::from_millis(25);

/// The timeout of a probe, and the pause between two checks of a peer that has no connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two checks for the answer to a ping. QUIC delays an acknowledgement by up to 25 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Dials from one endpoint. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct DialGate {
    iroh: Endpoint,
    connections: Connections,
    pub(crate) backoff: Arc<Backoff>,
    turns: Arc<Mutex<HashMap<EndpointId, Arc<Turn>>>>,
}

/// The dials to one peer take turns by locking this. Until the time in it, iroh is not asked about the peer
/// unless the peer connects. Two questions in quick succession would restart iroh's 60 s.
type Turn = tokio::sync::Mutex<Instant>;

/// One call of [`DialGate::connect_with`].
struct Dial<'a> {
    addr: EndpointAddr,
    alpn: &'a [u8],
    options: ConnectOptions,
}

type Dialed = Result<Connection, ConnectError>;

impl DialGate {
    /// Creates the gate of `iroh`, which must have `connections` among its hooks.
    pub(crate) fn new(iroh: Endpoint, connections: Connections) -> Self {
        Self { iroh, connections, backoff: Arc::default(), turns: Arc::default() }
    }

    /// Connects with the protocol `alpn`, as soon as that cannot hold up the endpoint's other connections.
    pub(crate) async fn connect(&self, addr: EndpointAddr, alpn: &[u8]) -> Dialed {
        self.connect_with(addr, alpn, ConnectOptions::new()).await
    }

    /// Like `connect`, but with options that replace those of the endpoint.
    pub(crate) fn connect_with<'a>(
        &'a self,
        addr: EndpointAddr,
        alpn: &'a [u8],
        options: ConnectOptions,
    ) -> BoxFuture<'a, Dialed> {
        Box::pin(async move {
            let peer = addr.id;
            if self.unless_connected(peer, self.backoff.wait(&addr)).await.is_none() {
                self.backoff.reset(peer);
            }
            let dialed = self.dial_in_turn(&Dial { addr, alpn, options }).await;
            if was_answered(&dialed) {
                self.backoff.reset(peer);
            }
            dialed
        })
    }

    async fn dial_in_turn(&self, dial: &Dial<'_>) -> Dialed {
        let peer = dial.addr.id;
        let addresses: BTreeSet<SocketAddr> = dial.addr.ip_addrs().copied().collect();
        let may_be_local = |ip| is_neighbour(ip) || may_become_local(ip, &dial.addr);
        let turn = self.turn_of(peer);
        loop {
            let mut paused_until = turn.lock().await;
            if *paused_until > Instant::now() {
                self.unless_connected(peer, sleep_until(*paused_until)).await;
            }
            let known = self.known_addresses(peer).await;
            let old = OldAddresses::count(&known, &addresses, is_neighbour);
            let mut withheld = withheld(&known, &addresses, may_be_local);
            if old.are_few() {
                drop(paused_until);
                return self.dial_and_probe(dial, withheld).await;
            }
            if self.connections.of(peer).is_empty() {
                *paused_until = Instant::now() + CHECK_INTERVAL;
                let pause = PAUSE_PER_ADDRESS * old.local_count;
                match old.step() {
                    Step::Dial => {
                        *paused_until = Instant::now() + pause;
                        return self.dial_and_probe(dial, withheld).await;
                    }
                    Step::Probe => {
                        let Some(found) = self.find_living(peer, &addresses, old).await else { continue };
                        *paused_until = Instant::now() + pause;
                        withheld.remove(&found);
                        return self.dial_without(dial, &withheld).await;
                    }
                    Step::Wait => continue,
                }
            }
            drop(paused_until);
            // While the peer has a connection, iroh dials only that connection's address. But even a
            // cancelled dial sends one more packet. So no dial begins if the peer may be dead, and its
            // connections about to end.
            let dial_if_alive = async {
                self.answers_ping(peer).await;
                self.dial_without(dial, &withheld).await
            };
            tokio::select! {
                biased;
                () = self.connections.disconnected(peer) => {}
                dialed = dial_if_alive => return dialed,
            }
        }
    }

    /// Dials without the `withheld` addresses, and starts again with one of them if the peer answers a probe
    /// there.
    async fn dial_and_probe(&self, dial: &Dial<'_>, mut withheld: BTreeSet<SocketAddr>) -> Dialed {
        if !withheld.is_empty() {
            let peer = dial.addr.id;
            let answering = async {
                loop {
                    self.connections.disconnected(peer).await;
                    let next = Instant::now() + CHECK_INTERVAL;
                    match probe(peer, &withheld).await {
                        Some(found) => return found,
                        None => sleep_until(next).await,
                    }
                }
            };
            let found = tokio::select! {
                biased;
                dialed = self.dial_without(dial, &withheld) => return dialed,
                found = answering => found,
            };
            withheld.remove(&found);
        }
        self.dial_without(dial, &withheld).await
    }

    fn dial_without<'a>(
        &'a self,
        dial: &'a Dial<'_>,
        withheld: &BTreeSet<SocketAddr>,
    ) -> BoxFuture<'a, Dialed> {
        let mut addr = dial.addr.clone();
        addr.addrs.retain(|addr| !matches!(addr, TransportAddr::Ip(ip) if withheld.contains(ip)));
        Box::pin(messages::connect_with(&self.iroh, addr, dial.alpn, dial.options.clone()))
    }

    fn turn_of(&self, peer: EndpointId) -> Arc<Turn> {
        let mut turns = lock(&self.turns);
        let now = Instant::now();
        turns
            .retain(|_, turn| Arc::strong_count(turn) > 1 || turn.try_lock().is_ok_and(|until| *until > now));
        turns.entry(peer).or_insert_with(|| Arc::new(Turn::new(now))).clone()
    }

    /// Returns the addresses that iroh remembers for `peer`.
    async fn known_addresses(&self, peer: EndpointId) -> BTreeSet<SocketAddr> {
        let Some(info) = self.iroh.remote_info(peer).await else { return BTreeSet::new() };
        let ip_of = |addr: &TransportAddr| if let TransportAddr::Ip(ip) = addr { Some(*ip) } else { None };
        info.addrs().filter_map(|known| ip_of(known.addr())).collect()
    }

    /// Returns the address at which `peer` answers a probe, unless the peer connects by itself meanwhile.
    async fn find_living(
        &self,
        peer: EndpointId,
        addresses: &BTreeSet<SocketAddr>,
        old: OldAddresses,
    ) -> Option<SocketAddr> {
        let found = self.unless_connected(peer, probe(peer, addresses)).await??;
        self.unless_connected(peer, sleep(HEAD_START_PER_ADDRESS * old.local_count)).await?;
        Some(found)
    }

    /// Runs `step`, but returns `None` as soon as `peer` has a connection.
    async fn unless_connected<T>(&self, peer: EndpointId, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.connections.connected(peer) => None,
            done = step => Some(done),
        }
    }

    /// Waits until a packet of `peer` arrives on the path that a dial would take.
    async fn answers_ping(&self, peer: EndpointId) {
        let before = received(&self.connections.of(peer));
        // One ping is enough, because QUIC repeats its probes until the peer acknowledges one.
        self.connections.of(peer).iter().for_each(ping);
        while !has_grown(&before, &received(&self.connections.of(peer))) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Whether some node has answered a dial, even if with a refusal or with another key. The dials to such a
/// node must not pause, because their errors tell the operator what runs there.
fn was_answered(dialed: &Dialed) -> bool {
    match dialed {
        Ok(_) => true,
        Err(
            ConnectError::Connecting { source: ConnectingError::ConnectionError { source, .. }, .. }
            | ConnectError::Connection { source, .. },
        ) => !matches!(source, ConnectionError::TimedOut | ConnectionError::LocallyClosed),
        Err(_) => false,
    }
}

/// Whether `ip` is in the range of one of this machine's networks, so that packets to it wait for ARP. It may
/// still be an address at another site that uses the same private range.
fn is_neighbour(ip: IpAddr) -> bool {
    interfaces::current().iter().any(|own| own.net.contains(&ip)) && !interfaces::has(ip)
}

/// Returns the first of `addresses` at which `peer` presents its key. Each probe has its own socket, unknown
/// to iroh, so it passes no NAT and no relay.
fn probe(peer: EndpointId, addresses: &BTreeSet<SocketAddr>) -> BoxFuture<'static, Option<SocketAddr>> {
    let scan = |addr: SocketAddr| async move { (addr, key_scan::scan(addr, CHECK_INTERVAL).await) };
    let mut probes: FuturesUnordered<_> = addresses.iter().copied().map(scan).collect();
    Box::pin(async move {
        while let Some((addr, answer)) = probes.next().await {
            if answer.is_ok_and(|key| key.0 == *peer.as_bytes()) {
                return Some(addr);
            }
        }
        None
    })
}

#[cfg(test)]
mod tests;
