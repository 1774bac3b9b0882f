//! Another node, as the settings name it: by its ticket, or by what stands in one.
//!
//! The second form is for those who know a node's key and addresses before it has ever run, and describe
//! all nodes in one place. It is written in files only.

use std::net::SocketAddr;

use aspen_model::{NodeId, NodeInfo, Peer, PublicKey};
use serde::{Deserialize, Deserializer};

use super::text_or::TextOr;

/// A peer in the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerSetting {
    /// Its ticket, checked by whoever loaded the settings.
    Ticket(String),
    /// What a ticket would say.
    Node(Peer),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    node_id: NodeId,
    public_key: PublicKey,
    #[serde(default)]
    addresses: Vec<SocketAddr>,
    #[serde(default)]
    relay_url: Option<String>,
}

impl From<Table> for Peer {
    fn from(table: Table) -> Self {
        let Table { node_id, public_key, addresses, relay_url } = table;
        // The node tells its HTTP address itself, when it is met.
        Self { node_id, info: NodeInfo { public_key, addresses, relay_url, http_addr: None } }
    }
}

impl<'de> Deserialize<'de> for PeerSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = "a ticket, or a table of node_id, public_key, addresses and relay_url";
        Ok(match TextOr::<Table>::deserialize(deserializer, expected)? {
            TextOr::Text(ticket) => Self::Ticket(ticket),
            TextOr::Table(table) => Self::Node(table.into()),
        })
    }
}
