//! Passes the requests of leaders and candidates to Raft, so that a slow disk costs no leader its place.
//!
//! openraft answers a heartbeat only when all entries before it are flushed. A follower that is busy with a slow sync
//! would look dead, so the heartbeat is answered here.
//!
//! # Invariants
//! - Such an answer acknowledges only entries that are flushed under the leader's vote, and Raft still had that vote
//!   after the heartbeat arrived.
//! - A follower whose log is stalled gives no such answer, because it cannot be part of a quorum.

use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_store::durability::fsync_monitor::{SYNC_STALLED_MS, SyncedFile};
use aspen_store::state::disk_health::DiskHealth;
use aspen_store::types::{LogId, TypeConfig, Vote};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult, VoteRequest,
    VoteResponse,
};

use super::staleness::Freshness;
use crate::RaftHandle;

/// Time for Raft's own answer to a heartbeat, which costs less. A healthy disk flushes sooner.
const FLUSH_WAIT: Duration = Duration::from_millis(20);

type Request = AppendEntriesRequest<TypeConfig>;
type Answer = Result<StreamAppendResult<TypeConfig>, Fatal<TypeConfig>>;

/// Answers a pre-vote. It is refused while an election waits for slow disks.
///
/// # Errors
/// If Raft has stopped.
pub async fn pre_vote(
    raft: &RaftHandle,
    freshness: &Freshness,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
    let mut response = raft.pre_vote(request).await?;
    response.vote_granted &= !freshness.elections.is_in_progress();
    Ok(response)
}

/// Answers a leader's stream of requests in order, up to the first refusal.
pub fn appends(
    raft: RaftHandle,
    freshness: Arc<Freshness>,
    disk: Arc<DiskHealth>,
    requests: impl Stream<Item = Request> + Send + 'static,
) -> BoxStream<'static, Answer> {
    let requests = freshness.listen(&raft, requests).boxed();
    let answers = stream::unfold(Some((raft, disk, requests)), |state| async move {
        let (raft, disk, mut requests) = state?;
        let request = requests.next().await?;
        if !request.entries.is_empty() {
            // This stream replicates the log, so the rest of it is pipelined.
            let rest = raft.stream_append(stream::iter([request]).chain(requests));
            return Some((rest.boxed().left_stream(), None));
        }
        let answer = heartbeat(&raft, &disk, request).await;
        let next = matches!(answer, Ok(Ok(_))).then_some((raft, disk, requests));
        Some((stream::iter([answer]).right_stream(), next))
    });
    answers.flatten().boxed()
}

async fn heartbeat(raft: &RaftHandle, disk: &DiskHealth, request: Request) -> Answer {
    let (vote, matched) = (request.vote, request.prev_log_id);
    let response = tokio::select! {
        biased;
        response = raft.append_entries(request) => response.map_err(RaftError::unwrap_fatal)?,
        true = follows_during_sync(raft, disk, vote, matched) => AppendEntriesResponse::Success,
    };
    Ok(match response {
        AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => Ok(matched),
        AppendEntriesResponse::HigherVote(higher) => Err(StreamAppendError::HigherVote(higher)),
        AppendEntriesResponse::Conflict => {
            Err(StreamAppendError::Conflict(matched.expect("the start of the log never conflicts")))
        }
    })
}

async fn follows_during_sync(
    raft: &RaftHandle,
    disk: &DiskHealth,
    vote: Vote,
    matched: Option<LogId>,
) -> bool {
    tokio::time::sleep(FLUSH_WAIT).await;
    let has_vote = raft.with_raft_state(move |state| *state.vote_ref() == vote).await.unwrap_or(false);
    let flushed = raft.watch_log_progress().get();
    let sync = disk.syncs().under_way_to(SyncedFile::Log, Instant::now()).unwrap_or_default();
    has_vote
        && flushed.is_some_and(|flushed| flushed.vote == vote && flushed.last_log_id >= matched)
        && sync < Duration::from_millis(SYNC_STALLED_MS)
}
