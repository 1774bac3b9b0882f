//! What the services need to know about other nodes, and which of them are admitted.

use std::collections::BTreeSet;
use std::sync::Arc;

use aspen_model::{NodeId, Peer, PublicKey};
use aspen_store::metadata::rollback::Process;
use async_trait::async_trait;

use crate::forward::ForwardError;
use crate::guard::Guard;

/// Whether this node already knew a peer before [`Peers::introduce`] was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PriorKnowledge {
    /// The peer was unknown, so it is admitted only because of the introduction.
    New,
    /// The peer was declared in the settings, or was a member.
    Known,
}

/// The network's knowledge of the other nodes, and its control over which of them may connect. The default methods behave like a
/// network that admits every node.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// Admits connections from a node, and checks that it answers with the expected identity. A node that was
    /// new and does not answer is forgotten again. Ends within `timeout_ms`.
    ///
    /// # Errors
    /// [`ForwardError::Unreachable`].
    async fn introduce(&self, peer: &Peer, timeout_ms: u64) -> Result<PriorKnowledge, ForwardError>;

    /// Stops admitting a node that was introduced, unless it has become a member.
    fn forget(&self, peer: &Peer);

    /// Forgets each peer from the settings that conflicts with a newly admitted node: it has the same ID but another key, or the
    /// same key but another ID.
    fn forget_conflicting(&self, _peer: &Peer) {}

    /// Connects to a member, unless a connection is open already. Returns whether the member was reached and
    /// admits this node.
    async fn connect(&self, _node_id: NodeId) -> bool {
        true
    }

    /// The members that rejected this node's last connection, because they no longer know it.
    fn rejected_by(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    /// The nodes that have reported their own addresses since this process started, including this node.
    fn addresses(&self) -> Vec<Peer> {
        Vec::new()
    }

    /// The guard, which keeps this node out of Raft if its data is rolled back or has diverged from the
    /// cluster's.
    fn guard(&self) -> Option<Arc<Guard>> {
        None
    }

    /// Why other members refuse this node, if they do: it has lost data, or its build is too old.
    fn refusal(&self) -> Option<String> {
        self.guard()?.reason()
    }

    /// Why this node reaches no peer, with advice for the operator, if a cause is known. Refusals by other members are not
    /// reported here, but by `refusal`.
    fn isolation_cause(&self) -> Option<String> {
        None
    }

    /// The data directory, start count and boot ID that the node with this key reported in its last hello (connection
    /// handshake), if this node has received one.
    fn process_of(&self, key: &PublicKey) -> Option<Process> {
        self.guard()?.process_of(key)
    }
}
