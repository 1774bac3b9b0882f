//! Which of this machine's addresses a packet is sent from.
//!
//! With IPv6's privacy extensions, the kernel prefers a temporary address, and replaces that address every
//! day. To its peers, a node would seem to move each time. So a node sends from its stable address, which it
//! announces anyway.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::os::fd::AsRawFd;

/// Returns the source address from which a node sends to `ip`, or `None` if there is no route. No packet is
/// sent.
pub(crate) fn source_for(ip: IpAddr) -> Option<IpAddr> {
    look_up(ip, prefer_stable_source)
}

/// Like [`source_for`], but for a client, which leaves the choice to the kernel.
pub(crate) fn client_source_for(ip: IpAddr) -> Option<IpAddr> {
    look_up(ip, |_| {})
}

fn look_up(ip: IpAddr, configure: impl Fn(&UdpSocket)) -> Option<IpAddr> {
    let any: IpAddr = if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    configure(&socket);
    socket.connect((ip, 1)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Makes an IPv6 socket prefer stable source addresses to temporary ones (RFC 5014). Any other socket stays
/// as it is.
#[expect(unsafe_code, reason = "socket2, rustix and nix lack this option")]
pub(crate) fn prefer_stable_source(socket: &impl AsRawFd) {
    let preference = libc::IPV6_PREFER_SRC_PUBLIC;
    let length = size_of_val(&preference).try_into().expect("an int has four bytes");
    let value = (&raw const preference).cast();
    // SAFETY: the kernel only reads `length` bytes at `value`, which are those of `preference`.
    unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IPV6, libc::IPV6_ADDR_PREFERENCES, value, length)
    };
}
