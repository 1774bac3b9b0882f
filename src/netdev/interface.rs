//! The list of network interfaces that netwatch, iroh's network monitor, gets. It has all of the machine's
//! interfaces, unless the process has chosen some with `show_only`.

use std::sync::OnceLock;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use self::ipv6_addr_flags::Ipv6AddrFlags;
use crate::netlink::{self, Link};

type List = Box<dyn Fn() -> Vec<Interface> + Send + Sync>;

static SHOWN: OnceLock<List> = OnceLock::new();

/// An interface. The three lists for IPv6 have the same length.
#[derive(Default)]
pub struct Interface {
    pub name: String,
    pub index: u32,
    pub flags: u32,
    pub mac_addr: Option<MacAddr>,
    pub ipv4: Vec<Ipv4Net>,
    pub ipv6: Vec<Ipv6Net>,
    pub ipv6_scope_ids: Vec<u32>,
    pub ipv6_addr_flags: Vec<Ipv6AddrFlags>,
}

impl Interface {
    /// An interface that is up.
    pub fn new(name: &str, addresses: impl IntoIterator<Item = IpNet>) -> Self {
        let mut new = Self { name: name.to_owned(), flags: libc::IFF_UP.cast_unsigned(), ..Self::default() };
        for net in addresses {
            match net {
                IpNet::V4(net) => new.ipv4.push(net),
                IpNet::V6(net) => new.ipv6.push(net),
            }
        }
        new.ipv6_scope_ids = vec![0; new.ipv6.len()];
        new.ipv6_addr_flags = vec![Ipv6AddrFlags::default(); new.ipv6.len()];
        new
    }
}

/// Makes [`get_interfaces`] return the result of `list`. The choice is global to the process, because
/// netwatch passes no arguments that could carry it. Only the first call of this function has an effect.
pub fn show_only(list: impl Fn() -> Vec<Interface> + Send + Sync + 'static) {
    SHOWN.get_or_init(|| Box::new(list));
}

/// Returns the interfaces that the process has chosen with `show_only`, or else all interfaces. netwatch
/// calls this when it starts, and after each network change that it detects.
pub fn get_interfaces() -> Vec<Interface> {
    if let Some(list) = SHOWN.get() {
        return list();
    }
    let of_link = |link: &Link| {
        let up = Interface::new(&link.name, link.addresses.iter().map(|(net, _)| *net));
        if link.is_down { Interface { flags: 0, ..up } } else { up }
    };
    netlink::list().map(|listing| listing.links.values().map(of_link).collect()).unwrap_or_default()
}

/// A MAC address. The type has no values, because this crate never reports hardware addresses.
pub enum MacAddr {}

impl MacAddr {
    pub fn octets(&self) -> [u8; 6] {
        match *self {}
    }
}

pub mod ipv6_addr_flags {
    /// The flags of an IPv6 address, which netwatch reads. They are always false, because the process has
    /// already chosen which addresses to use.
    #[derive(Clone, Copy, Default)]
    pub struct Ipv6AddrFlags {
        pub deprecated: bool,
        pub temporary: bool,
        pub tentative: bool,
        pub duplicated: bool,
        pub permanent: bool,
    }
}
