//! Watches for browsers, `curl` and Aspen's own clients: server-sent events.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::json::{ChangesForm, Encoding, WatchForm};
use aspen_model::{AuthError, KeyRange, KvError, Revision};
use aspen_store::watch::{News, WatchStream, Watched};
use axum::Extension;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::sse::{Event, Sse};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;

use super::Shared;
use super::caller::{Caller, Credentials};
use super::error::ApiError;
use super::etcd::Refusal;
use super::named::Asked;

/// Pause after which an idle watch says how far it has come, so that its client finds out when the node is gone.
const WATCH_IDLE_MS: u64 = 5_000;

/// The header in which a browser says what it has seen last.
const LAST_EVENT_ID: &str = "last-event-id";

/// A watch that is sent as server-sent events.
struct EventStream {
    shared: Arc<Shared>,
    caller: Caller,
    range: KeyRange,
    changes: WatchStream,
    encoding: Encoding,
    /// Changes of further revisions.
    ready: VecDeque<(Revision, Vec<aspen_model::Event>)>,
    /// Ends when the sender's token is revoked.
    revoked: BoxFuture<'static, ()>,
    has_ended: bool,
    _place: OwnedSemaphorePermit,
}

/// Tells changes as they come, one event for each revision. The event's id is the revision.
pub(super) async fn watch(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
    headers: HeaderMap,
    Asked(form): Asked<WatchForm>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApiError> {
    let caller = shared.caller(&sender)?;
    let range = form.range()?;
    shared.ensure_may_read(&caller, &range)?;
    // A browser repeats the address as it was, with what it has seen since.
    let from = match after_last_event(&headers)? {
        Some(next) => Some(next),
        None => first_revision(form.from)?,
    };
    let reader = shared.service()?.reader();
    let compacted = reader.compacted_revision();
    if let Some(requested) = from.filter(|from| *from < compacted) {
        return Err(KvError::Compacted { requested, compacted }.into());
    }
    if let Some(requested) = from.filter(|from| *from > reader.revision().next()) {
        // Another member may have told the client more than this one knows yet.
        shared.service()?.catch_up().await?;
        let current = reader.revision();
        if requested > current.next() {
            return Err(KvError::FutureRevision { requested, current }.into());
        }
    }
    let _place = shared.stream_place()?;
    let mut changes = reader.watch();
    let watched = Watched { range: range.clone(), puts: true, deletions: true, with_previous: form.previous };
    let newest = changes.add(0, watched, from);
    // The client learns at once that the watch has begun, and where.
    let begun = from.map_or(newest, |from| Revision(from.0 - 1));
    let begun = stream::iter([Ok(Event::default().id(begun.to_string()))]);
    let (stopping, revoked) = (shared.api.stopping.clone(), shared.revocation(&sender).boxed());
    let (encoding, ready) = (form.encoding, VecDeque::new());
    let events =
        EventStream { shared, caller, range, changes, encoding, ready, revoked, has_ended: false, _place };
    let events = stream::unfold(events, |mut events| async move { Some((Ok(events.next().await?), events)) });
    // A client that has the last id goes on at another member.
    Ok(Sse::new(begun.chain(events).take_until(stopping.cancelled_owned())))
}

/// The revision behind the last one that a client has seen; none if the client has seen nothing yet.
fn after_last_event(headers: &HeaderMap) -> Result<Option<Revision>, KvError> {
    let Some(sent) = headers.get(LAST_EVENT_ID) else { return Ok(None) };
    let seen = sent.to_str().ok().and_then(|id| id.parse::<u64>().ok());
    let next = seen.and_then(|seen| seen.checked_add(1)).map(Revision);
    let reason = || format!("the header '{LAST_EVENT_ID}' is {sent:?}, which is the id of no event");
    next.map(Some).ok_or_else(|| KvError::BadRequest { reason: reason() })
}

/// The revision with which a client wants to begin.
fn first_revision(from: Option<u64>) -> Result<Option<Revision>, KvError> {
    if from == Some(0) {
        let reason = "'from' is 0, and the first revision is 1; leave it out to begin with the next change";
        return Err(KvError::BadRequest { reason: reason.to_owned() });
    }
    Ok(from.map(Revision))
}

impl EventStream {
    /// The next event; none behind an error.
    async fn next(&mut self) -> Option<Event> {
        if self.has_ended {
            return None;
        }
        Some(self.event().await.unwrap_or_else(|refusal| {
            self.has_ended = true;
            let form = ApiError::from(refusal).form();
            Event::default().event("error").json_data(form).expect("an error is JSON")
        }))
    }

    async fn event(&mut self) -> Result<Event, Refusal> {
        loop {
            // Before each event: nothing that was written after a revocation is sent.
            self.shared.ensure_may_still_read(&mut self.caller, &self.range)?;
            if let Some((revision, events)) = self.ready.pop_front() {
                let form = ChangesForm::new(revision, &events, self.encoding);
                let form = form.map_err(|error| KvError::BadRequest { reason: error.to_string() })?;
                let event = Event::default().id(revision.to_string());
                return Ok(event.json_data(form).expect("changes are JSON"));
            }
            let idle = Duration::from_millis(WATCH_IDLE_MS);
            let news = tokio::select! {
                biased;
                () = &mut self.revoked => return Err(AuthError::NotAdmitted.into()),
                news = tokio::time::timeout(idle, self.changes.next()) => news,
            };
            let Ok(news) = news else {
                self.changes.ask_progress();
                continue;
            };
            match news? {
                News::Changes { events, .. } => {
                    let revision = |event: &aspen_model::Event| {
                        Revision::from(event.kv.as_ref().map_or(0, |kv| kv.mod_revision))
                    };
                    let of_revision = events.chunk_by(|left, right| revision(left) == revision(right));
                    self.ready.extend(of_revision.map(|events| (revision(&events[0]), events.to_vec())));
                }
                News::Compacted { oldest, .. } => {
                    let requested = Revision(0);
                    return Err(KvError::Compacted { requested, compacted: oldest }.into());
                }
                // It sets what a client has seen, and tells it nothing.
                News::Progress { revision } => return Ok(Event::default().id(revision.to_string())),
            }
        }
    }
}
