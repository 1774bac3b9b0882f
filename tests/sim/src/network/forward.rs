//! Requests of a node's clients, carried to the leader.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterError, NodeId, Peer};
use aspen_raft::forward::read_messages::LeaderReadReply;
use aspen_raft::forward::{ForwardError, ForwardHandler, ForwardReply, ForwardRequest, Forwarder};
use aspen_raft::guard::Guard;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Address, CallError, Handlers, Lane, Network};
use aspen_raft::peers::{Peers, PriorKnowledge};

/// The least time that a forwarded request gets.
const FORWARD_TIMEOUT_MIN: Duration = Duration::from_millis(300);

/// The way from one node to other members.
pub struct SimulatedForwarder {
    own: Address,
    network: Network,
}

impl SimulatedForwarder {
    /// That of a node.
    pub fn new(own: Address, network: Network) -> Self {
        Self { own, network }
    }
}

impl Peers for SimulatedForwarder {
    fn introduce<'a>(
        &'a self,
        peer: &'a Peer,
        _timeout_ms: u64,
    ) -> BoxFuture<'a, Result<PriorKnowledge, ForwardError>> {
        Box::pin(async move {
            let node_id = peer.node_id;
            let unreachable = |reason: &str| ForwardError::Unreachable { node_id, reason: reason.to_owned() };
            let station = self.network.station(self.own).ok_or_else(|| unreachable("off the network"))?;
            let before =
                if station.key_of(node_id).is_some() { PriorKnowledge::Known } else { PriorKnowledge::New };
            let declared = station.book.change(|known| known.declare(peer.clone()));
            declared.map_err(|error| unreachable(&error.to_string()))?;
            let met = self.network.connect(self.own, node_id, Lane::Control).await;
            match (&met, before) {
                (Ok(_), _) => self.network.tell_members(&station, node_id).await,
                (Err(_), PriorKnowledge::New) => self.forget(peer),
                (Err(_), PriorKnowledge::Known) => {}
            }
            met.map(|_| before).map_err(|reason| unreachable(&reason))
        })
    }

    fn forget_conflicting(&self, peer: &Peer) {
        if let Some(station) = self.network.station(self.own) {
            self.network.cut_off(self.own, &station.book.change(|known| known.forget_conflicting(peer)));
        }
    }

    fn refusal(&self) -> Option<String> {
        self.network.station(self.own)?.refusal()
    }

    fn guard(&self) -> Option<Arc<Guard>> {
        self.network.station(self.own)?.guard().cloned()
    }

    fn forget(&self, peer: &Peer) {
        if let Some(station) = self.network.station(self.own) {
            station.book.change(|known| known.forget(peer.node_id));
        }
    }
}

impl Forwarder for SimulatedForwarder {
    fn forward(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<Result<ForwardReply, ClusterError>, ForwardError>> {
        Box::pin(async move {
            let limit = Duration::from_millis(timeout_ms).max(FORWARD_TIMEOUT_MIN);
            let way = (self.own, leader, Lane::Forward);
            let answer = self.network.call(way, "forward", &request, limit, serve).await;
            if let Ok(Ok(ForwardReply::Read(reply))) = &answer
                && matches!(**reply, LeaderReadReply::Begun(..))
            {
                self.network.0.world.count("reads through the leader");
            }
            answer.map_err(|error| {
                let (node_id, reason) = (leader, error.to_string());
                match error {
                    CallError::NotSent(_) => ForwardError::Unreachable { node_id, reason },
                    CallError::NoAnswer(_) => ForwardError::NoAnswer { node_id, reason },
                }
            })
        })
    }
}

fn serve(
    handlers: Handlers,
    request: ForwardRequest,
) -> BoxFuture<'static, Result<ForwardReply, ClusterError>> {
    async move { handlers.service.forwarded.handle(request).await }.boxed()
}
