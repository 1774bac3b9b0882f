//! Announces this node's addresses to all other nodes whenever they change, until each node has received
//! them.
//!
//! A node that cannot be reached is dialed repeatedly, because it may be looking for this node at an old
//! address. A node that has the current addresses is not dialed again.
//!
//! # Invariants
//!
//! - At most one announcement to a node is in flight. If the node cannot be reached, the announcement is
//!   repeated after `HELLO_RETRY_INTERVAL_MS`. A refused one is repeated only after the addresses or the key
//!   of one of the two nodes have changed.
//! - One line is logged when this node loses contact with all others, and one when it regains contact.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use aspen_access::log_throttle::LogThrottle;
use aspen_model::duration::human;
use aspen_model::{NodeId, NodeInfo, Peer};
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio_util::task::AbortOnDropHandle;

use crate::network::address_book::AddressBook;
use crate::network::endpoint::reach::Paths;
use crate::peer::connection::dialer::Dialer;
use crate::{FOLLOWED_WITHIN_MS, WIRE_CONNECT_TIMEOUT_MS};

/// Pause before this node's addresses are sent again to a node that was not reached.
const HELLO_RETRY_INTERVAL_MS: u64 = 500;

/// Pause between two checks whether any other node can be reached.
const LOST_CHECK_INTERVAL_MS: u64 = 1_000;

/// How long all other members must be unreachable before a warning is logged. Most outages end much sooner.
const LOST_AFTER_MS: u64 = 10_000;

const _: () = assert!(WIRE_CONNECT_TIMEOUT_MS + 2 * HELLO_RETRY_INTERVAL_MS < FOLLOWED_WITHIN_MS);
const _: () = assert!(FOLLOWED_WITHIN_MS < LOST_AFTER_MS);

/// Announces this node's addresses to the others.
#[derive(Clone)]
pub struct Announcer {
    dialer: Dialer,
}

impl Announcer {
    /// Creates an announcer that sends over the connections of `dialer`.
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer }
    }

    /// Sends this node's addresses to all known nodes after each change, and logs a warning if no other
    /// member can be reached. It never returns.
    pub fn keep_in_touch(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut changes = self.dialer.endpoint.book.changes();
            let mut ticks = aspen_raft::ticks::every(Duration::from_millis(LOST_CHECK_INTERVAL_MS));
            let mut announcers: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
            let mut trouble = None;
            let mut unseen = LogThrottle::default();
            let mut pause = Duration::ZERO;
            loop {
                let known: Vec<NodeId> =
                    self.dialer.endpoint.book.all().into_iter().map(|peer| peer.node_id).collect();
                announcers.retain(|node_id, _| known.contains(node_id));
                for node_id in known {
                    announcers.entry(node_id).or_insert_with(|| {
                        let announcer = self.clone();
                        AbortOnDropHandle::new(tokio::spawn(async move {
                            tokio::time::sleep(pause).await;
                            announcer.keep_announcing(node_id).await;
                        }))
                    });
                }
                // From now on, pause before the first announcement to each newly known node. This node learns
                // of a joining node a moment before that node learns of this one, so an immediate
                // announcement would come too early.
                pause = Duration::from_millis(HELLO_RETRY_INTERVAL_MS);
                tokio::select! {
                    _ = changes.changed() => {}
                    _ = ticks.tick() => {
                        if let Err(error) = self.left_by_its_address()
                            && unseen.note(Instant::now()).is_some()
                        {
                            tracing::warn!("cannot check whether the machine still has the address in iroh_addr, because no socket can be opened: {error}");
                        }
                        let now = self.what_keeps_it_from_all_others();
                        match &now {
                            Some(message) if trouble.is_none() => tracing::warn!("{message}"),
                            None if trouble.is_some() => tracing::info!("other nodes can be reached again"),
                            _ => {}
                        }
                        trouble = now;
                    }
                }
            }
        })
    }

    async fn keep_announcing(&self, node_id: NodeId) {
        let mut moves = self.dialer.endpoint.own_moves();
        let mut changes = self.dialer.endpoint.book.changes();
        loop {
            let Some(peer) = self.dialer.endpoint.book.lookup(node_id) else { return };
            let own = self.dialer.endpoint.own_peer().info;
            if self.dialer.links.is_announced(peer.info.public_key, &own) {
                moves.next().await;
                continue;
            }
            match self.dialer.say_hello(&peer).await {
                // Ask the members for everyone's current addresses, because other nodes may have moved while
                // this node was out of contact. If two nodes have both moved, the one that announces itself
                // later learns the other's new address in this way.
                Ok(()) => self.dialer.endpoint.book.have_members_asked(),
                // The peer has refused the hello, so dial it again only after this node's or the peer's
                // addresses have changed. The peer sends a hello itself once it knows this node.
                Err(error) if error.is_refusal() => {
                    tracing::debug!(peer = %node_id, "could not announce this node's addresses to node {node_id}: {error}");
                    tokio::select! {
                        _ = moves.next() => {}
                        () = known_otherwise(&peer, &mut changes, self.dialer.book()) => {}
                    }
                }
                Err(error) => {
                    tracing::debug!(peer = %node_id, "could not announce this node's addresses to node {node_id}: {error}");
                    tokio::time::sleep(Duration::from_millis(HELLO_RETRY_INTERVAL_MS)).await;
                }
            }
        }
    }

    /// If this node is cut off from all other nodes, returns a message with the cause and what an operator
    /// can do about it. Otherwise returns `None`.
    pub(crate) fn what_keeps_it_from_all_others(&self) -> Option<String> {
        self.left_by_its_address().unwrap_or(None).or_else(|| self.lost())
    }

    /// Returns a message for the operator if the machine no longer has the IP address in the setting
    /// `iroh_addr`. The endpoint stays bound to that address, and does not follow the machine to a new one.
    /// Fails if the check itself cannot be made.
    pub(crate) fn left_by_its_address(&self) -> io::Result<Option<String>> {
        let addr = self.dialer.endpoint.reach.bind_addr;
        if self.dialer.endpoint.reach.paths == Paths::Relay || addr.ip().is_unspecified() {
            return Ok(None);
        }
        left_by(addr, UdpSocket::bind((addr.ip(), 0)).map(drop))
    }

    /// Returns an error message if all other members have been unreachable for `LOST_AFTER_MS`.
    fn lost(&self) -> Option<String> {
        let members = self.dialer.endpoint.book.members();
        let mut shortest = None;
        let mut locations = Vec::new();
        for node_id in members {
            let Peer { info, .. } = self.dialer.endpoint.book.lookup(node_id)?;
            if self.dialer.is_connected(info.public_key) {
                return None;
            }
            let lost = self.dialer.links.failures.lost_for(node_id)?;
            shortest = Some(shortest.map_or(lost, |shortest: Duration| shortest.min(lost)));
            locations.push(format!("node {node_id} at {}", addresses(&info)));
        }
        let lost_for = human(shortest.filter(|time| time.as_millis() >= u128::from(LOST_AFTER_MS))?);
        Some(format!(
            "no other member has been reachable for {lost_for} at its last known address: {}. Start them, or check the network. If they have all moved, see docs/operating/network.md",
            locations.join("; ")
        ))
    }
}

/// Waits until the address book's entry for `peer` has another key or other addresses.
async fn known_otherwise(peer: &Peer, changes: &mut tokio::sync::watch::Receiver<()>, book: &AddressBook) {
    let before = &peer.info;
    loop {
        let is_same =
            |info: &NodeInfo| info.addresses == before.addresses && info.public_key == before.public_key;
        if !book.lookup(peer.node_id).is_some_and(|now| is_same(&now.info)) {
            return;
        }
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Interprets `opened`, the result of a test bind to the IP address of `addr`. Returns a message for the
/// operator on `AddrNotAvailable`, which means that the machine lacks the address. Any other error, such as
/// too many open files, says nothing about the address and is passed on.
fn left_by(addr: SocketAddr, opened: io::Result<()>) -> io::Result<Option<String>> {
    let (ip, port) = (addr.ip(), addr.port());
    match opened {
        Ok(()) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(Some(format!(
            "the machine no longer has the address {ip} that iroh_addr names, so no other node can be reached: set it to the new address, or to 0.0.0.0:{port}, which follows the machine's addresses, and restart this node"
        ))),
        Err(error) => Err(error),
    }
}

fn addresses(info: &NodeInfo) -> String {
    let mut addresses: Vec<String> = info.addresses.iter().map(ToString::to_string).collect();
    addresses.extend(info.relay_url.iter().map(|relay| format!("the relay {relay}")));
    if addresses.is_empty() { "no known address".to_owned() } else { addresses.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_the_machine_does_not_have_is_lost() {
        // For documentation: no machine has it.
        let addr: SocketAddr = "192.0.2.1:4601".parse().unwrap();
        let message = left_by(addr, UdpSocket::bind(addr).map(drop)).unwrap().unwrap();
        assert!(message.contains("no longer has the address 192.0.2.1"), "{message}");
        assert!(message.contains("0.0.0.0:4601"), "{message}");
        assert_eq!(left_by(addr, Ok(())).unwrap(), None);
        for error in [rustix::io::Errno::MFILE, rustix::io::Errno::ACCESS, rustix::io::Errno::NOBUFS] {
            assert_eq!(left_by(addr, Err(error.into())).unwrap_err().kind(), io::Error::from(error).kind());
        }
    }
}
