//! Gathers the facts about this node's line to the Internet, from which a doctor decides whether the node
//! finds the others again after a router's reconnect.

mod open_ports;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aspen_model::{Peer, PublicKey};
use aspen_service::doctor::{BehindNat, Contact};
use aspen_transport::Dialer;
use aspen_transport::network::interfaces;

pub use self::open_ports::OpenPorts;
use self::open_ports::{PROBE_TIMEOUT_MS, Target};

/// The most addresses of interfaces that a node reports to `aspen doctor`. A Kubernetes node can have one for
/// every service.
const LOCAL_IPS_MAX_COUNT: usize = 16;

/// The most private addresses of another node that are probed. Machines rarely have more networks.
const PRIVATE_MAX_COUNT: usize = 4;

/// Describes this node's line, if the node is behind a router. It is if it announces an address that none of
/// its interfaces has, or if its IPv6 prefix can change. `fixed` are the IP addresses in the setting `peers`.
pub(crate) async fn describe(
    dialer: &Dialer,
    ports: &OpenPorts,
    fixed: &[(PublicKey, SocketAddr)],
) -> Option<BehindNat> {
    let mut local_ips = interfaces::most_reachable(usize::MAX);
    let mut changing_ips = interfaces::with_changing_prefix();
    let own = dialer.endpoint.own_peer().info;
    let is_local = |ip: IpAddr| ip.is_loopback() || local_ips.contains(&ip.to_canonical());
    let routed: Vec<_> = own.addresses.iter().filter(|addr| !is_local(addr.ip())).collect();
    // A node that has needed neither a relay nor a name is probably in a data centre, whose prefix stays.
    let is_at_home = !changing_ips.is_empty() && (own.relay_url.is_some() || dialer.book().has_host_names());
    if local_ips.is_empty() || routed.is_empty() && !is_at_home {
        return None;
    }
    local_ips.retain(|ip| !changing_ips.contains(ip));
    local_ips.truncate(LOCAL_IPS_MAX_COUNT);
    changing_ips.truncate(LOCAL_IPS_MAX_COUNT);
    let others: Vec<_> =
        dialer.book().all().iter().filter_map(|peer| Other::of(peer, dialer, fixed)).collect();
    // A node that is down would count as closed for a while after its return.
    let connected = others.iter().filter(|other| dialer.is_connected(other.key));
    let limit = Duration::from_millis(PROBE_TIMEOUT_MS);
    let probe = |target: &Target| dialer.endpoint.is_open(target.key, target.addr, limit);
    let targets = connected.flat_map(Other::targets).collect();
    let open = ports.among(targets, probe).await;
    Some(BehindNat {
        local_ips,
        changing_ips,
        changes_port: !routed.is_empty()
            && !routed.iter().any(|addr| dialer.endpoint.listens_on(addr.port())),
        contacts: others.iter().flat_map(|other| other.contacts(&open)).collect(),
    })
}

/// The addresses that this node knows for another node.
struct Other {
    key: PublicKey,
    /// What its host names in the setting `peers` resolve to.
    named: Vec<SocketAddr>,
    /// Its IP addresses in that setting.
    fixed: Vec<SocketAddr>,
    /// The addresses that it announces itself.
    announced: Vec<SocketAddr>,
}

impl Other {
    /// Returns `None` for a node that has sent no hello.
    fn of(peer: &Peer, dialer: &Dialer, fixed: &[(PublicKey, SocketAddr)]) -> Option<Self> {
        let key = peer.info.public_key;
        Some(Self {
            key,
            named: dialer.book().named_addresses(&key),
            fixed: fixed.iter().filter(|(owner, _)| *owner == key).map(|(_, addr)| *addr).collect(),
            announced: dialer.book().heard_of(peer.node_id)?.addresses,
        })
    }

    /// The addresses to probe. Those from the settings count even if they are not announced, because a node
    /// whose paths all use IPv6 never learns its router's IPv4 address. An answer at a private address shows
    /// that the two nodes share a network.
    fn targets(&self) -> BTreeSet<Target> {
        let announced: BTreeSet<_> = self.announced.iter().map(SocketAddr::ip).collect();
        let private = self.announced.iter().filter(|addr| interfaces::is_private(addr.ip()));
        let addresses = self.named.iter().chain(&self.fixed).chain(private.take(PRIVATE_MAX_COUNT));
        addresses.map(|addr| Target { key: self.key, addr: *addr, announced: announced.clone() }).collect()
    }

    /// The addresses that are `open`, and those from the settings that the node announces. Any other is
    /// mistyped, outdated or in another network.
    fn contacts(&self, open: &BTreeSet<Target>) -> Vec<Contact> {
        let contact = |target: Target| {
            let is_listed = self.named.contains(&target.addr) || self.fixed.contains(&target.addr);
            let is_announced = self.announced.contains(&target.addr);
            let is_open = open.contains(&target);
            let contact = Contact { key: self.key, addr: target.addr, is_announced, is_open };
            (is_open || is_listed && is_announced).then_some(contact)
        };
        self.targets().into_iter().filter_map(contact).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unannounced_name_and_an_unlisted_private_address_count_only_if_they_answer() {
        let private = SocketAddr::from(([10, 0, 0, 2], 4601));
        let router = SocketAddr::from(([192, 0, 2, 2], 4601));
        let announced = vec![private, "[2001:db8::2]:4601".parse().unwrap()];
        let other = Other { key: PublicKey([2; 32]), named: vec![router], fixed: Vec::new(), announced };
        assert_eq!(other.contacts(&BTreeSet::new()), []);
        let open = |addr, is_announced| Contact { key: other.key, addr, is_announced, is_open: true };
        assert_eq!(other.contacts(&other.targets()), [open(private, true), open(router, false)]);
    }
}
