//! Serves watches as server-sent events, to browsers, `curl` and Aspen's own clients.

mod sse;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::{Encoding, WatchForm};
use aspen_model::{AuthError, Event, KeyRange, KvError, Revision};
use aspen_store::state::watch::{ChunkError, Chunks, Notification, WatchStream, Watched};
use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};

use super::extract::QueryParams;
use crate::Shared;
use crate::admission::open::{Charge, Priority, STREAM_BYTES};
use crate::admission::sending::Streamed;
use crate::auth::authenticate::Caller;
use crate::call_kind::Need;
use crate::error::ApiError;
use crate::traffic::OpenWatch;

/// Time after which an idle watch sends its current revision as a keep-alive. Without such messages, its
/// client could not notice that the node is gone.
const WATCH_IDLE_MS: u64 = 5_000;

/// The header in which a reconnecting browser sends the ID of the last event that it has received.
const LAST_EVENT_ID: &str = "last-event-id";

/// Server-sent events are always UTF-8, but some HTTP libraries read any text without a charset as Latin-1.
const CONTENT_TYPE: &str = "text/event-stream; charset=utf-8";

/// One server-sent event, as a stream of chunks. An error in the stream aborts the connection, and clients
/// then discard the incomplete event.
type Message = BoxStream<'static, Result<Bytes, ChunkError>>;

/// A watch that is sent as server-sent events.
struct EventStream {
    shared: Arc<Shared>,
    caller: Caller,
    range: KeyRange,
    changes: WatchStream,
    encoding: Encoding,
    /// Changes that were read but not sent yet.
    ready: VecDeque<Event>,
    /// The revision up to which the client has been sent all changes. A client that reconnects resumes after
    /// it.
    sent: Revision,
    /// A future that completes when the sender's token is revoked.
    revoked: BoxFuture<'static, ()>,
    /// A future that completes once this node has had no leader or no working disk for a few seconds. The
    /// node may then be missing changes.
    stuck: BoxFuture<'static, ()>,
    has_ended: bool,
    _charge: Charge,
    _open: OpenWatch,
}

/// Streams changes, with one event for each revision that changes a watched key. The event's ID is the
/// revision.
pub(crate) async fn watch(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    QueryParams(form): QueryParams<WatchForm>,
) -> Result<Response, ApiError> {
    let range = form.range()?;
    shared.pass(&caller, Need::Watch).await?;
    let caller = shared.reidentify(&caller)?;
    shared.ensure_may_read(&caller, &range)?;
    // `Last-Event-ID` overrides the parameter `from`, because a browser that reconnects sends the original
    // URL again.
    let from = match after_last_event(&headers)? {
        Some(next) => Some(next),
        None => first_revision(form.from)?,
    };
    let reader = shared.service()?.replica.reader();
    let leader_reads = &shared.service()?.leader_reads;
    if caller.needs_leader {
        leader_reads.refresh().await?;
    }
    // This node may have forwarded a reply from the leader to a client before applying that reply's revision
    // itself. The client has then seen that revision, so a watch without a start revision must begin after
    // it.
    let shown = leader_reads.returned_but_unapplied();
    let from = from.or(shown.map(Revision::next));
    let compacted = reader.compacted_revision();
    if let Some(requested) = from.filter(|from| *from < compacted) {
        return Err(KvError::Compacted { requested, compacted }.into());
    }
    if let Some(requested) = from.filter(|from| *from > shown.unwrap_or_else(|| reader.revision()).next()) {
        // The start revision is ahead of this node, but the client may have seen it on another member. So ask
        // the leader before refusing it.
        let current = leader_reads.refresh().await?;
        if requested > current.next() {
            return Err(KvError::FutureRevision { requested, current }.into());
        }
    }
    let _charge = shared.open.charge(&caller.connection, Priority::Stream, STREAM_BYTES)?;
    let _open = caller.trace.open_watch(&range.key);
    let mut changes = reader.watch();
    let watched = Watched { range: range.clone(), puts: true, deletions: true, with_previous: form.previous };
    let newest = changes.add(0, watched, from);
    // The first event has no changes. It tells the client at once that the watch has begun, and after which
    // revision.
    let sent = from.map_or(newest, |from| Revision(from.0 - 1));
    let stopping = shared.api.stopping.clone();
    let revoked = shared.revocation(&caller).boxed();
    let encoding = form.encoding;
    let ready = VecDeque::new();
    let events = EventStream {
        stuck: shared.conditions().stuck().boxed(),
        shared,
        caller,
        range,
        changes,
        encoding,
        ready,
        sent,
        revoked,
        has_ended: false,
        _charge,
        _open,
    };
    let events = stream::unfold(events, |mut events| async move { Some((events.next().await?, events)) });
    // The stream ends when the node stops. The client can resume from its last event ID on another member.
    let body = short(sse::progress(sent)).chain(events.flatten()).take_until(stopping.cancelled_owned());
    let headers = [(header::CONTENT_TYPE, CONTENT_TYPE), (header::CACHE_CONTROL, "no-cache")];
    Ok((headers, Extension(Streamed::Messages), Body::from_stream(body)).into_response())
}

fn short(event: Bytes) -> Message {
    stream::iter([Ok(event)]).boxed()
}

/// Returns the revision at which a reconnecting client resumes: the one after its `Last-Event-ID` header.
/// Returns `None` if the header is absent.
fn after_last_event(headers: &HeaderMap) -> Result<Option<Revision>, KvError> {
    let Some(sent) = headers.get(LAST_EVENT_ID) else { return Ok(None) };
    let seen = sent.to_str().ok().and_then(|id| id.parse::<u64>().ok());
    let next = seen.and_then(|seen| seen.checked_add(1)).map(Revision);
    let reason = || format!("invalid event ID {sent:?} in the header '{LAST_EVENT_ID}'");
    next.map(Some).ok_or_else(|| KvError::BadRequest { reason: reason() })
}

/// Converts the query parameter `from` to the watch's start revision. Refuses 0.
fn first_revision(from: Option<u64>) -> Result<Option<Revision>, KvError> {
    if from == Some(0) {
        let reason = "'from' must be 1 or greater; omit it to start with the next change";
        return Err(KvError::BadRequest { reason: reason.to_owned() });
    }
    Ok(from.map(Revision))
}

impl EventStream {
    /// Returns the next server-sent event, or `None` once the stream has ended. The stream ends after an
    /// error event, or after this node has been unable to get changes for a few seconds.
    async fn next(&mut self) -> Option<Message> {
        if self.has_ended {
            return None;
        }
        Some(self.event().await.unwrap_or_else(|error| {
            self.has_ended = true;
            short(sse::error(&error.form()))
        }))
    }

    async fn event(&mut self) -> Result<Message, ApiError> {
        loop {
            // Check the permissions before each event, so that the client gets no change that was written
            // after it lost its permission.
            self.shared.ensure_may_still_read(&mut self.caller, &self.range)?;
            if let Some(revision) = self.ready.front().map(revision_of) {
                let count = self.ready.iter().take_while(|event| revision_of(event) == revision).count();
                let events: Vec<Event> = self.ready.drain(..count).collect();
                ensure_encodable(&events, self.encoding)?;
                self.sent = revision;
                return Ok(crate::rope::encode(
                    sse::changes(revision, self.encoding),
                    stream::iter([Ok(events)]).boxed(),
                ));
            }
            let idle = Duration::from_millis(WATCH_IDLE_MS);
            let news = tokio::select! {
                biased;
                () = &mut self.revoked => return Err(AuthError::NotAdmitted.into()),
                news = tokio::time::timeout(idle, self.changes.next()) => news,
                // This node has had no leader or no working disk for a few seconds. End the stream without an
                // error, because clients reopen an ended stream but give up after an error.
                () = &mut self.stuck => {
                    self.has_ended = true;
                    return Ok(short(sse::progress(self.sent)));
                }
            };
            let Ok(news) = news else {
                self.changes.ask_progress();
                // A watch that is still waiting to read past changes cannot report progress. Repeat the last
                // revision that was sent, as a keep-alive.
                if self.changes.progress_of_each([0].into_iter()).is_empty() {
                    return Ok(short(sse::progress(self.sent)));
                }
                continue;
            };
            match news? {
                Notification::Changes { events, .. } => self.ready = events.into(),
                Notification::Large { large, .. } => {
                    self.shared.ensure_may_still_read(&mut self.caller, &self.range)?;
                    let revision = large.revision();
                    let chunks = self.changes.chunks(large);
                    return self.large(revision, chunks).await;
                }
                Notification::Compacted { oldest, .. } => return Err(self.compacted(oldest)),
                Notification::Progress { revision } => {
                    self.sent = revision;
                    return Ok(short(sse::progress(revision)));
                }
            }
        }
    }

    async fn large(&mut self, revision: Revision, chunks: Chunks) -> Result<Message, ApiError> {
        // If the client wants UTF-8, first read all chunks once to check that their keys and values are
        // UTF-8. An error cannot be reported once a part of the event is sent.
        let mut unchecked = (self.encoding == Encoding::Utf8).then(|| chunks.clone());
        while let Some(rest) = &mut unchecked {
            match rest.next().await {
                Ok(Some(events)) => ensure_encodable(&events, self.encoding)?,
                Ok(None) => unchecked = None,
                Err(ChunkError::Compacted { oldest }) => return Err(self.compacted(oldest)),
                Err(ChunkError::State(error)) => return Err(error.into()),
            }
        }
        self.sent = revision;
        let events = stream::try_unfold(chunks, |mut chunks| async move {
            Ok(chunks.next().await?.map(|events| (events, chunks)))
        });
        Ok(crate::rope::encode(sse::changes(revision, self.encoding), events.boxed()))
    }

    fn compacted(&self, oldest: Revision) -> ApiError {
        KvError::Compacted { requested: self.sent.next(), compacted: oldest }.into()
    }
}

fn revision_of(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision).into()
}

/// Fails if `encoding` is UTF-8 and a key or value in `events` is not valid UTF-8.
fn ensure_encodable(events: &[Event], encoding: Encoding) -> Result<(), ApiError> {
    let is_binary = |event: &&Event| {
        let mut bytes = event.kv.iter().chain(&event.prev_kv).flat_map(|kv| [&kv.key, &kv.value]);
        encoding == Encoding::Utf8 && bytes.any(|bytes| std::str::from_utf8(bytes).is_err())
    };
    let Some(event) = events.iter().find(is_binary) else { return Ok(()) };
    Err(ApiError::BinaryChange { revision: revision_of(event).0 })
}
