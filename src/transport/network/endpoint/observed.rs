//! Tracks the addresses from which other members see this endpoint's packets arrive. Behind NAT these are the
//! router's addresses, which the node cannot discover by itself.
//!
//! iroh offers these addresses to its peers as candidates for hole punching.
//!
//! # Invariants
//!
//! - At most one NAT address is kept for each member: the latest that it has reported.
//! - At most `OBSERVED_MAX_COUNT` NAT addresses are advertised. The choice does not depend on the order of
//!   the reports, so a repeated report changes nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;

use aspen_model::NodeId;
use aspen_store::mutex::lock;
use iroh::endpoint::Connection;
use iroh::{Endpoint, TransportAddr};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::network::interfaces;
use crate::wire::messages::PEER_ADDRESSES_MAX_COUNT;

/// The maximum number of NAT addresses that this node advertises to its peers. An ordinary NAT has one for
/// each uplink. A symmetric NAT shows each member a different address, which no other member can use, so
/// advertising more would not help.
const OBSERVED_MAX_COUNT: usize = 4;

/// The maximum length of `Seen::local`, the list of this machine's own addresses at which members have seen
/// it. The limit leaves space for the NAT addresses, so that both lists always fit into the node's announced
/// addresses.
const LOCAL_MAX_COUNT: usize = PEER_ADDRESSES_MAX_COUNT - OBSERVED_MAX_COUNT;

/// The source addresses that members see on this endpoint's packets, split into NAT addresses and this
/// machine's own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// The reported addresses that belong to NAT routers. This node advertises them to its peers.
    pub(super) external: BTreeSet<SocketAddr>,
    /// The reported addresses that belong to this machine, the most recently reported first. The machine may
    /// no longer have some of them.
    pub(super) local: Vec<SocketAddr>,
}

/// Collects the addresses at which members report seeing this endpoint, and has iroh advertise those that
/// belong to a NAT router.
#[derive(Debug)]
pub(crate) struct ObservedAddresses {
    endpoint: Endpoint,
    reports: Mutex<BTreeMap<NodeId, SocketAddr>>,
    seen: watch::Sender<Seen>,
    _advertising: AbortOnDropHandle<()>,
}

impl ObservedAddresses {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        let (seen, changes) = watch::channel(Seen::default());
        let _advertising = AbortOnDropHandle::new(tokio::spawn(advertise(endpoint.clone(), changes)));
        Self { endpoint, reports: Mutex::default(), seen, _advertising }
    }

    /// Returns the NAT routers' addresses that this node advertises. The set is empty if the node is not
    /// behind NAT.
    pub(crate) fn get(&self) -> BTreeSet<SocketAddr> {
        self.seen.borrow().external.clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Seen> {
        self.seen.subscribe()
    }

    /// Records that the member `by` sees this endpoint's packets arrive from `addr`.
    ///
    /// If `addr` is a NAT address that no member has reported before, the other members' reports may be
    /// outdated. `is_current` must say whether a member can still update its report. The reports of those
    /// that cannot are then dropped.
    pub(crate) fn note(&self, by: NodeId, addr: SocketAddr, is_current: impl Fn(NodeId) -> bool) {
        let mut reports = lock(&self.reports);
        let mut seen = self.seen.borrow().clone();
        let is_new = !reports.values().any(|known| *known == addr);
        let is_bound = self.endpoint.bound_sockets().iter().any(|own| own.port() == addr.port());
        let is_local = is_bound && interfaces::has(addr.ip());
        if is_local || is_new && self.endpoint.addr().ip_addrs().any(|own| *own == addr) {
            reports.remove(&by);
            seen.local.retain(|known| *known != addr);
            seen.local.insert(0, addr);
            seen.local.truncate(LOCAL_MAX_COUNT);
        } else {
            reports.retain(|node_id, _| !is_new || is_current(*node_id));
            reports.insert(by, addr);
        }
        seen.external = choose(&reports);
        self.seen.send_if_modified(|before| std::mem::replace(before, seen.clone()) != seen);
    }

    /// Stops advertising those of `addresses` that only outdated reports give as this endpoint's own. Call it
    /// with a peer's addresses, because iroh never dials an address of its own, and a provider can give this
    /// router's former address to the peer's router. `is_current` is as for `note`.
    pub(crate) fn give_up(&self, addresses: &[SocketAddr], is_current: impl Fn(NodeId) -> bool) {
        let mut reports = lock(&self.reports);
        reports.retain(|node_id, addr| !addresses.contains(addr) || is_current(*node_id));
        let external = choose(&reports);
        self.seen
            .send_if_modified(|seen| std::mem::replace(&mut seen.external, external.clone()) != external);
    }
}

/// Returns up to `OBSERVED_MAX_COUNT` of the reported addresses, preferring those that the most members have
/// reported.
fn choose(reports: &BTreeMap<NodeId, SocketAddr>) -> BTreeSet<SocketAddr> {
    let mut counts: BTreeMap<SocketAddr, usize> = BTreeMap::new();
    for addr in reports.values() {
        *counts.entry(*addr).or_default() += 1;
    }
    let mut ranked: Vec<_> = counts.into_iter().collect();
    ranked.sort_by_key(|(_, count)| Reverse(*count));
    ranked.into_iter().take(OBSERVED_MAX_COUNT).map(|(addr, _)| addr).collect()
}

async fn advertise(endpoint: Endpoint, mut changes: watch::Receiver<Seen>) {
    let mut before = BTreeSet::new();
    while changes.changed().await.is_ok() {
        let now = changes.borrow_and_update().external.clone();
        for addr in before.difference(&now) {
            endpoint.remove_external_addr(addr).await;
        }
        for addr in now.difference(&before) {
            endpoint.add_external_addr(*addr).await;
        }
        before = now;
    }
}

/// Returns the peer's address on the connection's selected path, and the number of datagrams received on that
/// path. Returns `None` if the path is relayed, or if the address is loopback or IPv6 link-local, and so
/// useless to a third machine.
pub(crate) fn observe(connection: &Connection) -> Option<(SocketAddr, u64)> {
    let paths = connection.paths();
    let path = paths.iter().find(|path| path.is_selected())?;
    let TransportAddr::Ip(addr) = *path.remote_addr() else { return None };
    let is_link_local = matches!(addr, SocketAddr::V6(addr) if addr.ip().is_unicast_link_local());
    (!addr.ip().is_loopback() && !is_link_local).then(|| (addr, path.stats().udp_rx.datagrams))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_that_most_members_see_are_advertised_up_to_the_limit() {
        let addr = |port: u16| SocketAddr::from(([192, 0, 2, 1], port));
        let reports = (1..).map(NodeId).zip([6, 5, 4, 3, 2, 1, 6].map(addr)).collect();
        assert_eq!(choose(&reports), [1, 2, 3, 6].map(addr).into());
    }
}
