//! The key-value service of a node, with a way to forward over the fabric.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterError, NodeId, Peer, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::operations::Operations;
use aspen_raft::consensus::read_quorum::ReadQuorum;
use aspen_raft::consensus::timings::RaftTimings;
use aspen_raft::forward::{ForwardError, ForwardReply, ForwardRequest, Forwarder};
use aspen_service::actor::{RaftActor, RaftMessage};
use aspen_service::{ServiceParts, Services};
use aspen_store::metadata::rollback::Process;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::DiskHealth;
use aspen_store::state::disk_space::Space;
use futures::future::BoxFuture;
use ractor::{Actor, ActorRef};
use tokio::task::JoinHandle;

use super::fabric::Fabric;
use super::info;
use super::rpc::{Message, Rpc};
use aspen_raft::peers::{Peers, PriorKnowledge};

/// A running service.
pub(super) struct Served {
    pub(super) service: Services,
    actor: ActorRef<RaftMessage>,
    actor_task: JoinHandle<()>,
}

impl Served {
    pub(super) async fn start(
        fabric: &Arc<Fabric>,
        node_id: NodeId,
        raft: &RaftHandle,
        reader: &StateReader,
        read_quorum: &ReadQuorum,
        timings: RaftTimings,
    ) -> Self {
        let door = fabric.door_of(node_id).expect("the node is attached");
        let arguments = (raft.clone(), door.consensus.alarm.clone());
        let (actor, actor_task) =
            Actor::spawn(None, RaftActor, arguments).await.expect("the actor of Raft starts");
        let service = Services::start(ServiceParts {
            raft: raft.clone(),
            operations: Operations::on(raft.clone()),
            control: None,
            reader: reader.clone(),
            timings,
            forwarder: Arc::new(FabricForwarder { fabric: fabric.clone(), own: node_id }),
            peers: Arc::new(FabricForwarder { fabric: fabric.clone(), own: node_id }),
            consensus: door.consensus,
            read_quorum: read_quorum.clone(),
            disk: Arc::new(DiskHealth::new(Arc::new(Space::unlimited()), Arc::default(), reader.clone())),
            limits: Default::default(),
            compresses_values: true,
            memory: Default::default(),
        });
        fabric.serve_forwarded(node_id, service.forwarded.clone());
        Self { service, actor, actor_task }
    }

    pub(super) async fn stop(self) {
        self.actor.stop(None);
        self.actor_task.await.expect("the actor of Raft ends");
    }
}

/// Forwards requests over the fabric.
struct FabricForwarder {
    fabric: Arc<Fabric>,
    own: NodeId,
}

impl Peers for FabricForwarder {
    fn process_of(&self, key: &PublicKey) -> Option<Process> {
        let is_its = |id: &NodeId| info(id.0).public_key == *key;
        self.fabric.process_of(self.fabric.ids().into_iter().find(is_its)?)
    }

    fn rejected_by(&self) -> BTreeSet<NodeId> {
        let is_shut_out = self.fabric.faults().is_shut_out(self.own);
        self.fabric.ids().into_iter().filter(|id| is_shut_out && *id != self.own).collect()
    }

    fn introduce<'a>(
        &'a self,
        peer: &'a Peer,
        _timeout_ms: u64,
    ) -> BoxFuture<'a, Result<PriorKnowledge, ForwardError>> {
        Box::pin(async move {
            let node_id = peer.node_id;
            let met = self.fabric.connect(node_id);
            let met = met.map(|_| PriorKnowledge::New);
            met.map_err(|failure| ForwardError::Unreachable { node_id, reason: format!("{failure:?}") })
        })
    }

    fn forget(&self, peer: &Peer) {
        self.fabric.recorder().let_go.push(peer.node_id);
    }
}

impl Forwarder for FabricForwarder {
    fn forward(
        &self,
        leader: NodeId,
        request: ForwardRequest,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<Result<ForwardReply, ClusterError>, ForwardError>> {
        Box::pin(async move {
            let unreachable =
                |failure| ForwardError::Unreachable { node_id: leader, reason: format!("{failure:?}") };
            let no_answer = |reason: String| ForwardError::NoAnswer { node_id: leader, reason };

            let message = match request {
                ForwardRequest::LeaderView => Message::LeaderView,
                ForwardRequest::Read(_) => Message::LeaderRead,
                _ => Message::Forward,
            };
            let rpc = Rpc { from: self.own, to: leader, message };
            self.fabric.depart(&rpc).await.map_err(unreachable)?;
            let door = self.fabric.connect(leader).map_err(unreachable)?;
            self.fabric.admit(&door, &rpc).map_err(unreachable)?;
            let handler = door.forward.ok_or_else(|| no_answer("the node has no service".to_owned()))?;
            let bound = Duration::from_millis(timeout_ms);
            let answer = tokio::time::timeout(bound, handler.handle(request)).await;
            let answer = answer.map_err(|_| no_answer(format!("nothing within {timeout_ms} ms")))?;
            self.fabric.come_back(&rpc).await.map_err(|failure| no_answer(format!("{failure:?}")))?;
            Ok(answer)
        })
    }
}
