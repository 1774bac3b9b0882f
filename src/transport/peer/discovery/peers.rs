//! Implements the `Peers` trait, through which the services in the `raft` crate use the transport's knowledge
//! of other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{NodeId, Peer};
use aspen_raft::forward::ForwardError;
use aspen_raft::guard::Guard;
use aspen_raft::peers::{Peers, PriorKnowledge};
use futures::future::BoxFuture;

use super::announce::Announcer;
use super::gossip::Gossip;
use crate::network::cause;
use crate::peer::connection::dialer::Dialer;
use crate::peer::connection::errors::LinkError;
use crate::peer::connection::links::ConnectionClass;
use crate::ticket::node::endpoint_id;

/// Implements `Peers`: answers questions about the other nodes from this node's connections and address book.
pub struct KnownPeers {
    dialer: Dialer,
}

impl KnownPeers {
    /// Creates a `KnownPeers` that uses the connections and address book of `dialer`.
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer }
    }

    /// Connects to a node that is about to be added to the cluster, and sends it the membership. The node may
    /// know only the member whose ticket it was given, and so reject this node. In that case, this asks the
    /// other members to introduce this node, and dials again.
    async fn meet(&self, peer: &Peer) -> Result<(), LinkError> {
        // Clear any recorded refusal by `peer`. Otherwise the dialer might return that old error without
        // dialing.
        self.dialer.links.note_admitted_by(peer.node_id);
        // A node that was declared long before its start must not have to wait for the next round of dials.
        if let Some(id) = endpoint_id(&peer.info.public_key) {
            self.dialer.endpoint.gate.backoff.reset(id);
        }
        let error = match self.dialer.connection(peer.node_id, ConnectionClass::Control).await {
            Ok(connection) => {
                Gossip::new(self.dialer.clone()).send_members(connection).await;
                return Ok(());
            }
            Err(error) => error,
        };
        match error {
            LinkError::Refused(reason, cause) if self.dialer.links.rejected_by().contains(&peer.node_id) => {
                if Gossip::new(self.dialer.clone()).ask_members_to_gossip(peer).await {
                    self.dialer.links.note_admitted_by(peer.node_id);
                    return self.dialer.connection(peer.node_id, ConnectionClass::Control).await.map(drop);
                }
                let to_do = "start it with the ticket of a member (`--peer`)";
                Err(LinkError::Refused(format!("{reason}; {to_do}"), cause))
            }
            other => Err(other),
        }
    }
}

impl Peers for KnownPeers {
    fn introduce<'a>(
        &'a self,
        peer: &'a Peer,
        timeout_ms: u64,
    ) -> BoxFuture<'a, Result<PriorKnowledge, ForwardError>> {
        Box::pin(async move {
            let node_id = peer.node_id;
            let unreachable = |reason: String| ForwardError::Unreachable { node_id, reason };
            let before = match self.dialer.endpoint.book.lookup(node_id) {
                Some(_) => PriorKnowledge::Known,
                None => PriorKnowledge::New,
            };
            self.dialer
                .endpoint
                .book
                .declare(peer.clone())
                .map_err(|error| unreachable(error.to_string()))?;
            let limit = Duration::from_millis(timeout_ms);
            let met = match tokio::time::timeout(limit, self.meet(peer)).await {
                Ok(Ok(())) => Ok(before),
                Ok(Err(error @ LinkError::ConnectTimeout(_))) => {
                    let causes = self.dialer.endpoint.causes_of(&peer.info).await;
                    Err(unreachable(cause::append(error.to_string(), &causes)))
                }
                Ok(Err(error)) => Err(unreachable(error.to_string())),
                Err(_) => Err(unreachable(format!("no connection within {timeout_ms} ms"))),
            };
            if met.is_err() && before == PriorKnowledge::New {
                self.forget(peer);
            }
            met
        })
    }

    fn forget(&self, Peer { node_id, info }: &Peer) {
        self.dialer.endpoint.book.forget(*node_id);
        if self.dialer.endpoint.book.admitted(&info.public_key).is_none() {
            self.dialer.cut_off(&[info.public_key]);
        }
    }

    fn forget_conflicting(&self, peer: &Peer) {
        self.dialer.cut_off(&self.dialer.book().forget_conflicting(peer));
    }

    fn connect(&self, node_id: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // No timeout is needed here, because a dial has its own.
            let is_met = self.dialer.connection(node_id, ConnectionClass::Control).await.is_ok();
            if is_met {
                self.dialer.links.note_admitted_by(node_id);
            }
            is_met
        })
    }

    fn rejected_by(&self) -> BTreeSet<NodeId> {
        self.dialer.links.rejected_by()
    }

    fn addresses(&self) -> Vec<Peer> {
        let members = self.dialer.endpoint.book.members().into_iter();
        let heard = members
            .filter_map(|node_id| Some(Peer { node_id, info: self.dialer.endpoint.book.heard_of(node_id)? }));
        heard.chain([self.dialer.endpoint.own_peer()]).collect()
    }

    fn guard(&self) -> Option<Arc<Guard>> {
        Some(self.dialer.guard().clone())
    }

    fn refusal(&self) -> Option<String> {
        self.dialer
            .guard()
            .reason()
            .or_else(|| self.dialer.links.failures.unfit_because(self.dialer.endpoint.node_id()))
    }

    fn isolation_cause(&self) -> Option<String> {
        let too_old = self.dialer.links.failures.too_old_peer();
        too_old.or_else(|| Announcer::new(self.dialer.clone()).what_keeps_it_from_all_others())
    }
}
