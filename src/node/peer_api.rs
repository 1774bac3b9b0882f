//! Gives the HTTP API access to the transport between nodes. The API uses it to create and parse tickets, and
//! to list, add and remove peers. A ticket is a string that tells others how to reach a node or a cluster.

use aspen_api::{PeerError, PeerExchange};
use aspen_model::json::{Connection, KnownPeer};
use aspen_model::{NodeId, Peer, SecretHash};
use aspen_store::metadata::Metadata;
use aspen_transport::Dialer;
use aspen_transport::peer::tunnel::ClientTicket;
use aspen_transport::ticket::join::{JOIN_TICKET_MEMBERS_MAX_COUNT, JoinSecret, JoinTicket};
use aspen_transport::ticket::node::NodeTicket;
use futures::future::BoxFuture;

/// The `PeerExchange` of the Raft backend. The HTTP API uses it to list, add and remove peers, and to create
/// and parse tickets (strings that say how to reach a node or a cluster).
pub(super) struct Exchange {
    pub dialer: Dialer,
    pub metadata: Metadata,
}

impl Exchange {
    fn client_ticket(&self, secret: Option<JoinSecret>) -> Option<String> {
        let members = self.dialer.endpoint.some_members(JOIN_TICKET_MEMBERS_MAX_COUNT);
        Some(ClientTicket { cluster_id: Some(self.metadata.cluster_id()?), members, secret }.to_string())
    }

    async fn save(&self) -> Result<(), PeerError> {
        let book = self.dialer.book();
        let metadata = self.metadata.clone();
        let peers = book.to_keep();
        let once_members = book.once_members();
        let saved = tokio::task::spawn_blocking(move || metadata.save_peers(&peers, &once_members)).await;
        saved.map_err(not_saved)?.map_err(not_saved)
    }
}

impl PeerExchange for Exchange {
    fn ticket(&self) -> String {
        NodeTicket(self.dialer.endpoint.own_peer()).to_string()
    }

    fn known_peers(&self) -> Vec<KnownPeer> {
        let known = |Peer { node_id, info }: Peer| {
            let is_connected = self.dialer.is_connected(info.public_key);
            KnownPeer {
                node_id,
                public_key: info.public_key,
                addresses: info.addresses,
                relay_url: info.relay_url,
                http_addr: info.http_addr,
                connection: if is_connected { Connection::Connected } else { Connection::None },
                last_error: self.dialer.last_error(node_id),
            }
        };
        self.dialer.book().all().into_iter().map(known).collect()
    }

    fn parse_ticket(&self, ticket: &str) -> Result<Peer, PeerError> {
        let refuse = |reason: String| PeerError::BadTicket { reason };
        let peer: Peer = ticket.parse::<NodeTicket>().map_err(|error| refuse(error.to_string()))?.into();
        self.dialer.book().check(&peer).map_err(|error| refuse(error.to_string()))?;
        Ok(peer)
    }

    fn draw_join_ticket(&self) -> Option<(String, SecretHash)> {
        let secret = JoinSecret::random();
        let hash = secret.hash();
        let members = self.dialer.endpoint.some_members(JOIN_TICKET_MEMBERS_MAX_COUNT);
        let ticket = JoinTicket { cluster_id: self.metadata.cluster_id()?, members, secret };
        Some((ticket.to_string(), hash))
    }

    fn draw_client_ticket(&self) -> Option<(String, SecretHash)> {
        let secret = JoinSecret::random();
        Some((self.client_ticket(Some(secret.clone()))?, secret.hash()))
    }

    fn cluster_ticket(&self) -> Option<String> {
        self.client_ticket(None)
    }

    fn add_peers(&self, peers: Vec<Peer>) -> BoxFuture<'_, Result<(), PeerError>> {
        Box::pin(async move {
            for peer in peers {
                self.dialer.book().declare(peer).map_err(not_saved)?;
            }
            self.save().await
        })
    }

    fn remove_peer(&self, node_id: NodeId) -> BoxFuture<'_, Result<(), PeerError>> {
        Box::pin(async move {
            let key = self.dialer.book().remove(node_id).ok_or(PeerError::NotRemovable { node_id })?;
            self.dialer.cut_off(&[key]);
            self.save().await
        })
    }
}

fn not_saved(error: impl std::error::Error) -> PeerError {
    PeerError::NotSaved { reason: error.to_string() }
}
