//! openraft's network over the simulated one.

use std::time::{Duration, Instant, SystemTime};

use aspen_model::{LeaderView, NodeId, NodeInfo};
use aspen_raft::consensus::inbound;
use aspen_raft::consensus::rpc_metrics::Rpc;
use aspen_store::copies::snapshot::SnapshotData;
use aspen_store::types::{TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::Serve;
use super::stream::AppendReply;
use super::{Address, CallError, Handlers, Lane, Network};

type RpcError = RPCError<TypeConfig>;
type AppendRequest = AppendEntriesRequest<TypeConfig>;
type AppendResult = openraft::raft::AppendResult<TypeConfig>;
/// What a node answers, or why its Raft could not.
type Answer<A> = Result<A, String>;
/// A heartbeat, with the leader's view and the arrival of the previous one. A real follower keeps that time
/// with its stream.
type Beat = (AppendRequest, Option<(LeaderView, SystemTime)>);

/// Makes clients of other nodes for one node's Raft.
#[derive(Clone)]
pub struct SimulatedNetwork {
    own: Address,
    network: Network,
}

impl SimulatedNetwork {
    /// That of a node.
    pub fn new(own: Address, network: Network) -> Self {
        Self { own, network }
    }

    fn client(&self, target: NodeId, beats: bool) -> PeerClient {
        PeerClient { own: self.own, target, network: self.network.clone(), beats, last_beat: None }
    }
}

impl RaftNetworkFactory<TypeConfig> for SimulatedNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, _node: &NodeInfo) -> PeerClient {
        self.client(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, _node: &NodeInfo) -> PeerClient {
        self.client(target, true)
    }
}

/// One node's client of another.
pub struct PeerClient {
    own: Address,
    target: NodeId,
    network: Network,
    /// Whether all that is appended here are heartbeats.
    beats: bool,
    /// When the last heartbeat arrived, and when its answer did.
    last_beat: Option<(SystemTime, Instant)>,
}

impl PeerClient {
    fn way(&self) -> (Address, NodeId) {
        (self.own, self.target)
    }

    async fn call<Q, A>(
        &self,
        rpc: Rpc,
        request: &Q,
        patience: Duration,
        serve: Serve<Q, Answer<A>>,
    ) -> Result<A, RpcError>
    where
        Q: Serialize + DeserializeOwned + Send + 'static,
        A: Serialize + DeserializeOwned + Send + 'static,
    {
        let way = (self.own, self.target, Lane::Control);
        let answer = self.network.call(way, rpc.name(), request, patience, serve).await;
        // A late heartbeat closes no connection of the real transport.
        if matches!(answer, Err(CallError::NoAnswer(_))) && !matches!(rpc, Rpc::Heartbeat) {
            self.network.drop_link(self.own, self.target, Lane::Control);
        }
        let answer = answer.map_err(|error| error.to_string()).and_then(|answer| answer);
        self.network.count_rpc(self.way(), rpc, answer.as_ref().err().map(String::as_str));
        answer.map_err(|reason| unreachable(&reason))
    }

    async fn beat(&mut self, request: AppendRequest, timeout: Duration) -> Result<AppendResult, RpcError> {
        let view = self.last_beat.take().and_then(|(arrived_at, answered_at)| {
            let consensus = self.network.station(self.own)?.handlers()?.consensus;
            Some((consensus.view_for(&request, answered_at)?, arrived_at))
        });
        let (result, arrived_at) = self.call(Rpc::Heartbeat, &(request, view), timeout, serve_beat).await?;
        self.last_beat = result.is_ok().then(|| (arrived_at, Instant::now()));
        Ok(result.map_err(Into::into))
    }

    /// One beat after the other, until one fails or is refused.
    fn beats<S>(
        &mut self,
        input: S,
        timeout: Duration,
    ) -> impl Stream<Item = Result<AppendResult, RpcError>> + Send
    where
        S: Stream<Item = AppendRequest> + Send + Unpin + 'static,
    {
        futures::stream::unfold(Some((self, input)), move |state| async move {
            let (client, mut input) = state?;
            let request = input.next().await?;
            let result = client.beat(request, timeout).await;
            let goes_on = matches!(result, Ok(Ok(_)));
            Some((result, goes_on.then_some((client, input))))
        })
    }
}

fn unreachable(reason: &str) -> RpcError {
    RpcError::Unreachable(Unreachable::from_string(reason.to_owned()))
}

fn serve_beat(
    handlers: Handlers,
    (request, view): Beat,
) -> BoxFuture<'static, Answer<(AppendReply, SystemTime)>> {
    async move {
        if let Some(mut check) = handlers.check_leader() {
            check.append(&request).await.map_err(|withheld| withheld.to_string())?;
        }
        let arrived_at = SystemTime::now();
        if let Some((view, previous)) = view
            && let Some(previous_at) = previous.elapsed().ok().and_then(|ago| Instant::now().checked_sub(ago))
        {
            handlers.consensus.note_carried(
                &request.vote,
                previous_at,
                view,
                handlers.reader.applied_index(),
            );
        }
        let beat = futures::stream::iter([request]);
        let mut results = inbound::appends(handlers.raft, handlers.consensus, handlers.disk, beat);
        match results.next().await {
            Some(Ok(result)) => Ok((result.map_err(Into::into), arrived_at)),
            Some(Err(fatal)) => Err(fatal.to_string()),
            None => Err("no result".to_owned()),
        }
    }
    .boxed()
}

impl NetBackoff<TypeConfig> for PeerClient {
    fn backoff(&self) -> Option<Backoff> {
        let steps = [50, 100, 200].into_iter().chain(std::iter::repeat(300));
        Some(Backoff::new(steps.map(Duration::from_millis)))
    }
}

impl NetStreamAppend<TypeConfig> for PeerClient {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        async move {
            if self.beats {
                let timeout = option.hard_ttl().max(self.network.0.timeouts.rpc);
                return Ok(self.beats(input, timeout).boxed());
            }
            let (network, way) = (&self.network, self.way());
            let pipe = network.open_appends(self.own, self.target, input).await.map_err(|reason| {
                network.count_rpc((self.own, self.target), Rpc::Append, Some(&reason));
                unreachable(&reason)
            })?;
            let results = futures::stream::unfold(Some(pipe), move |pipe| async move {
                let mut pipe = pipe?;
                let result = pipe.next().await?;
                network.count_rpc(way, Rpc::Append, result.as_ref().err().map(String::as_str));
                let result = result.map_err(|reason| unreachable(&reason));
                let goes_on = matches!(result, Ok(Ok(_)));
                Some((result, goes_on.then_some(pipe)))
            });
            Ok(results.boxed())
        }
        .boxed()
    }
}

impl NetVote<TypeConfig> for PeerClient {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.call(Rpc::Vote, &rpc, option.soft_ttl(), |handlers, rpc| {
            async move {
                handlers.may_vote(&rpc).await?;
                let response = handlers.raft.vote(rpc).await.map_err(|error| error.to_string())?;
                if response.vote_granted {
                    handlers.prepare_for(response.vote);
                }
                Ok(response)
            }
            .boxed()
        })
        .await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.call(Rpc::PreVote, &rpc, option.soft_ttl(), |handlers, rpc| {
            async move {
                handlers.may_vote(&rpc).await?;
                inbound::pre_vote(&handlers.raft, &handlers.consensus, rpc)
                    .await
                    .map_err(|error| error.to_string())
            }
            .boxed()
        })
        .await
    }
}

impl NetTransferLeader<TypeConfig> for PeerClient {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call(Rpc::TransferLeader, &req, option.soft_ttl(), |handlers, req| {
            async move {
                handlers.takes_part().await?;
                handlers.raft.handle_transfer_leader(req).await.map_err(|error| error.to_string())
            }
            .boxed()
        })
        .await
    }
}

impl NetSnapshot<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = self.network.send_snapshot(self.own, self.target, vote, snapshot) => sent,
        };
        self.network.count_rpc(self.way(), Rpc::Snapshot, sent.as_ref().err().map(String::as_str));
        sent.map_err(|reason| StreamingError::Unreachable(Unreachable::from_string(reason)))
    }
}
