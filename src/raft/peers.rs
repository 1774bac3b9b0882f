//! The `Peers` trait, through which the services ask the network about other nodes, and control which nodes
//! may connect.

use std::collections::BTreeSet;
use std::sync::Arc;

use aspen_model::{NodeId, Peer, PublicKey};
use aspen_store::metadata::rollback::Process;
use futures::future::BoxFuture;

use crate::forward::ForwardError;
use crate::guard::Guard;

/// Whether this node already knew a peer before [`Peers::introduce`] was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorKnowledge {
    /// The peer was unknown. It may connect only because of this call to `introduce`.
    New,
    /// The peer was declared in the settings, or was a member.
    Known,
}

/// Lets the services ask the network about other nodes, and control which nodes may connect. The default
/// methods behave like a network that admits every node.
pub trait Peers: Send + Sync + 'static {
    /// Allows `peer` to connect, and checks that it answers with the expected identity. If a previously
    /// unknown peer does not answer, that permission is withdrawn. Returns within `timeout_ms`.
    ///
    /// # Errors
    ///
    /// [`ForwardError::Unreachable`].
    fn introduce<'a>(
        &'a self,
        peer: &'a Peer,
        timeout_ms: u64,
    ) -> BoxFuture<'a, Result<PriorKnowledge, ForwardError>>;

    /// Undoes `introduce`: stops accepting connections from `peer`, unless it has become a member.
    fn forget(&self, peer: &Peer);

    /// Forgets each peer declared in the settings that conflicts with the given, newly admitted node. Two
    /// nodes conflict if they have the same ID but different keys, or the same key but different IDs.
    fn forget_conflicting(&self, _peer: &Peer) {}

    /// Connects to a member, unless a connection is open already. Returns whether the member was reached and
    /// admits this node.
    fn connect(&self, _node_id: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(async move { true })
    }

    /// The members that rejected this node's last connection, because they no longer know it.
    fn rejected_by(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    /// Returns the addresses of this node, and of each peer that has reported its own addresses since this
    /// process started.
    fn addresses(&self) -> Vec<Peer> {
        Vec::new()
    }

    /// The guard, which keeps this node out of Raft if its data is rolled back or has diverged from the
    /// cluster's.
    fn guard(&self) -> Option<Arc<Guard>> {
        None
    }

    /// Why other members refuse this node, if they do. For example, it has lost data, or its build is too
    /// old.
    fn refusal(&self) -> Option<String> {
        self.guard()?.reason()
    }

    /// Explains why this node cannot reach any peer, or why it refuses one as too old, with advice for the
    /// operator. Returns `None` if no cause is known. Refusals by other members are reported by `refusal`
    /// instead.
    fn isolation_cause(&self) -> Option<String> {
        None
    }

    /// Returns the process details (data directory ID, start count and boot ID) that this node last accepted
    /// from the peer with this key, or `None` if it knows of none. For this node's own key, returns the
    /// details of this process.
    fn process_of(&self, key: &PublicKey) -> Option<Process> {
        self.guard()?.process_of(key)
    }
}
