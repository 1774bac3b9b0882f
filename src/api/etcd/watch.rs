//! Serves etcd's Watch service, in which one stream carries many watches.
//!
//! Responses are built only as the client reads them. So a client that reads nothing costs only the memory of
//! its queue of events, called an inbox ([`aspen_store::state::watch`]), and of one chunk of a response.
//!
//! # Invariants
//! No other response is sent between the fragments of a revision, because clients join consecutive fragments.

mod response;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use aspen_model::messages::etcdserverpb::watch_create_request::FilterType;
use aspen_model::messages::etcdserverpb::watch_request::RequestUnion;
use aspen_model::messages::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use aspen_model::{AuthError, Event, KeyRange, Revision};
use aspen_store::state::watch::{ChunkError, Chunks, LargeRevision, Notification, WatchStream, Watched};
use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt, StreamExt, stream};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tonic::Status;

use super::framing::Messages;
use super::outgoing::Outgoing;
use super::{Caller, Node};
use crate::admission::new_streams::NEW_WATCH_WAIT_MS;
use crate::admission::open::{Charge, Priority};
use crate::auth::authenticate::Who;
use crate::call_kind::Need;
use crate::conditions::Subscription;
use crate::error::ApiError;
use crate::traffic::OpenWatch;

/// Interval at which a stream checks which of its watches are idle and due for a progress notification. The
/// check runs only if some watch has asked for those notifications.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// A watch that has asked for progress notifications gets one after this many idle checks (one per second)
/// without any response.
const IDLE_MAX_COUNT: u32 = 5;

/// The memory that is reserved for each watch, in addition to its key range. It covers the watch's entries in
/// its stream, in the node's watch index and in an event queue.
const WATCH_BYTES: usize = 896;

/// The longest response that gRPC can carry. A watch whose unfragmented response would be longer is
/// cancelled.
const RESPONSE_MAX_BYTES: usize = i32::MAX as usize;

/// Maximum time that creating a watch waits for the leader to report its current revision, which takes one
/// round trip. The leader is asked only if the watch starts later than the next revision that this node will
/// apply.
const CATCH_UP_WAIT_MS: u64 = 1_000;

/// After a stream has failed to get the leader's revision for a new watch, it does not ask again for this
/// long. Clients resume their watches one by one, so each watch would otherwise wait for `CATCH_UP_WAIT_MS`
/// in turn.
const CATCH_UP_RETRY_MS: u64 = 30_000;

/// A request for a watch that waits for its memory.
type Deferred = BoxFuture<'static, Result<(WatchCreateRequest, Charge), ApiError>>;

/// The state of one watch stream.
struct Session {
    node: Node,
    caller: Caller,
    requests: Messages<WatchRequest>,
    has_begun: bool,
    has_half_closed: bool,
    /// While a new watch waits for memory, the open watches get their events. Later requests wait, because
    /// clients match responses to requests by their order.
    deferred: Option<Deferred>,
    changes: WatchStream,
    watches: BTreeMap<i64, Options>,
    /// For each watch that wants progress notifications, by watch ID: the number of idle checks since its
    /// last response.
    idle_counts: BTreeMap<i64, u32>,
    next_id: i64,
    ready: VecDeque<Outgoing>,
    /// The large revision that is being sent in fragments, if any. Holds a response without events, which
    /// each fragment copies, and the events still to send. The next fragments are built once `ready` is
    /// empty.
    fragmented: Option<(WatchResponse, Chunks)>,
    catch_up_failed_at: Option<Instant>,
    checks: Interval,
    conditions: Subscription,
}

struct Options {
    range: KeyRange,
    has_fragments: bool,
    _charge: Charge,
    _open: OpenWatch,
}

pub(super) async fn watch(
    node: Node,
    caller: Caller,
    requests: Messages<WatchRequest>,
) -> Result<Messages<Outgoing>, ApiError> {
    let mut checks = tokio::time::interval(Duration::from_millis(CHECK_INTERVAL_MS));
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let session = Session {
        changes: node.service()?.replica.reader().watch(),
        conditions: node.conditions(),
        node,
        caller,
        requests,
        has_begun: false,
        has_half_closed: false,
        deferred: None,
        watches: BTreeMap::new(),
        idle_counts: BTreeMap::new(),
        next_id: 0,
        ready: VecDeque::new(),
        fragmented: None,
        catch_up_failed_at: None,
        checks,
    };
    let responses = stream::try_unfold(session, |mut session| async move {
        if !std::mem::replace(&mut session.has_begun, true) {
            // Until this node may begin watches, the stream is open, but its requests are not read.
            Box::pin(session.node.pass(&session.caller, Need::Watch)).await?;
        }
        Ok(session.next().await?.map(|response| (response, session)))
    });
    Ok(responses.boxed())
}

/// The response to a request for a watch that is not created.
pub(super) fn refused_creation(header: Option<ResponseHeader>, cancel_reason: String) -> WatchResponse {
    WatchResponse { header, watch_id: -1, created: true, canceled: true, cancel_reason, ..Default::default() }
}

/// Formats a denial like Go's gRPC errors, because etcd's Go client parses the error back out of the cancel
/// reason.
pub(super) fn cancel_reason(denied: ApiError) -> String {
    let denied = Status::from(denied);
    format!("rpc error: code = {:?} desc = {}", denied.code(), denied.message())
}

impl Session {
    /// Returns the next response. Returns `None` once the client has closed its side of the stream and no
    /// watches are left.
    async fn next(&mut self) -> Result<Option<Outgoing>, ApiError> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(Some(response));
            }
            if let Some((head, chunks)) = self.fragmented.take() {
                self.send_fragments(head, chunks).await?;
                continue;
            }
            if self.has_half_closed && self.watches.is_empty() {
                return Ok(None);
            }
            tokio::select! {
                request = self.requests.next(), if !self.has_half_closed && self.deferred.is_none() => match request {
                    Some(Ok(request)) => self.take(request).await?,
                    // The connection has ended, or the request was too long.
                    Some(Err(refusal)) => return Err(refusal),
                    None => self.has_half_closed = true,
                },
                Some(charged) = OptionFuture::from(self.deferred.as_mut()) => {
                    self.deferred = None;
                    let (create, charge) = charged?;
                    self.create(create, Some(charge)).await?;
                }
                news = self.changes.next() => {
                    let news = news?;
                    self.check_permissions()?;
                    self.notify(news).await?;
                }
                () = self.conditions.changed() => self.check_permissions()?,
                _ = self.checks.tick(), if !self.idle_counts.is_empty() => self.notify_idle()?,
            }
        }
    }

    fn send(&mut self, response: WatchResponse) {
        self.ready.push_back(response.into());
    }

    async fn take(&mut self, request: WatchRequest) -> Result<(), ApiError> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => return self.create(create, None).await,
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                self.end(WatchResponse { watch_id, ..Default::default() })?;
            }
            Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) => self.changes.ask_progress(),
            None => {}
        }
        Ok(())
    }

    /// Creates a watch, or defers it if there is no memory. `charge` is the memory that a deferred watch has
    /// waited for.
    async fn create(&mut self, create: WatchCreateRequest, charge: Option<Charge>) -> Result<(), ApiError> {
        // Copy the keys, because a slice would keep the whole request buffer alive as long as the watch.
        let key = Bytes::copy_from_slice(if create.key.is_empty() { b"\0" } else { &create.key });
        let range = KeyRange { key, range_end: Bytes::copy_from_slice(&create.range_end) };
        self.check_permissions()?;
        if let Some(cancel_reason) = self.refusal(&create, &range) {
            self.send(refused_creation(self.node.header_now()?, cancel_reason));
            return Ok(());
        }
        let bytes = WATCH_BYTES + range.key.len() + range.range_end.len();
        let connection = &self.caller.connection;
        let charge = charge.or_else(|| self.node.open.try_charge_for(connection, Priority::Stream, bytes));
        let Some(charge) = charge else {
            self.deferred = Some(self.defer(create, bytes));
            return Ok(());
        };
        let watch_id = if create.watch_id == 0 { self.unused_id() } else { create.watch_id };
        let from = (create.start_revision > 0).then(|| Revision::from(create.start_revision));
        // This node may have forwarded a reply from the leader to a client before applying that reply's
        // revision itself. The client has then seen that revision, so a watch without a start revision must
        // begin after it.
        let from = from.or(self.node.service()?.leader_reads.returned_but_unapplied().map(Revision::next));
        let reached = self.revision_reached_by_client(from).await?;
        let filters = |kind: FilterType| create.filters.contains(&kind.into());
        let watched = Watched {
            range: range.clone(),
            puts: !filters(FilterType::Noput),
            deletions: !filters(FilterType::Nodelete),
            with_previous: create.prev_kv,
        };
        let _open = self.caller.trace.open_watch(&range.key);
        self.watches
            .insert(watch_id, Options { range, has_fragments: create.fragment, _charge: charge, _open });
        self.idle_counts.extend(create.progress_notify.then_some((watch_id, 0)));
        let newest = self.changes.add(watch_id, watched, from);
        // A client that reconnects before its first event resumes from this header's revision. So the header
        // must not be older than the revision that the client has already reached.
        let header = self.node.header(newest.max(reached))?;
        self.send(WatchResponse { header, watch_id, created: true, ..Default::default() });
        let oldest = self.node.service()?.replica.reader().compacted_revision();
        if from.is_some_and(|from| from < oldest) { self.end_compacted(watch_id, oldest) } else { Ok(()) }
    }

    /// Waits for the memory of a new watch. If none becomes free, the error ends the whole stream: the client
    /// then resumes its watches on any member. Cancelling only this watch would make the client give it up,
    /// even if it was resuming it.
    fn defer(&self, create: WatchCreateRequest, bytes: usize) -> Deferred {
        let node = self.node.clone();
        let connection = self.caller.connection.clone();
        let charged = async move {
            let charge = node.await_stream_charge(&connection, bytes, NEW_WATCH_WAIT_MS).await?;
            Ok::<_, ApiError>((create, charge))
        };
        charged.boxed()
    }

    /// Returns the reason why this watch must be refused, or `None` if it can be created.
    fn refusal(&self, create: &WatchCreateRequest, range: &KeyRange) -> Option<String> {
        let reason = if let Err(denied) = self.node.ensure_may_read(&self.caller, range) {
            self.caller.trace.count_denial(&denied);
            cancel_reason(denied)
        } else if create.start_revision < 0 {
            "etcdserver: mvcc: required revision has been compacted".to_owned()
        } else if range.is_empty() {
            "mvcc: watcher range is empty".to_owned()
        } else if create.watch_id != 0 && self.watches.contains_key(&create.watch_id) {
            "mvcc: duplicate watch ID provided on the WatchStream".to_owned()
        } else {
            return None;
        };
        Some(reason)
    }

    /// Returns a watch ID that this stream has not assigned before. IDs are not reused, because a client can
    /// still cancel a watch that the node has already ended, and would then cancel the newer watch instead.
    fn unused_id(&mut self) -> i64 {
        loop {
            let id = self.next_id;
            self.next_id += 1;
            if !self.watches.contains_key(&id) {
                return id;
            }
        }
    }

    /// Returns the newest revision that a client can have seen, given that it starts a watch at `from`. That
    /// is normally the revision before `from`, or 0 without `from`.
    ///
    /// If this node has not reached that revision, it asks the leader and caps the result at the leader's
    /// revision. The result is not capped if the leader does not answer, or has failed to answer this stream
    /// in the last `CATCH_UP_RETRY_MS`.
    async fn revision_reached_by_client(&mut self, from: Option<Revision>) -> Result<Revision, ApiError> {
        let service = self.node.service()?;
        let before = Revision(from.map_or(0, |from| from.0 - 1));
        let retry = Duration::from_millis(CATCH_UP_RETRY_MS);
        if before
            <= service
                .leader_reads
                .returned_but_unapplied()
                .unwrap_or_else(|| service.replica.reader().revision())
            || self.catch_up_failed_at.is_some_and(|at| at.elapsed() < retry)
        {
            return Ok(before);
        }
        let wait = Duration::from_millis(CATCH_UP_WAIT_MS);
        if let Ok(Ok(current)) = tokio::time::timeout(wait, Box::pin(service.leader_reads.refresh())).await {
            return Ok(current.min(before));
        }
        self.catch_up_failed_at = Some(Instant::now());
        Ok(before)
    }

    /// Removes the watch `response.watch_id`, and queues `response` with `canceled` set. Does nothing if that
    /// watch has already ended.
    fn end(&mut self, response: WatchResponse) -> Result<(), ApiError> {
        if self.watches.remove(&response.watch_id).is_some() {
            self.idle_counts.remove(&response.watch_id);
            self.changes.remove(response.watch_id);
            self.send(WatchResponse { header: self.node.header_now()?, canceled: true, ..response });
        }
        Ok(())
    }

    fn end_compacted(&mut self, watch_id: i64, oldest: Revision) -> Result<(), ApiError> {
        self.end(WatchResponse { watch_id, compact_revision: oldest.into(), ..Default::default() })
    }

    fn end_unread(&mut self, watch_id: i64, error: ChunkError) -> Result<(), ApiError> {
        match error {
            ChunkError::Compacted { oldest } => self.end_compacted(watch_id, oldest),
            ChunkError::State(error) => Err(error.into()),
        }
    }

    async fn notify(&mut self, news: Notification) -> Result<(), ApiError> {
        match news {
            Notification::Changes { id, events, up_to } => self.send_changes(id, events, up_to),
            Notification::Large { id, large } => self.send_large(id, large).await,
            Notification::Compacted { id, oldest } => self.end_compacted(id, oldest),
            Notification::Progress { revision } => self.send_progress(-1, revision),
        }
    }

    fn send_progress(&mut self, watch_id: i64, revision: Revision) -> Result<(), ApiError> {
        let head = self.head(watch_id, revision)?;
        self.send(head);
        Ok(())
    }

    /// Builds a response for `watch_id` at `revision`, without events. Also resets the watch's idle count,
    /// which postpones its next progress notification.
    fn head(&mut self, watch_id: i64, revision: Revision) -> Result<WatchResponse, ApiError> {
        self.idle_counts.entry(watch_id).and_modify(|count| *count = 0);
        Ok(WatchResponse { header: self.node.header(revision)?, watch_id, ..Default::default() })
    }

    fn send_changes(&mut self, watch_id: i64, events: Vec<Event>, up_to: Revision) -> Result<(), ApiError> {
        let head = self.head(watch_id, up_to)?;
        match self.watches.get(&watch_id).map(|options| options.has_fragments) {
            Some(true) => {
                self.ready.extend(response::fragments(&head, events).into_iter().map(Outgoing::from));
            }
            Some(false) => self.send(WatchResponse { events, ..head }),
            None => {}
        }
        Ok(())
    }

    async fn send_large(&mut self, watch_id: i64, large: LargeRevision) -> Result<(), ApiError> {
        let Some(has_fragments) = self.watches.get(&watch_id).map(|options| options.has_fragments) else {
            return Ok(());
        };
        let revision = large.revision();
        let head = self.head(watch_id, revision)?;
        let chunks = self.changes.chunks(large);
        if has_fragments {
            self.fragmented = Some((head, chunks));
            return Ok(());
        }
        match response::unfragmented(head, chunks).await {
            Ok(long) if long.encoded_len() > RESPONSE_MAX_BYTES => {
                let cancel_reason = format!(
                    "the events of revision {revision} take {} bytes, but a response is limited to 2 GiB: watch with fragment=true, or without prev_kv",
                    long.encoded_len()
                );
                self.end(WatchResponse { watch_id, cancel_reason, ..Default::default() })
            }
            Ok(long) => {
                self.ready.push_back(Outgoing::Long(Box::new(long)));
                Ok(())
            }
            Err(error) => self.end_unread(watch_id, error),
        }
    }

    /// Reads the next chunk of a large revision's events, and queues it as fragments. The final fragment has
    /// no events if the rest of the revision had none for this watch.
    async fn send_fragments(&mut self, head: WatchResponse, mut chunks: Chunks) -> Result<(), ApiError> {
        if chunks.is_done() {
            return Ok(());
        }
        let events = match chunks.next().await {
            Ok(events) => events.unwrap_or_default(),
            Err(error) => return self.end_unread(head.watch_id, error),
        };
        let head = WatchResponse { fragment: !chunks.is_done(), ..head };
        self.ready.extend(response::fragments(&head, events).into_iter().map(Outgoing::from));
        // `chunks` holds the memory reservation for the chunk just read. So keep it until that chunk's
        // fragments are sent, even if no more chunks follow.
        self.fragmented = Some((head, chunks));
        Ok(())
    }

    fn notify_idle(&mut self) -> Result<(), ApiError> {
        self.check_permissions()?;
        let mut idle = Vec::new();
        for (watch_id, count) in &mut self.idle_counts {
            *count = count.saturating_add(1);
            idle.extend((*count >= IDLE_MAX_COUNT).then_some(*watch_id));
        }
        if idle.is_empty() {
            return Ok(());
        }
        let mut progress = self.changes.progress_of_each(idle.into_iter()).into_iter();
        progress.try_for_each(|(watch_id, revision)| self.send_progress(watch_id, revision))
    }

    /// If users, roles or clients have changed, ends the watches whose keys the client may no longer read.
    /// Ends the whole stream instead if the client is revoked, or if it must now log in, because a stream
    /// cannot change its token.
    fn check_permissions(&mut self) -> Result<(), ApiError> {
        if self.node.ensure_current(&self.caller).is_ok() {
            return Ok(());
        }
        let current = self.node.reidentify(&self.caller)?;
        match (&self.caller.who, current.who.refusal()) {
            // Authentication was turned on. The status `UNAVAILABLE` makes etcd's clients log in and resume
            // their watches.
            (Who::Anyone, Some(reason @ (AuthError::NoUser | AuthError::BadToken))) => {
                let refusal = Status::from(ApiError::from(reason.clone()));
                return Err(Status::unavailable(refusal.message()).into());
            }
            (Who::User(_), Some(AuthError::BadToken)) => return Err(AuthError::BadToken.into()),
            (_, Some(AuthError::NotAdmitted)) => return Err(AuthError::NotAdmitted.into()),
            _ => self.caller = current,
        }
        let is_denied = |options: &Options| self.node.ensure_may_read(&self.caller, &options.range).is_err();
        let denied: BTreeSet<i64> =
            self.watches.iter().filter(|(_, options)| is_denied(options)).map(|(id, _)| *id).collect();
        self.changes.remove_all(&denied);
        denied.into_iter().try_for_each(|watch_id| {
            let cancel_reason = "etcdserver: permission denied".to_owned();
            self.end(WatchResponse { watch_id, cancel_reason, ..Default::default() })
        })
    }
}
