//! What the services need to know about other nodes, and which of them are admitted.

use std::collections::BTreeSet;
use std::sync::Arc;

use aspen_model::{NodeId, Peer, PublicKey};
use aspen_store::metadata::rollback::Process;
use async_trait::async_trait;

use crate::forward::ForwardError;
use crate::guard::Guard;

/// What a node was before it was introduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acquaintance {
    /// Nobody had heard of it, so that it is let in for its introduction alone.
    New,
    /// It was declared, or a member.
    Known,
}

/// The other nodes, as the network knows them. The defaults are those of a network that admits every node.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// Makes a node known, so that it is let in, and checks that it answers as itself. A node that was new and
    /// does not answer is forgotten again. Ends within `timeout_ms`.
    ///
    /// # Errors
    /// [`ForwardError::Unreachable`].
    async fn introduce(&self, peer: &Peer, timeout_ms: u64) -> Result<Acquaintance, ForwardError>;

    /// Lets a node in no more that was introduced, unless it is a member.
    fn forget(&self, peer: &Peer);

    /// Forgets what the settings say about the ID and the key of a node that the cluster has admitted.
    fn make_way_for(&self, _peer: &Peer) {}

    /// Says hello to a member, unless it has been met and stays within reach, and notes whether it lets this
    /// node in. Returns whether it does.
    async fn greet(&self, _node_id: NodeId) -> bool {
        true
    }

    /// The members that did not let this node in when it called last, as they do not know it any more.
    fn shut_out_by(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }

    /// The nodes that have said where they are since this process started, this one among them.
    fn addresses(&self) -> Vec<Peer> {
        Vec::new()
    }

    /// What keeps this node to the history of its cluster.
    fn guard(&self) -> Option<Arc<Guard>> {
        None
    }

    /// Why other members refuse this node, if they do: it has lost data, or its program is too old.
    fn refusal(&self) -> Option<String> {
        self.guard()?.reason()
    }

    /// What else keeps this node from all others, and what an operator can do about it.
    fn trouble(&self) -> Option<String> {
        None
    }

    /// The last process of the owner of a key, by its own word, if it has been met.
    fn process_of(&self, key: &PublicKey) -> Option<Process> {
        self.guard()?.process_of(key)
    }
}
