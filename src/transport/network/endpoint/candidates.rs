//! Chooses the candidates: the addresses of this machine that iroh offers to peers for hole punching.
//!
//! Candidates cost traffic. Every peer probes all of them after each new connection, and a distant peer also
//! probes them once a minute. So unused private addresses are offered only while some connection lacks a
//! direct path.
//!
//! # Invariants
//!
//! No private address is offered before a connection needs it. Offering it first and withdrawing it later
//! would not work, because iroh already sends the current candidates with each handshake.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use iroh::endpoint::{Connection, LocalTransportAddr};

use crate::network::interfaces::is_private;

/// The local address of a connection's direct path, if it has one.
pub(super) fn local_ip(connection: &Connection) -> Option<IpAddr> {
    let paths = connection.paths();
    let path = paths.iter().filter(|path| path.is_ip()).max_by_key(|path| path.is_selected())?;
    match (path.local_addr(), path.remote_addr()) {
        (LocalTransportAddr::Ip(Some(ip)), _) => Some(ip.to_canonical()),
        (_, iroh::TransportAddr::Ip(remote)) => crate::network::interfaces::source_for(remote.ip()),
        _ => None,
    }
}

/// Chooses which of this machine's addresses, `all`, to offer to peers for hole punching. Offers all of them
/// if some connection lacks a direct path. Otherwise offers the public ones, and falls back to private ones
/// only if iroh would have no address for its open connections.
///
/// `used` has the [`local_ip`] of each connection, which is `None` without a direct path. `external` has the
/// addresses that iroh offers in any case.
pub(super) fn choose(
    all: &BTreeSet<SocketAddr>,
    used: &BTreeSet<Option<IpAddr>>,
    external: &BTreeSet<SocketAddr>,
) -> BTreeSet<SocketAddr> {
    if used.contains(&None) {
        return all.clone();
    }
    let public: BTreeSet<_> = all.iter().copied().filter(|addr| !is_private(addr.ip())).collect();
    if used.is_empty() || !public.is_empty() || !external.is_empty() {
        return public;
    }
    // No public address is available, so offer private ones. Without any candidate, iroh would attempt hole
    // punching ten times a second.
    let working: BTreeSet<_> = all.iter().copied().filter(|addr| used.contains(&Some(addr.ip()))).collect();
    if working.is_empty() { all.clone() } else { working }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_addresses_are_offered_only_while_they_may_be_needed() {
        let addrs = |ips: &str| -> BTreeSet<_> {
            ips.split_whitespace().map(|ip| SocketAddr::new(ip.parse().unwrap(), 1)).collect()
        };
        for (all, used, external, expected) in [
            ("10.0.0.1 fd00::1", "", "", ""),
            ("10.0.0.1 192.0.2.1", "", "", "192.0.2.1"),
            ("10.0.0.1 fd00::1", "10.0.0.1 relay", "192.0.2.1", "10.0.0.1 fd00::1"),
            ("10.0.0.1 fd00::1", "10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1 fd00::1", "10.0.0.1", "192.0.2.1", ""),
            ("100.64.0.1 192.0.2.1", "100.64.0.1 192.0.2.1", "", "192.0.2.1"),
            ("10.0.0.2", "10.0.0.1", "", "10.0.0.2"),
        ] {
            let used = used.split_whitespace().map(|ip| ip.parse().ok()).collect();
            assert_eq!(choose(&addrs(all), &used, &addrs(external)), addrs(expected), "{all}, {used:?}");
        }
    }
}
