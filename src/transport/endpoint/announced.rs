//! The addresses that this node announces in hellos, tickets and mDNS, and through those in the membership.
//!
//! A host of containers has hundreds of addresses, of which perhaps one leads to it. Those under which members see this
//! node come first. The others are ranked by their interfaces, because a new node has no member to report on it.
//!
//! # Invariants
//! - At most [`PEER_ADDRESSES_MAX_COUNT`] are announced. Other nodes refuse a ticket with more.
//! - Addresses that all fit are not ranked, so a change of the path in use causes no hello.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use futures::StreamExt;
use iroh::{Endpoint, Watcher};
use netdev::Interface;
use netdev::ipnet::IpNet;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::observed::Seen;
use crate::wire::messages::PEER_ADDRESSES_MAX_COUNT;

/// Returns the announced addresses, and the task that keeps them current.
pub(super) async fn start(
    endpoint: Endpoint,
    bind_addr: SocketAddr,
    mut seen: watch::Receiver<Seen>,
) -> (watch::Receiver<Vec<SocketAddr>>, AbortOnDropHandle<()>) {
    let mut moves = endpoint.watch_addr().stream_updates_only();
    let (sender, announced) = watch::channel(choose(&endpoint, bind_addr, Seen::default()).await);
    let task = tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(_) = moves.next() => {}
                Ok(()) = seen.changed() => {}
                else => return,
            }
            let seen = seen.borrow_and_update().clone();
            let chosen = choose(&endpoint, bind_addr, seen).await;
            sender.send_if_modified(|before| std::mem::replace(before, chosen.clone()) != chosen);
        }
    });
    (announced, AbortOnDropHandle::new(task))
}

async fn choose(endpoint: &Endpoint, bind_addr: SocketAddr, seen: Seen) -> Vec<SocketAddr> {
    let mut local: Vec<SocketAddr> = if bind_addr.ip().is_unspecified() {
        endpoint.addr().ip_addrs().copied().collect()
    } else {
        endpoint.bound_sockets()
    };
    local.retain(|addr| !seen.external.contains(addr));
    if seen.external.len() + local.len() > PEER_ADDRESSES_MAX_COUNT {
        let interfaces = tokio::task::spawn_blocking(netdev::get_interfaces).await.unwrap_or_default();
        let ranks = rank(&interfaces);
        // An address of no interface sorts first: it is the public one that a relay has seen.
        local.sort_by_key(|addr| (!seen.local.contains(addr), ranks.get(&addr.ip())));
    }
    seen.external.into_iter().chain(local).take(PEER_ADDRESSES_MAX_COUNT).collect()
}

/// How unlikely other machines are to reach an address. Earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Its position on its interface, so that one interface with many addresses does not displace the others.
    position: usize,
    lacks_default_route: bool,
    looks_internal: bool,
    /// A machine's own interfaces are created before those of its containers.
    interface_index: u32,
}

fn rank(interfaces: &[Interface]) -> BTreeMap<IpAddr, Rank> {
    let mut ranks = BTreeMap::new();
    for interface in interfaces {
        let v4: Vec<IpNet> = interface.ipv4.iter().copied().map(IpNet::from).collect();
        let v6 = interface.ipv6.iter().filter(|net| !net.addr().is_unicast_link_local());
        for mut nets in [v4, v6.copied().map(IpNet::from).collect()] {
            nets.sort_by_key(looks_internal);
            for (position, net) in nets.iter().enumerate() {
                ranks.entry(net.addr()).or_insert(Rank {
                    position,
                    lacks_default_route: !interface.default,
                    looks_internal: looks_internal(net),
                    interface_index: interface.index,
                });
            }
        }
    }
    ranks
}

/// Whether an address is the first of its network, as a container bridge's is, or the only one, as a virtual IP is.
fn looks_internal(net: &IpNet) -> bool {
    match net {
        IpNet::V4(net) => (net.addr() & net.hostmask()).to_bits() <= 1,
        IpNet::V6(net) => (net.addr() & net.hostmask()).to_bits() <= 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interface(index: u32, nets: impl IntoIterator<Item = String>) -> Interface {
        let ipv4 = nets.into_iter().map(|net| net.parse().unwrap()).collect();
        Interface { index, ipv4, ..Interface::dummy() }
    }

    #[test]
    fn the_machines_networks_rank_above_hundreds_of_bridges_and_virtual_ips() {
        let mut interfaces: Vec<_> = (3..250).map(|n| interface(n, [format!("10.{n}.0.1/16")])).collect();
        let virtual_ips = (1..250).map(|n| format!("10.0.0.{n}/32"));
        interfaces.extend([
            interface(2, ["192.168.2.1/24".to_owned()]),
            interface(300, virtual_ips.chain(["192.168.7.11/24".to_owned()])),
            Interface { default: true, ..interface(301, ["203.0.113.9/32".to_owned()]) },
        ]);
        let ranked: BTreeMap<_, _> = rank(&interfaces).into_iter().map(|(ip, rank)| (rank, ip)).collect();
        let best: Vec<String> = ranked.values().take(3).map(ToString::to_string).collect();
        assert_eq!(best, ["203.0.113.9", "192.168.7.11", "192.168.2.1"]);
    }
}
