//! The ticket that identifies an embedded Hiqlite node when it is added to a cluster. It consists of the
//! node's ID, Raft address and API address.
//!
//! A ticket is not a secret. The node is authenticated by the cluster's shared secrets, which both sides
//! already have.

use std::net::SocketAddr;
use std::str::FromStr;

use aspen_model::{NodeId, NodeInfo, Peer};

/// What a ticket begins with. It must stay stable.
const PREFIX: &str = "hiqlite:";

/// The ID and addresses of an embedded node, written as `hiqlite:ID@RAFT_ADDR@API_ADDR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{PREFIX}{node_id}@{raft_addr}@{api_addr}")]
pub struct Ticket {
    /// The node's ID.
    pub node_id: NodeId,
    /// The address on which the node listens for Raft traffic from the other nodes.
    pub raft_addr: SocketAddr,
    /// The address on which the node listens for clients and management calls.
    pub api_addr: SocketAddr,
}

/// The error for a text that is not the ticket of an embedded node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a ticket of the 'hiqlite' backend has the format {PREFIX}ID@RAFT_ADDR@API_ADDR, and is stored in the file `endpoint` in the node's data directory"
)]
pub struct ParseTicketError;

impl FromStr for Ticket {
    type Err = ParseTicketError;

    fn from_str(text: &str) -> Result<Self, ParseTicketError> {
        let parts: Vec<&str> = text.trim().strip_prefix(PREFIX).ok_or(ParseTicketError)?.split('@').collect();
        let [node_id, raft_addr, api_addr] = parts[..] else { return Err(ParseTicketError) };
        Ok(Self {
            node_id: node_id.parse().map_err(|_| ParseTicketError)?,
            raft_addr: raft_addr.parse().map_err(|_| ParseTicketError)?,
            api_addr: api_addr.parse().map_err(|_| ParseTicketError)?,
        })
    }
}

impl From<Ticket> for Peer {
    fn from(Ticket { node_id, raft_addr, api_addr }: Ticket) -> Self {
        Self { node_id, info: NodeInfo { addresses: vec![raft_addr, api_addr], ..NodeInfo::default() } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_read_as_it_is_written() {
        let ticket = Ticket {
            node_id: NodeId(7),
            raft_addr: "[::1]:1".parse().unwrap(),
            api_addr: "10.0.0.1:2".parse().unwrap(),
        };
        assert_eq!(ticket.to_string().parse(), Ok(ticket));
    }

    #[test]
    fn other_text_is_refused() {
        for text in ["", "aspennodeabc", "hiqlite:0@1.1.1.1:1@1.1.1.1:2", "hiqlite:1@host:1", "hiqlite:1@@"] {
            assert_eq!(text.parse::<Ticket>(), Err(ParseTicketError), "{text}");
        }
    }
}
