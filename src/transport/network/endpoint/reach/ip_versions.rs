//! Binds the UDP sockets on which peers reach this node. iroh needs one socket for each IP version.
//!
//! Both wildcard addresses, `0.0.0.0` and `[::]`, mean IPv4 and IPv6 together.
//!
//! # Invariants
//!
//! - An address that is not a wildcard gets one socket, at exactly that address.
//! - A wildcard works on a machine without IPv6.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use iroh::endpoint::{BindOpts, Builder, InvalidSocketAddr};

/// Adds the sockets for `addr` to `builder`. A wildcard gets an IPv4 socket, and an IPv6 socket if the
/// machine has IPv6. Any other address gets one socket.
pub(super) fn bind(builder: Builder, addr: SocketAddr) -> Result<Builder, InvalidSocketAddr> {
    let (required, optional) = sockets(addr);
    let builder = builder.bind_addr(required)?;
    match optional {
        Some(addr) => builder.bind_addr_with_opts(addr, BindOpts::default().set_is_required(false)),
        None => Ok(builder),
    }
}

/// Logs a warning if the wildcard `addr` should have an IPv4 and an IPv6 socket, but `bound` lists only one.
pub(crate) fn warn_of_missing(addr: SocketAddr, bound: &[SocketAddr]) {
    if let ([only], (_, Some(missing))) = (bound, sockets(addr)) {
        tracing::warn!(
            "cannot listen on UDP {missing}, so this node uses only the IP version of {only}. Check whether another process has that port, and restart the node"
        );
    }
}

/// Returns the addresses to bind for `addr`. The first must be bound for the node to start. The second is
/// optional: for a wildcard on a machine with IPv6, it is the wildcard of the other IP version.
fn sockets(addr: SocketAddr) -> (SocketAddr, Option<SocketAddr>) {
    if !addr.ip().is_unspecified() {
        return (addr, None);
    }
    let v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, addr.port()));
    let v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, addr.port()));
    if UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        return (v4, None);
    }
    (addr, Some(if addr.is_ipv4() { v6 } else { v4 }))
}
