//! The routes that list, add and remove a node's peers at runtime, so that a new address needs no restart. A
//! peer is given by its ticket, a string with its key and addresses.

use std::sync::Arc;

use aspen_model::json::{AddPeersForm, KnownPeer, PeersForm};
use aspen_model::{NodeId, Peer, SecretHash};
use axum::Json;
use axum::extract::State;
use futures::future::BoxFuture;

use super::extract::PathParam;
use crate::Shared;
use crate::admission::body::JsonBody;
use crate::auth::audit::Audit;
use crate::error::{ApiError, PeerError};
use crate::policy::Policy;

/// The transport layer's operations that the API needs: creating and parsing tickets, and listing, adding and
/// removing peers.
pub trait PeerExchange: Send + Sync + 'static {
    /// Returns this node's own ticket: a string with its public key and its current addresses.
    fn ticket(&self) -> String;

    /// Returns the other nodes that this node knows, and how it is connected to each.
    fn known_peers(&self) -> Vec<KnownPeer>;

    /// Parses the ticket of a node.
    ///
    /// # Errors
    /// [`PeerError::BadTicket`].
    fn parse_ticket(&self, ticket: &str) -> Result<Peer, PeerError>;

    /// Generates a join ticket, and returns it with the hash of its secret. Returns `None` while this node
    /// has no cluster.
    fn draw_join_ticket(&self) -> Option<(String, SecretHash)>;

    /// Generates a ticket that lets one client register its public key with the cluster. Returns the ticket
    /// and the hash of its secret, or `None` unless this node belongs to a cluster that uses iroh.
    fn draw_client_ticket(&self) -> Option<(String, SecretHash)> {
        None
    }

    /// Returns a ticket for connecting to this cluster. It has no secret, so it serves only a client whose
    /// public key is already admitted. Returns `None` unless this node belongs to a cluster that uses iroh.
    fn cluster_ticket(&self) -> Option<String> {
        None
    }

    /// Adds peers or updates their addresses, and saves them in the data directory.
    ///
    /// # Errors
    /// [`PeerError::NotSaved`].
    fn add_peers(&self, peers: Vec<Peer>) -> BoxFuture<'_, Result<(), PeerError>>;

    /// Disconnects and forgets a peer. The peer must have been added at runtime, and must not be a member.
    /// The default implementation always fails.
    ///
    /// # Errors
    /// [`PeerError::NotRemovable`] and [`PeerError::NotSaved`].
    fn remove_peer(&self, node_id: NodeId) -> BoxFuture<'_, Result<(), PeerError>> {
        Box::pin(async move { Err(PeerError::NotRemovable { node_id }) })
    }
}

/// Returns this node's ticket and all known peers.
pub(crate) async fn list(State(shared): State<Arc<Shared>>) -> Json<PeersForm> {
    Json(known(&shared))
}

/// Adds the peers whose tickets are in the request body, or updates their addresses. If one ticket is
/// invalid, no peer is added.
pub(crate) async fn add(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    body: JsonBody<AddPeersForm>,
) -> Result<Json<PeersForm>, ApiError> {
    let tickets = body.value.peers;
    let exchange = shared.api.peers.clone();
    let parsed = async move {
        tickets.iter().map(|ticket| exchange.parse_ticket(ticket)).collect::<Result<Vec<Peer>, _>>()
    };
    let peers = shared.parsing.run(parsed).await??;
    // If any peer has a new key, have the leader confirm the sender's permissions, because that key gets
    // lasting access. Otherwise a revoked administrator could add a key on a member that is cut off. Updating
    // the addresses of known peers needs no leader, because that update may be what restores the quorum.
    let keys: Vec<_> = shared.api.peers.known_peers().iter().map(|known| known.public_key).collect();
    if peers.iter().any(|peer| !keys.contains(&peer.info.public_key)) {
        shared.authorize(Policy::OPERATION, &body.caller).await?;
    }
    let detail = peers.iter().map(name).collect::<Vec<_>>().join(", ");
    audit.run("peer add", &detail, shared.api.peers.add_peers(peers)).await?;
    Ok(Json(known(&shared)))
}

/// Removes a peer from this node, if it was added at runtime and is not a member.
pub(crate) async fn remove(
    State(shared): State<Arc<Shared>>,
    audit: Audit,
    PathParam(id): PathParam,
) -> Result<Json<PeersForm>, ApiError> {
    let node_id: NodeId = id.parse()?;
    audit.run("peer remove", &format!("node {node_id}"), shared.api.peers.remove_peer(node_id)).await?;
    Ok(Json(known(&shared)))
}

fn known(shared: &Shared) -> PeersForm {
    PeersForm { ticket: shared.api.peers.ticket(), peers: shared.api.peers.known_peers() }
}

/// Describes a peer for the audit log, by its node ID and its shortened public key.
pub(crate) fn name(peer: &Peer) -> String {
    format!("node {} with key {}", peer.node_id, peer.info.public_key.short())
}
