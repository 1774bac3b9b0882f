//! What Aspen adds to each network that Raft uses.
//!
//! It times the answers for [`QuorumClock`], has the news of commits travel with entries, answers the probes that a vote has
//! made needless, and writes a snapshot when a member needs one.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use aspen_model::{NodeId, NodeInfo, limits};
use aspen_store::snapshot::SnapshotData;
use aspen_store::state::StateReader;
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
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};

use super::commit_notify::{CommitNotify, with_entries};
use super::quorum_clock::{Accepted, QuorumClock};
use super::voter_logs::{VoterLog, VoterLogs};

/// No snapshot is written for a member that has not answered within this time.
const SNAPSHOT_FOR_ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Pause after a snapshot could not be written. An attempt may read all of the state.
const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A network with these additions.
#[derive(Clone)]
pub(crate) struct TimedNetwork<N> {
    network: N,
    clock: Arc<QuorumClock>,
    news: Arc<CommitNotify>,
    voter_logs: Arc<VoterLogs>,
    reader: StateReader,
}

impl<N> TimedNetwork<N> {
    pub(crate) fn new(
        network: N,
        clock: Arc<QuorumClock>,
        news: Arc<CommitNotify>,
        reader: StateReader,
    ) -> Self {
        Self { network, clock, news, voter_logs: Arc::default(), reader }
    }

    fn timed<C>(&self, client: C, target: NodeId) -> TimedClient<C> {
        let log = VoterLog::new(self.voter_logs.clone(), target);
        TimedClient {
            client,
            target,
            clock: self.clock.clone(),
            news: None,
            log,
            reader: self.reader.clone(),
        }
    }
}

impl<N: RaftNetworkFactory<TypeConfig>> RaftNetworkFactory<TypeConfig> for TimedNetwork<N>
where
    N::Network: NetSnapshot<TypeConfig, SnapshotData = SnapshotData>,
{
    type Network = TimedClient<N::Network>;

    async fn new_client(&mut self, target: NodeId, node: &NodeInfo) -> Self::Network {
        let client = self.network.new_client(target, node).await;
        TimedClient { news: Some(self.news.clone()), ..self.timed(client, target) }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &NodeInfo) -> Self::Network {
        let client = self.network.new_heartbeat_client(target, node).await;
        self.timed(client, target)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &NodeInfo) -> Self::Network {
        let client = self.network.new_snapshot_client(target, node).await;
        self.timed(client, target)
    }
}

/// A client of one other node on such a network.
pub(crate) struct TimedClient<C> {
    client: C,
    target: NodeId,
    clock: Arc<QuorumClock>,
    /// Absent for heartbeats, which are not to wait.
    news: Option<Arc<CommitNotify>>,
    log: VoterLog,
    reader: StateReader,
}

/// The requests of one stream that wait for their answers, which come in the same order.
#[derive(Default)]
struct Unanswered(Mutex<VecDeque<(Vote, Instant)>>);

impl Unanswered {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(Vote, Instant)>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

type RpcError = RPCError<TypeConfig>;
type AppendResult = StreamAppendResult<TypeConfig>;

impl<C: NetStreamAppend<TypeConfig>> NetStreamAppend<TypeConfig> for TimedClient<C> {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let unanswered = Arc::new(Unanswered::default());
        let sent = unanswered.clone();
        let mut input = match &self.news {
            Some(news) => with_entries(input, news.clone()),
            None => input.boxed(),
        };
        async move {
            // The entries that Raft was to begin with may be purged. It notices that only when the stream ends.
            let first =
                tokio::time::timeout(Duration::from_millis(limits::STREAM_IDLE_MS), input.next()).await;
            let Ok(Some(first)) = first else { return Ok(futures::stream::empty().boxed()) };
            if let Some(matching) = self.log.matching(&first) {
                return Ok(futures::stream::iter([Ok(Ok(Some(matching)))]).boxed());
            }
            let requests = futures::stream::iter([first]).chain(input).inspect(move |request| {
                sent.lock().push_back((request.vote, Instant::now()));
            });
            let answers = self.client.stream_append(requests, option).await?;
            let (target, clock) = (self.target, &self.clock);
            let timed = answers.inspect(move |answer| {
                let request = unanswered.lock().pop_front();
                let is_accepted = matches!(answer, Ok(Ok(_) | Err(StreamAppendError::Conflict(_))));
                if let Some((vote, sent_at)) = request.filter(|_| is_accepted) {
                    clock.note(target, Accepted { vote, sent_at, took: sent_at.elapsed() });
                }
            });
            Ok(timed.boxed())
        }
        .boxed()
    }
}

impl<C: NetBackoff<TypeConfig>> NetBackoff<TypeConfig> for TimedClient<C> {
    fn backoff(&self) -> Option<Backoff> {
        self.client.backoff()
    }
}

impl<C: NetVote<TypeConfig>> NetVote<TypeConfig> for TimedClient<C> {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let response = self.client.vote(rpc.clone(), option).await?;
        self.log.note_vote(&rpc, &response);
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.client.pre_vote(rpc, option).await
    }
}

impl<C: NetTransferLeader<TypeConfig>> NetTransferLeader<TypeConfig> for TimedClient<C> {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.client.transfer_leader(req, option).await
    }
}

impl<C: NetSnapshot<TypeConfig, SnapshotData = SnapshotData>> NetSnapshot<TypeConfig> for TimedClient<C> {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if snapshot.snapshot.is_written() {
            return self.client.full_snapshot(vote, snapshot, cancel, option).await;
        }
        if self.clock.has_answered_within(self.target, SNAPSHOT_FOR_ANSWER_WITHIN) {
            tokio::select! {
                biased;
                closed = cancel => return Err(StreamingError::Closed(closed)),
                () = write_snapshot_for(self.target, &self.reader) => {}
            }
        }
        // A file that was written now has a later last entry than this snapshot. Raft learns it by asking again.
        Err(StreamingError::Unreachable(Unreachable::from_string("the snapshot was not written yet")))
    }
}

async fn write_snapshot_for(target: NodeId, reader: &StateReader) {
    if let Err(error) = reader.write_snapshot_if_missing().await {
        metrics::counter!("aspen_storage_snapshots_put_off_total").increment(1);
        tracing::warn!(peer = %target, "node {target} cannot catch up until this node has written a snapshot for it: {error}");
        tokio::time::sleep(SNAPSHOT_RETRY_PAUSE).await;
    }
}
