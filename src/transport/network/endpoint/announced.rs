//! Chooses the addresses that this node announces to its peers: in its hello (the first message of a
//! connection), in tickets and in mDNS. The membership also gets the node's addresses from these.
//!
//! A machine that runs containers has hundreds of addresses, of which perhaps one is reachable from outside.
//! So each address is classified by [`Kind`], and only the addresses of the most reachable kind are
//! announced. An address of another kind is added if members use it, or if the operator names its interface.
//! A floating address, such as a virtual IP, is never added that way, because it may move to another machine
//! or go away.
//!
//! # Invariants
//!
//! - At most [`PEER_ADDRESSES_MAX_COUNT`] addresses are announced. Other nodes refuse a ticket with more.
//! - If all addresses fit within the limit, their order does not depend on which of them members use. So a
//!   switch to another path does not change the announcement, and causes no new hello.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::observed::Seen;
use crate::network::interfaces::networks::{Network, Networks};
use crate::network::interfaces::{Address, Kind};
use crate::wire::messages::PEER_ADDRESSES_MAX_COUNT;

/// Returns the addresses that this node should announce to its peers. It chooses from these, and leaves out
/// those that `networks` forbids:
///
/// - `bound`: the addresses of this node's sockets.
/// - `addresses`: the addresses of the machine's interfaces.
/// - `seen`: the addresses from which other members see this node's packets arrive.
pub(super) fn choose(
    bound: &[SocketAddr],
    addresses: &[Address],
    networks: &Networks,
    seen: &Seen,
) -> Vec<SocketAddr> {
    let rules = networks.resolve(addresses);
    let mut usable: Vec<_> =
        addresses.iter().filter_map(|own| Some((on_wildcard(bound, own.net.addr())?, own))).collect();
    let mut local: Vec<_> = bound.iter().copied().filter(|addr| !addr.ip().is_unspecified()).collect();
    if usable.is_empty() {
        let loopback: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        local.extend(loopback.into_iter().find_map(|ip| on_wildcard(bound, ip)));
    }
    local.retain(|addr| rules.permits(addr.ip()));
    usable.retain(|(addr, _)| rules.permits(addr.ip()));
    let best = usable.iter().map(|(_, own)| own.kind).min();
    usable.retain(|(addr, own)| {
        let is_named =
            networks.allow.iter().any(|it| matches!(it, Network::Interface(name) if *name == own.interface));
        Some(own.kind) == best || own.kind != Kind::Floating && (is_named || seen.local.contains(addr))
    });
    if seen.external.len() + usable.len() > PEER_ADDRESSES_MAX_COUNT {
        local.extend(rank(&usable, seen));
    } else {
        local.extend(usable.iter().map(|(addr, _)| *addr).collect::<BTreeSet<_>>());
    }
    let external = seen.external.iter().copied().filter(|addr| !rules.denies(addr.ip()));
    let mut taken = BTreeSet::new();
    external.chain(local).filter(|addr| taken.insert(*addr)).take(PEER_ADDRESSES_MAX_COUNT).collect()
}

/// Returns the socket address at which this node listens on `ip`, if `bound` has a wildcard socket of the
/// same IP version. The result is `ip` with that socket's port.
pub(super) fn on_wildcard(bound: &[SocketAddr], ip: IpAddr) -> Option<SocketAddr> {
    let socket = bound.iter().find(|addr| addr.ip().is_unspecified() && addr.is_ipv4() == ip.is_ipv4())?;
    Some(SocketAddr::new(ip, socket.port()))
}

/// Sorts addresses by preference: first those that members use, then the source addresses of the default
/// routes. Within each group it alternates between interfaces, so that an interface with many addresses does
/// not displace the others.
fn rank(usable: &[(SocketAddr, &Address)], seen: &Seen) -> Vec<SocketAddr> {
    let mut turns = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for (addr, own) in usable {
        let turn = turns.entry((&own.interface, addr.is_ipv4())).or_default();
        *turn += 1;
        ranked.push(((!seen.local.contains(addr), !own.is_default, *turn), *addr));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, addr)| addr).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announced(addresses: &[Address], allow: &str, deny: &str, seen: &str) -> Vec<String> {
        let list = |text: &str| text.split_whitespace().map(|network| network.parse().unwrap()).collect();
        let networks = Networks { allow: list(allow), deny: list(deny) };
        let local = seen.split_whitespace().map(|ip| SocketAddr::new(ip.parse().unwrap(), 1)).collect();
        let chosen =
            choose(&["0.0.0.0:1".parse().unwrap()], addresses, &networks, &Seen { local, ..Seen::default() });
        chosen.iter().map(|addr| addr.ip().to_string()).collect()
    }

    #[test]
    fn the_best_permitted_addresses_are_announced() {
        let host = [
            Address::example("eth0", "10.0.0.2/24", Kind::Own),
            Address::example("eth0", "10.0.0.9/32", Kind::Floating),
            Address::example("eth0", "fd00::2/64", Kind::Own),
            Address::example("wg0", "10.1.0.2/24", Kind::Own),
            Address::example("docker0", "172.17.0.1/16", Kind::Container),
        ];
        for (allow, deny, seen, expected) in [
            ("", "", "", "10.0.0.2 10.1.0.2"),
            ("", "", "10.0.0.9 172.17.0.1", "10.0.0.2 10.1.0.2 172.17.0.1"),
            ("wg*", "", "10.0.0.2", "10.1.0.2"),
            ("10.0.0.0/8", "wg0", "", "10.0.0.2"),
            ("eth0 docker0", "", "", "10.0.0.2 172.17.0.1"),
            ("", "10.0.0.0/8", "", "172.17.0.1"),
            ("wg", "", "", ""),
        ] {
            assert_eq!(announced(&host, allow, deny, seen).join(" "), expected, "{allow}; {deny}; {seen}");
        }
        assert_eq!(announced(&[], "", "", ""), ["127.0.0.1"]);
    }

    #[test]
    fn an_interface_with_hundreds_of_addresses_displaces_no_other() {
        let mut host: Vec<_> =
            (1..250).map(|n| Address::example("eth0", &format!("10.{n}.0.2/16"), Kind::Own)).collect();
        host.push(Address::example("eth1", "192.168.7.11/24", Kind::Own));
        host.push(Address { is_default: true, ..Address::example("eth2", "203.0.113.9/32", Kind::Own) });
        let chosen = announced(&host, "", "", "10.200.0.2");
        assert_eq!(chosen.len(), PEER_ADDRESSES_MAX_COUNT);
        assert_eq!(chosen[..4], ["10.200.0.2", "203.0.113.9", "10.1.0.2", "192.168.7.11"]);
    }
}
