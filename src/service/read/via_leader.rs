//! Sends reads to the leader if this member lags too far behind to answer them in time.
//!
//! While it asks the leader, the member also keeps waiting for its own state to catch up, and uses whichever
//! is ready first. So a read is not delayed if the leader's build does not support these requests.
//!
//! # Invariants
//!
//! - The leader's reply includes the users and roles of the state that it read. This node starts using them
//!   before it returns the answer. If they have changed, the API checks the client's permissions again.
//! - A reply that cannot be completed ends with an error.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use aspen_model::{ClusterError, KvError, NodeId, Revision, limits};
use aspen_raft::consensus::observe::Route;
use aspen_raft::forward::read_messages::{
    Begun, CursorId, Head, LeaderRead, LeaderReadReply, SentQuery, Step,
};
use aspen_raft::forward::{ForwardReply, ForwardRequest};
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use crate::routing::replicated_state::ReplicatedState;
use crate::{deadline, left, millis};

/// Maximum number of `Begin` and `Head` requests in flight to the leader. `Begin` starts a read there, and
/// `Head` fetches only the current revision, users and roles. Each request takes one of the connection's
/// 1,024 streams.
const BEGINS_MAX_COUNT: usize = 512;

/// Maximum number of `Next` and `Measure` requests in flight to the leader. They fetch a read's next chunk of
/// keys, or the size of its remaining keys. The limit is low because the chunks share the network link with
/// the log entries that this node needs to catch up.
const STEPS_MAX_COUNT: usize = 8;

/// The timeout of a request to the leader for a read's next chunk of keys (`Next`) or for their size
/// (`Measure`). It is long because the leader may have to wait for memory, and one key can have 10 MiB.
const STEP_TIMEOUT_MS: u64 = 30_000;

/// Pause before a lagging member retries a read request to the leader that got no usable answer.
const RETRY_INTERVAL_MS: u64 = 200;

/// If this node's state was last known to be current more than this long ago, the node asks the leader for
/// the current users and roles. This is also the interval at which it checks that.
const AUTH_REFRESH_MS: u64 = 2_000;

/// Capacity of the queue of cursors that this node is yet to close on the leader. If the queue is full, a
/// cursor is left to expire there instead.
const CLOSING_MAX_COUNT: usize = 1_024;

/// Sends this member's reads to the leader while its own state lags.
pub struct LeaderReads {
    state: Arc<ReplicatedState>,
    pub(crate) begins: Semaphore,
    steps: Semaphore,
    closing: mpsc::Sender<(NodeId, CursorId)>,
}

/// The leader's answer to a query, or its refusal.
pub(crate) type LeaderResult<T> = Result<T, KvError>;

/// The leader's first reply to a query: the response so far, and a cursor for any remaining keys.
pub(crate) struct FirstStep {
    pub(crate) revision: Revision,
    pub(crate) begun: Begun,
    /// Present if more keys remain to be fetched.
    pub(crate) cursor: Option<Arc<Cursor>>,
}

/// A handle for the remaining keys of a result. Dropping it closes the cursor on the leader.
pub(crate) struct Cursor {
    reads: Arc<LeaderReads>,
    leader: NodeId,
    pub(crate) id: CursorId,
}

impl LeaderReads {
    pub(crate) fn start(state: Arc<ReplicatedState>) -> Arc<Self> {
        let (closing, closed) = mpsc::channel(CLOSING_MAX_COUNT);
        let (begins, steps) = (Semaphore::new(BEGINS_MAX_COUNT), Semaphore::new(STEPS_MAX_COUNT));
        let reads = Arc::new(Self { state, begins, steps, closing });
        let alarm = &reads.state.replica.consensus.alarm;
        alarm.spawn(close_cursors(Arc::downgrade(&reads), closed));
        alarm.spawn(refresh_auth(Arc::downgrade(&reads)));
        reads
    }

    /// Brings this node's users and roles up to date, and returns the cluster's revision. It works on a node
    /// that lags.
    ///
    /// # Errors
    /// [`KvError`], if no leader confirms the request.
    pub fn refresh(&self) -> BoxFuture<'_, Result<Revision, KvError>> {
        Box::pin(async move {
            let until = deadline();
            let mut revision = None;
            if !self.state.await_unless_lagging(until).await? {
                let at_leader = self.keep_asking(until, || self.head(until));
                revision = Box::pin(first_of(self.state.await_linearizable(until), at_leader)).await?;
            }
            Ok(revision.unwrap_or_else(|| self.state.replica.reader.revision()))
        })
    }

    /// The highest revision that this node has returned to a client, if this node has not applied that
    /// revision yet, and otherwise `None`. A lagging node can return such a revision by passing on the
    /// leader's reply.
    pub fn returned_but_unapplied(&self) -> Option<Revision> {
        self.state.lag.returned_but_unapplied()
    }

    /// Repeats `attempt`, a request to the leader, until it returns `Some`. Returns `None` at the deadline
    /// `until`. It also returns `None` if this node itself leads, has stopped, or is not in a cluster.
    pub(crate) async fn keep_asking<T, F>(&self, until: Instant, attempt: impl Fn() -> F) -> Option<T>
    where
        F: Future<Output = Option<T>>,
    {
        let replica = &self.state.replica;
        let asking = async {
            while matches!(replica.route(), Route::Remote(_) | Route::NoLeader(_)) && !replica.is_removed() {
                if let Some(result) = attempt().await {
                    return Some(result);
                }
                tokio::time::sleep(Duration::from_millis(RETRY_INTERVAL_MS)).await;
            }
            None
        };
        tokio::time::timeout(left(until), asking).await.ok().flatten()
    }

    /// Asks the leader once to begin a query. Returns `None` if no usable reply arrives.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        query: SentQuery,
        until: Instant,
    ) -> Option<LeaderResult<FirstStep>> {
        // The request runs in a separate task, so that it finishes even if the caller is cancelled. Otherwise
        // this node would not get the cursor that the leader opens, and could not close it.
        let reads = self.clone();
        let found = tokio::spawn(async move { reads.open(query, until).await }).await.ok()??;
        if let Ok(found) = &found {
            self.state.lag.note_returned(found.revision);
            metrics::counter!("aspen_reads_through_leader_total").increment(1);
        }
        Some(found)
    }

    async fn open(self: &Arc<Self>, query: SentQuery, until: Instant) -> Option<LeaderResult<FirstStep>> {
        let request = LeaderRead::Begin { auth_revision: self.auth_revision(), query: Box::new(query) };
        let (leader, reply) = self.ask_leader(request, until).await?;
        let (head, begun) = match reply {
            Ok(LeaderReadReply::Begun(head, begun)) => (head, begun),
            // Only these two errors are passed to the client. Any other error is about the leader and not
            // about the query.
            Err(error @ (KvError::Compacted { .. } | KvError::FutureRevision { .. })) => {
                return Some(Err(error));
            }
            Ok(_) | Err(_) => return None,
        };
        let cursor =
            begun.remaining.as_ref().map(|(id, _)| Arc::new(Cursor { reads: self.clone(), leader, id: *id }));
        let revision = self.adopt(head)?;
        Some(Ok(FirstStep { revision, begun, cursor }))
    }

    async fn head(&self, until: Instant) -> Option<LeaderResult<Revision>> {
        let _turn = self.begins.acquire().await.ok()?;
        match self.ask_leader(LeaderRead::Head { auth_revision: self.auth_revision() }, until).await? {
            (_, Ok(LeaderReadReply::Head(head))) => self.adopt(head).map(Ok),
            _ => None,
        }
    }

    fn auth_revision(&self) -> u64 {
        self.state.replica.reader.auth_mark().revision
    }

    fn adopt(&self, Head { revision, auth }: Head) -> Option<Revision> {
        if let Some(Err(error)) = auth.map(|auth| self.state.replica.reader.adopt_auth(auth)) {
            tracing::warn!("the leader sent corrupt users and roles: {error}");
            return None;
        }
        Some(revision)
    }

    async fn ask_leader(
        &self,
        request: LeaderRead,
        until: Instant,
    ) -> Option<(NodeId, LeaderResult<LeaderReadReply>)> {
        let replica = &self.state.replica;
        let Route::Remote(leader) = replica.route() else { return None };
        tokio::select! {
            biased;
            reply = self.ask(leader, request, millis(left(until))) => Some((leader, reply?)),
            () = replica.consensus.deposed(&replica.raft, leader) => None,
        }
    }

    async fn ask(
        &self,
        node_id: NodeId,
        request: LeaderRead,
        timeout_ms: u64,
    ) -> Option<LeaderResult<LeaderReadReply>> {
        let answer = self.state.router.forwarder.forward(node_id, ForwardRequest::Read(request), timeout_ms);
        match answer.await {
            Ok(Ok(ForwardReply::Read(reply))) => Some(Ok(*reply)),
            Ok(Err(ClusterError::Kv(error))) => Some(Err(error)),
            Ok(_) => None,
            Err(error) => {
                tracing::debug!("a read through the leader failed: {error}");
                None
            }
        }
    }
}

/// Waits until this node's state is ready (`here`) or the leader has answered (`at_leader`). Returns the
/// leader's answer, or `None` if the caller should read locally.
pub(crate) async fn first_of<T>(
    here: impl Future<Output = Result<(), KvError>>,
    at_leader: impl Future<Output = Option<LeaderResult<T>>>,
) -> Result<Option<T>, KvError> {
    let (mut here, mut at_leader) = (pin!(here), pin!(at_leader));
    tokio::select! {
        biased;
        ready = &mut here => match ready {
            Ok(()) => Ok(None),
            // The local wait has failed, but the leader may still answer, for example if only this node's
            // disk hangs.
            Err(error) => at_leader.await.unwrap_or(Err(error)).map(Some),
        },
        answer = &mut at_leader => match answer {
            Some(answer) => answer.map(Some),
            None => here.await.map(|()| None),
        },
    }
}

impl Cursor {
    /// Requests the next chunk of keys, or their size, from the node that holds the cursor, even if that node
    /// no longer leads.
    pub(crate) async fn step(&self, request: LeaderRead) -> Result<Step, KvError> {
        let reads = &self.reads;
        let began = Instant::now();
        // This wait needs no timeout, because each step that holds a permit has one.
        let _turn = reads.steps.acquire().await.expect("the semaphore is never closed");
        match reads.ask(self.leader, request, STEP_TIMEOUT_MS).await {
            Some(Ok(LeaderReadReply::Step(step))) => Ok(step),
            _ => Err(KvError::ReadTimedOut {
                node_id: reads.state.replica.node_id(),
                waited_ms: millis(began.elapsed()),
            }),
        }
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        self.reads.closing.try_send((self.leader, self.id)).ok();
    }
}

async fn close_cursors(reads: Weak<LeaderReads>, mut closed: mpsc::Receiver<(NodeId, CursorId)>) {
    let mut cursors = Vec::new();
    while closed.recv_many(&mut cursors, CLOSING_MAX_COUNT).await > 0 {
        let Some(reads) = reads.upgrade() else { return };
        for of_node in std::mem::take(&mut cursors).chunk_by(|one, other| one.0 == other.0) {
            let request = LeaderRead::Close(of_node.iter().map(|(_, id)| *id).collect());
            reads.ask(of_node[0].0, request, limits::REQUEST_TIMEOUT_MS).await;
        }
    }
}

/// Periodically fetches the users and roles from the leader while this node lags. Otherwise this node would
/// refuse a newly added user without asking the leader, and would keep serving the watches of a deleted user.
async fn refresh_auth(reads: Weak<LeaderReads>) {
    let pause = Duration::from_millis(AUTH_REFRESH_MS);
    loop {
        aspen_raft::ticks::pause(pause).await;
        let Some(reads) = reads.upgrade() else { return };
        if reads.state.router.views.fresh_at().is_none_or(|fresh_at| fresh_at.elapsed() > pause) {
            reads.head(deadline()).await;
        }
    }
}
