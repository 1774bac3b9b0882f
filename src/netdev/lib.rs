//! Lists this machine's interfaces for `aspen-transport`, and for netwatch, which is iroh's network monitor.
//!
//! netwatch gets this crate in place of the registry's `netdev` (ADR 0060), so all names outside [`netlink`] are those
//! that netwatch uses.
//!
//! # Invariants
//! No route is read. The registry's crate lists all routes on the calling thread, which can take minutes.

pub mod interface;
pub mod netlink;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

pub use self::interface::Interface;

/// The addresses of a router.
pub struct Gateway {
    pub ipv4: Vec<Ipv4Addr>,
    pub ipv6: Vec<Ipv6Addr>,
}

/// Always fails. Only iroh's port mapper asks, which Aspen turns off.
pub fn get_default_gateway() -> io::Result<Gateway> {
    Err(io::ErrorKind::Unsupported.into())
}

pub mod net {
    pub mod ip {
        /// Only the port mapper asks for this too.
        pub fn get_local_ipaddr() -> Option<std::net::IpAddr> {
            None
        }
    }
}
