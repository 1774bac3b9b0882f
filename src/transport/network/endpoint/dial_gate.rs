//! Holds back dials that iroh would send to many old addresses of a peer.
//!
//! iroh 1.4.1 remembers each address that a peer has had, and no call removes one. While the peer has no
//! connection, iroh sends every packet of a dial to all of those addresses. A packet to an unused address on
//! a local network waits 3 s for ARP, and stays in the send buffer of the endpoint's only socket meanwhile.
//! Linux's default buffer holds about 180 packets. So dials to one dead member with 15 old addresses would
//! stop the heartbeats to all other members.
//!
//! iroh forgets a peer's addresses after 60 s without a connection and without dials. The gate provides that
//! silence.
//!
//! # Invariants
//!
//! - A dial to a peer with few old addresses is never held back, and neither is an incoming connection.
//! - Any other peer gets one dial at a time while it has no connection.
//! - A dial that is held back waits, and does not fail. Its caller must have a timeout.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_store::mutex::lock;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use iroh::endpoint::{ConnectError, ConnectOptions, Connection, Side};
use iroh::{Endpoint, EndpointAddr, EndpointId, TransportAddr};
use tokio::time::{Instant, sleep, sleep_until};

use super::connections::{Connections, has_grown, ping, received};
use crate::network::{interfaces, key_scan};
use crate::wire::messages;

/// With up to this many old addresses on local networks, a peer is dialed freely. The dials to a dead member
/// keep about 20 packets waiting for each address, and several members may be dead.
const FREE_LOCAL_MAX_COUNT: u32 = 1;

/// With up to this many old addresses on any network, a peer is dialed freely. Distant addresses cost only
/// traffic.
const FREE_MAX_COUNT: u32 = 32;

/// With up to this many old addresses on local networks, the send buffer holds all packets of one unanswered
/// dial.
const UNPROBED_LOCAL_MAX_COUNT: u32 = 6;

/// For this long after its loss, such a peer is dialed without a probe, which would not pass a NAT or a
/// relay. With iroh's 60 s and the time of one dial, this stays below the 90 s within which a returning
/// member must be found.
const UNPROBED_PERIOD: Duration = Duration::from_secs(10);

/// With up to this many old addresses on local networks, the send buffer holds the first packet of a dial. If
/// the peer answers that packet, the later ones go only to the address that has answered.
const PROBED_LOCAL_MAX_COUNT: u32 = 128;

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

/// The gate forgets a peer that it has not checked for this long. iroh has then forgotten a lost peer too.
const RETENTION: Duration = Duration::from_secs(90);

/// Dials from one endpoint. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct DialGate {
    iroh: Endpoint,
    connections: Connections,
    peers: Arc<Mutex<HashMap<EndpointId, Arc<tokio::sync::Mutex<Schedule>>>>>,
}

/// When one peer may be dialed. The dials to that peer take turns by locking it.
#[derive(Debug)]
struct Schedule {
    /// When a dial first found the peer without a connection.
    lost_at: Option<Instant>,
    /// Until this time, iroh is not asked about the peer unless the peer connects. Two questions in quick
    /// succession would restart iroh's 60 s.
    paused_until: Instant,
}

/// Counts the addresses that iroh would add to a dial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct OldAddresses {
    count: u32,
    /// Those of them that are on a network of this machine.
    local_count: u32,
}

/// What to do about a peer that has many old addresses and no connection.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Dial,
    /// Dial only if the peer answers at one of its current addresses.
    Probe,
    /// Wait until the peer dials this endpoint, or iroh forgets the addresses.
    Wait,
}

impl OldAddresses {
    fn are_few(self) -> bool {
        self.local_count <= FREE_LOCAL_MAX_COUNT && self.count <= FREE_MAX_COUNT
    }

    fn step(self, lost_for: Duration) -> Step {
        if self.local_count <= UNPROBED_LOCAL_MAX_COUNT && lost_for < UNPROBED_PERIOD {
            Step::Dial
        } else if self.local_count <= PROBED_LOCAL_MAX_COUNT {
            Step::Probe
        } else {
            Step::Wait
        }
    }
}

impl DialGate {
    /// Creates the gate of `iroh`, which must have `connections` among its hooks.
    pub(crate) fn new(iroh: Endpoint, connections: Connections) -> Self {
        Self { iroh, connections, peers: Arc::default() }
    }

    /// Connects with the protocol `alpn`, as soon as that cannot hold up the endpoint's other connections.
    pub(crate) async fn connect(&self, addr: EndpointAddr, alpn: &[u8]) -> Result<Connection, ConnectError> {
        self.connect_with(addr, alpn, ConnectOptions::new()).await
    }

    /// Like `connect`, but with options that replace those of the endpoint.
    pub(crate) fn connect_with<'a>(
        &'a self,
        addr: EndpointAddr,
        alpn: &'a [u8],
        options: ConnectOptions,
    ) -> BoxFuture<'a, Result<Connection, ConnectError>> {
        Box::pin(async move {
            let peer = addr.id;
            let schedule = self.schedule_of(peer);
            let dial = || Box::pin(messages::connect_with(&self.iroh, addr.clone(), alpn, options.clone()));
            loop {
                let mut turn = schedule.lock().await;
                if turn.paused_until > Instant::now() {
                    self.unless_connected(peer, sleep_until(turn.paused_until)).await;
                }
                let old = self.old_addresses(&addr).await;
                if self.connections.of(peer).is_empty() && !old.are_few() {
                    if self.may_dial_lost(&addr, old, &mut turn).await {
                        return dial().await.inspect(|_| turn.lost_at = None);
                    }
                    continue;
                }
                turn.lost_at = None;
                drop(turn);
                if old.are_few() {
                    return dial().await;
                }
                // While the peer has a connection, iroh dials only that connection's address. But even a
                // cancelled dial sends one more packet. So no dial begins if the peer may be dead, and its
                // connections about to end.
                let dial_if_alive = async {
                    self.answers_ping(peer).await;
                    dial().await
                };
                tokio::select! {
                    biased;
                    () = self.connections.disconnected(peer) => {}
                    dialed = dial_if_alive => return dialed,
                }
            }
        })
    }

    fn schedule_of(&self, peer: EndpointId) -> Arc<tokio::sync::Mutex<Schedule>> {
        let mut peers = lock(&self.peers);
        peers.retain(|_, schedule| {
            let is_in_use = Arc::strong_count(schedule) > 1;
            is_in_use || schedule.try_lock().is_ok_and(|unused| unused.paused_until.elapsed() < RETENTION)
        });
        let new = || Arc::new(Schedule { lost_at: None, paused_until: Instant::now() }.into());
        peers.entry(peer).or_insert_with(new).clone()
    }

    async fn old_addresses(&self, dialed: &EndpointAddr) -> OldAddresses {
        let mut old = OldAddresses::default();
        let Some(info) = self.iroh.remote_info(dialed.id).await else { return old };
        for known in info.addrs().filter(|known| !dialed.addrs.contains(known.addr())) {
            if let TransportAddr::Ip(addr) = known.addr() {
                old.count += 1;
                old.local_count += u32::from(is_neighbour(addr.ip()));
            }
        }
        old
    }

    /// Decides whether a peer with many old addresses and no connection may be dialed now, and sets the next
    /// pause.
    async fn may_dial_lost(&self, addr: &EndpointAddr, old: OldAddresses, schedule: &mut Schedule) -> bool {
        let now = Instant::now();
        schedule.paused_until = now + CHECK_INTERVAL;
        // An endpoint that reaches no peer at all is probably the one that is cut off. It keeps dialing,
        // because the others wait for that, and because it has no traffic to protect.
        if !self.connections.open().iter().any(|connection| connection.side() == Side::Client) {
            schedule.lost_at = None;
        }
        let may_dial = match old.step(schedule.lost_at.get_or_insert(now).elapsed()) {
            Step::Dial => true,
            Step::Probe => {
                let head_start = HEAD_START_PER_ADDRESS * old.local_count;
                self.unless_connected(addr.id, answers_probe(addr)).await == Some(true)
                    && self.unless_connected(addr.id, sleep(head_start)).await.is_some()
            }
            Step::Wait => false,
        };
        if may_dial {
            schedule.paused_until = Instant::now() + PAUSE_PER_ADDRESS * old.local_count;
        }
        may_dial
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

/// Whether `ip` belongs to another machine on one of this machine's networks, so that packets to it wait for
/// ARP.
fn is_neighbour(ip: IpAddr) -> bool {
    interfaces::current().iter().any(|own| own.net.contains(&ip)) && !interfaces::has(ip)
}

/// Whether the peer presents its key at one of the given addresses. Each probe has its own socket, unknown to
/// iroh.
async fn answers_probe(peer: &EndpointAddr) -> bool {
    let addresses: Vec<SocketAddr> = peer.ip_addrs().copied().collect();
    let mut probes: FuturesUnordered<_> =
        addresses.into_iter().map(|addr| key_scan::scan(addr, CHECK_INTERVAL)).collect();
    while let Some(answer) = probes.next().await {
        if answer.is_ok_and(|key| key.0 == *peer.id.as_bytes()) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests;
