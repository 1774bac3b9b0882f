//! Sends the operations of `aspen bench --iroh`. They are ordinary HTTP API requests, carried by one iroh
//! tunnel to each node.

use std::path::Path;

use aspen_bench::http::request_of;
use aspen_bench::{Operation, OperationError, Session, Target};
use aspen_client::printable;
use aspen_model::Peer;
use aspen_transport::network::identity::Identity;
use aspen_transport::peer::tunnel::{DirectConnection, DirectEndpoint};
use aspen_transport::ticket::node::NodeTicket;

use crate::commands::access::connect::{tunnel_failure, unusable_key};
use crate::failure::Failure;

/// The nodes that the benchmark sends requests to over iroh. Its clients are assigned to them round-robin.
#[derive(Clone)]
pub(super) struct IrohTarget {
    endpoint: DirectEndpoint,
    nodes: Vec<Peer>,
}

/// The connection of one benchmark client to one node.
pub(super) struct IrohSession {
    endpoint: DirectEndpoint,
    node: Peer,
    connection: DirectConnection,
}

impl IrohTarget {
    pub(super) async fn open(key_file: &Path, tickets: &[NodeTicket]) -> Result<Self, Failure> {
        // Pass an empty path as the directory, because `resolve` ignores the directory if a key file is
        // given.
        let identity = Identity::resolve(Path::new(""), Some(key_file), None).map_err(unusable_key)?;
        let nodes: Vec<Peer> = tickets.iter().cloned().map(Peer::from).collect();
        let endpoint = DirectEndpoint::open(identity.secret_key().clone(), nodes.clone()).await;
        let endpoint = endpoint.map_err(|error| tunnel_failure(&error, &identity))?;
        Ok(Self { endpoint, nodes })
    }

    /// Closes the connections, so that they do not delay the next process that connects with the same secret
    /// key.
    pub(super) async fn close(self) {
        self.endpoint.close().await;
    }
}

impl Target for IrohTarget {
    type Session = IrohSession;

    async fn connect(&self, client: usize) -> Result<IrohSession, OperationError> {
        let node = self.nodes[client % self.nodes.len()].clone();
        let connection = self.endpoint.connect(&node).await.map_err(|error| failed(&node, error))?;
        Ok(IrohSession { endpoint: self.endpoint.clone(), node, connection })
    }
}

impl Session for IrohSession {
    async fn run(&mut self, operation: &Operation) -> Result<(), OperationError> {
        let node = &self.node;
        if !self.connection.is_open() {
            self.connection = self.endpoint.connect(node).await.map_err(|error| failed(node, error))?;
        }
        let (path, json) = request_of(operation);
        let (status, body) = self.connection.post(path, json).await.map_err(|error| failed(node, error))?;
        if status.is_success() {
            return Ok(());
        }
        Err(failed(node, format!("{status}: {}", printable::excerpt(&body))))
    }
}

fn failed(node: &Peer, error: impl std::fmt::Display) -> OperationError {
    OperationError(format!("node {}: {error}", node.node_id))
}
