//! The client and the user that a request is attributed to.

use std::net::{IpAddr, SocketAddr};

/// A user name is truncated to this length, so that the rows of `aspen top` and log lines stay short.
const USER_MAX_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Origin {
    pub(super) address: Address,
    pub(super) port: Option<u16>,
    /// The user's name as the audit log writes it. It is empty for an anonymous sender.
    user: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) enum Address {
    Ip(IpAddr),
    #[display("uid {uid}")]
    Unix {
        uid: u32,
    },
    #[display("tunnel")]
    Tunnel,
}

impl Origin {
    pub(super) fn new(tcp: Option<(IpAddr, u16)>, uid: Option<u32>) -> Self {
        let (address, port) = match (tcp, uid) {
            (Some((ip, port)), _) => (Address::Ip(ip), Some(port)),
            (None, Some(uid)) => (Address::Unix { uid }, None),
            (None, None) => (Address::Tunnel, None),
        };
        Self { address, port, user: Vec::new() }
    }

    pub(super) fn identify(&mut self, kind: &str, name: &[u8]) {
        self.user = [kind.as_bytes(), &name[..name.len().min(USER_MAX_BYTES)]].concat();
    }

    pub(super) fn user(&self) -> Option<String> {
        (!self.user.is_empty()).then(|| String::from_utf8_lossy(&self.user).into_owned())
    }

    /// Formats the client's address for the log, with its port if it has one.
    pub(super) fn client(&self) -> String {
        match (self.address, self.port) {
            (Address::Ip(ip), Some(port)) => SocketAddr::new(ip, port).to_string(),
            (address, _) => address.to_string(),
        }
    }

    /// Appends bytes that identify the address, the port and the user.
    pub(super) fn append_to(&self, id: &mut Vec<u8>) {
        let address = match self.address {
            Address::Ip(IpAddr::V4(ip)) => ip.to_ipv6_mapped().to_bits(),
            Address::Ip(IpAddr::V6(ip)) => ip.to_bits(),
            Address::Unix { uid } => uid.into(),
            Address::Tunnel => u128::MAX,
        };
        id.extend_from_slice(&address.to_le_bytes());
        id.extend_from_slice(&self.port.unwrap_or(0).to_le_bytes());
        id.push(u8::try_from(self.user.len()).expect("the name of a user is truncated"));
        id.extend_from_slice(&self.user);
    }
}
