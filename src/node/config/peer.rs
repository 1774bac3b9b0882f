//! An entry of `peers`. It is either another node's ticket, a string that encodes its ID, key and addresses,
//! or a table with the same fields.
//!
//! The table is for operators who know a node's key and addresses before it has ever run, and who describe
//! all nodes in one place. Only a configuration file can have a table.

use std::net::SocketAddr;

use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use aspen_transport::network::address_book::host_names::{HostName, ParseHostNameError};
use aspen_transport::ticket::node::{NodeTicket, ParseTicketError};
use aspen_transport::wire::messages::PEER_ADDRESSES_MAX_COUNT;
use serde::{Deserialize, Deserializer};

use super::text_or::TextOr;

/// One entry of the `peers` setting, which describes another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerSetting {
    /// A peer given as a ticket: a string that encodes its ID, key and addresses. `Sources::validate_peer`
    /// has checked the string.
    Ticket(String),
    /// A peer given as a TOML table. The fields are, in order:
    ///
    /// - The peer's ID, public key and IP addresses.
    /// - Its host names.
    /// - Its machine name, if the table sets one.
    Node(Peer, Vec<HostName>, Option<String>),
}

impl PeerSetting {
    /// Returns the peer's ID, key and addresses, parsing the entry if it is a ticket.
    pub(super) fn peer(&self) -> Result<Peer, ParseTicketError> {
        match self {
            Self::Ticket(ticket) => Ok(ticket.parse::<NodeTicket>()?.into()),
            Self::Node(peer, ..) => Ok(peer.clone()),
        }
    }

    /// Returns the peer's addresses that were given as host names rather than IP addresses. A ticket has
    /// none.
    pub fn host_names(&self) -> &[HostName] {
        match self {
            Self::Ticket(_) => &[],
            Self::Node(_, names, _) => names,
        }
    }

    /// Returns the peer's machine name, if the entry is a table that sets `name`.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Ticket(_) => None,
            Self::Node(.., name) => name.as_deref(),
        }
    }
}

/// Checks that `ticket` is a node's ticket.
///
/// # Errors
/// Why it is not.
pub fn validate_peer(ticket: &str) -> Result<(), String> {
    ticket.parse::<NodeTicket>().map(drop).map_err(|error| error.to_string())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    name: Option<String>,
    node_id: NodeId,
    public_key: PublicKey,
    #[serde(default)]
    addresses: Vec<String>,
    relay_url: Option<String>,
}

impl TryFrom<Table> for PeerSetting {
    type Error = ParseHostNameError;

    fn try_from(table: Table) -> Result<Self, Self::Error> {
        let Table { name, node_id, public_key, addresses: given, relay_url } = table;
        let (mut addresses, mut names) = (Vec::new(), Vec::new());
        for address in given {
            match address.parse::<SocketAddr>() {
                Ok(address) => addresses.push(address),
                Err(_) => names.push(address.parse()?),
            }
        }
        addresses.truncate(PEER_ADDRESSES_MAX_COUNT);
        names.truncate(PEER_ADDRESSES_MAX_COUNT);
        // Leave `http_addr` empty, because the peer reports its own HTTP address when it connects.
        let info = NodeInfo { public_key, addresses, relay_url, http_addr: None };
        Ok(Self::Node(Peer { node_id, info }, names, name))
    }
}

impl<'de> Deserialize<'de> for PeerSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = "a ticket, or a table of name, node_id, public_key, addresses and relay_url";
        Ok(match TextOr::<Table>::deserialize(deserializer, expected)? {
            TextOr::Text(ticket) => Self::Ticket(ticket),
            TextOr::Table(table) => table.try_into().map_err(serde::de::Error::custom)?,
        })
    }
}
