//! Parses and compares the addresses that a node listens on. As in etcd, the only allowed host name is
//! `localhost`, because any other name could resolve to a different interface at each start.

use std::net::{AddrParseError, Ipv4Addr, SocketAddr};

use serde::de::Error;
use serde::{Deserialize, Deserializer};

pub(super) fn required<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Whether a listener that is bound to `addr` also accepts connections to `other`. That is so if the two are
/// equal, or if `addr` is a wildcard address that includes `other` and has the same port.
pub(super) fn covers(addr: SocketAddr, other: SocketAddr) -> bool {
    let is_wider = addr.ip().is_unspecified() && (addr.is_ipv6() || other.is_ipv4());
    addr == other || (is_wider && addr.port() == other.port())
}

/// Whether `addr` can be reached only from this machine. That includes an IPv4 loopback address written in
/// its IPv6 form.
pub(super) fn is_loopback(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

pub(super) fn parse(text: &str) -> Result<SocketAddr, AddrParseError> {
    match text.split_once(':') {
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => {
            format!("{}:{port}", Ipv4Addr::LOCALHOST).parse()
        }
        _ => text.parse(),
    }
}

pub(super) fn optional<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    required(deserializer).map(Some)
}
