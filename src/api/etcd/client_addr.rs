//! Chooses the address to give a client for a member that advertises no client URL.

use std::net::{IpAddr, SocketAddr};

use aspen_model::Member;

/// Chooses the address at which a client can reach `member`. `own` is this node's own member, and `local` is
/// the IP address on which this node accepted the client's connection.
pub(super) fn client_addr(
    member: &Member,
    own: Option<&Member>,
    local: Option<IpAddr>,
) -> Option<SocketAddr> {
    let listens = member.http_addr?;
    if !listens.ip().is_unspecified() {
        return Some(listens);
    }
    let ips = |member: &Member| member.addresses.iter().map(SocketAddr::ip).collect::<Vec<_>>();
    // A member that listens on `[::]` accepts both IP versions, but one on `0.0.0.0` accepts only IPv4. For
    // the latter, even `local` is unusable if it is IPv6: the client then connected through another of this
    // node's listening sockets.
    let is_served = |ip: &IpAddr| ip.is_ipv4() || listens.is_ipv6();
    let ip = match local.filter(is_served) {
        Some(local) if own.is_some_and(|own| own.node_id == member.node_id) => local,
        _ => {
            let candidates = ips(member).into_iter().filter(is_served);
            nearest(candidates, &own.map(ips).unwrap_or_default(), local)?
        }
    };
    Some(SocketAddr::new(ip, listens.port()))
}

/// Whether `member` listens on a loopback address and port that another member also uses on its own machine.
/// A client that connects there might reach the wrong member. This is common, because members use the same
/// port by default.
pub(super) fn shares_loopback(member: &Member, members: &[Member]) -> bool {
    let is_loopback = |addr: &SocketAddr| addr.ip().to_canonical().is_loopback();
    let Some(addr) = member.http_addr.filter(is_loopback) else { return false };
    let others = members.iter().filter(|other| other.node_id != member.node_id);
    // A member that listens on a non-loopback address usually serves the same port on loopback too.
    others
        .filter_map(|other| other.http_addr)
        .any(|other| other == addr || (other.port() == addr.port() && !is_loopback(&other)))
}

/// Returns the candidate address that is most likely to be in the client's network. `own` lists this
/// machine's addresses, and `local` is the address to which the client connected.
fn nearest(
    candidates: impl Iterator<Item = IpAddr>,
    own: &[IpAddr],
    local: Option<IpAddr>,
) -> Option<IpAddr> {
    // If the client is on this machine, it can use all of this machine's networks. Otherwise only the network
    // of `local` is known to work.
    let networks =
        local.filter(|local| !local.is_loopback()).map_or_else(|| own.to_vec(), |local| vec![local]);
    candidates.max_by_key(|ip| {
        let shared_bits = networks.iter().filter_map(|network| common_prefix_bits(*ip, *network)).max();
        // Avoid a candidate that is also one of this machine's addresses. An address that two machines share
        // belongs to a local bridge, such as Docker's.
        (
            !ip.is_loopback(),
            !own.contains(ip),
            ip.is_ipv4() == local.is_none_or(|local| local.is_ipv4()),
            shared_bits,
        )
    })
}

fn common_prefix_bits(a: IpAddr, b: IpAddr) -> Option<u32> {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        (IpAddr::V6(a), IpAddr::V6(b)) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::{NodeId, Role};

    use super::*;

    fn member(id: u64, listens: &str, ips: &[&str]) -> Member {
        let mut member = Member::default();
        member.node_id = NodeId(id);
        member.role = Role::Follower;
        member.addresses = ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 4601)).collect();
        member.http_addr = Some(listens.parse().unwrap());
        member
    }

    #[test]
    fn a_loopback_address_is_shared_only_if_another_member_may_answer_there() {
        for (listens, other, is_shared) in [
            ("127.0.0.1:4600", "127.0.0.1:4600", true),
            ("127.0.0.1:4600", "0.0.0.0:4600", true),
            ("127.0.0.1:4600", "127.0.0.1:4610", false),
            ("127.0.0.1:4600", "127.0.0.2:4600", false),
            ("0.0.0.0:4600", "0.0.0.0:4600", false),
        ] {
            let members = [member(1, listens, &[]), member(2, other, &[])];
            assert_eq!(shares_loopback(&members[0], &members), is_shared, "{listens} beside {other}");
        }
    }

    #[test]
    fn a_wildcard_becomes_the_members_address_in_the_clients_network() {
        let own = member(1, "0.0.0.0:2379", &["10.0.0.1", "172.17.0.1", "192.0.2.1"]);
        let ips = ["10.0.0.2", "172.17.0.1", "192.0.2.200", "2001:db8::2"];
        let (v4, v6) = (member(2, "0.0.0.0:2380", &ips), member(3, "[::]:2381", &ips));
        for (member, local, expected) in [
            (&own, "192.0.2.1", Some("192.0.2.1:2379")),
            (&own, "127.0.0.1", Some("127.0.0.1:2379")),
            (&v4, "192.0.2.1", Some("192.0.2.200:2380")),
            (&v4, "10.0.0.1", Some("10.0.0.2:2380")),
            (&v4, "127.0.0.1", Some("10.0.0.2:2380")),
            (&v6, "10.0.0.1", Some("10.0.0.2:2381")),
            (&v6, "2001:db8::1", Some("[2001:db8::2]:2381")),
            (&member(4, "0.0.0.0:2379", &["2001:db8::4"]), "10.0.0.1", None),
            (&member(5, "198.51.100.5:2379", &ips), "10.0.0.1", Some("198.51.100.5:2379")),
        ] {
            let chosen = client_addr(member, Some(&own), Some(local.parse().unwrap()));
            assert_eq!(
                chosen.map(|addr| addr.to_string()).as_deref(),
                expected,
                "{} at {local}",
                member.node_id
            );
        }
    }
}
