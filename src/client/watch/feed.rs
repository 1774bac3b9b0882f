//! The task behind a watch. It reads the stream of one member after another into the watch's buffer.
//!
//! # Invariants
//!
//! - The buffer holds whole revisions, in order. A stream is resumed after the last revision in it.
//! - The task reads nothing while the buffer is full, so the member waits and no change is lost.

use std::collections::VecDeque;
use std::time::Duration;

use aspen_model::json::{ChangesForm, Encoding, ErrorForm};
use aspen_model::{Event, KeyRange, Revision};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, StatusCode};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::request::{Call, Repeat};
use crate::retry::not_understood;
use crate::{Address, ClientError, KvClient};

/// The task stops reading once the buffered changes take this much memory. The last revision that it has read
/// can exceed the limit. This is enough to keep a fast reader busy, and small enough for hundreds of watches.
const WATCH_BUFFER_BYTES: usize = 1024 * 1024;

/// Time without data after which the watch moves to another member. A member sends something at least every 5
/// s.
const UNRESPONSIVE_AFTER_MS: u64 = 10_000;

/// Time that an interrupted watch tries to reconnect before it reports that it has lost the cluster. It is
/// longer than an election, so that an election alone is not reported.
const RESUME_MAX_MS: u64 = 4_000;

/// Shortest time between two openings of one watch. It limits the load on members that refuse or end it at
/// once.
const REOPEN_INTERVAL_MS: u64 = 250;

/// The field prefixes in the lines of a server-sent event.
const ID: &[u8] = b"id:";
const DATA: &[u8] = b"data:";
const KIND: &[u8] = b"event:";

/// The changes that one revision made to the watched keys.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Changes {
    /// The revision.
    pub revision: Revision,
    /// The changes, in their order.
    pub events: Vec<Event>,
}

impl Changes {
    /// Creates the changes of one revision, such as for a test of the code that handles them.
    pub fn new(revision: Revision, events: Vec<Event>) -> Self {
        Self { revision, events }
    }
}

/// What a watch and its task share.
#[derive(Default)]
pub(super) struct State {
    buffer: VecDeque<Changes>,
    buffered_bytes: usize,
    /// The revision up to which all changes have been put into the buffer. For a watch without a start
    /// revision, it is `None` until the first message arrives.
    pub(super) received: Option<Revision>,
    pub(super) has_begun: bool,
    /// The member that serves the watch. Clearing this makes the task leave that member.
    member: Option<Address>,
    /// When to report that the interrupted watch has not been resumed.
    pub(super) report_at: Option<Instant>,
    /// The error that follows the buffered changes. The task withdraws an outage when it is over.
    pub(super) failure: Option<ClientError>,
}

impl State {
    pub(super) fn is_full(&self) -> bool {
        self.buffered_bytes >= WATCH_BUFFER_BYTES
    }

    pub(super) fn pop(&mut self) -> Option<Changes> {
        self.buffer.pop_front().inspect(|changes| self.buffered_bytes -= size_in_memory(changes))
    }

    pub(super) fn push(&mut self, changes: Changes) {
        self.buffered_bytes += size_in_memory(&changes);
        self.received = self.received.max(Some(changes.revision));
        self.buffer.push_back(changes);
    }
}

fn size_in_memory(changes: &Changes) -> usize {
    let kvs = changes.events.iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
    let contents: usize = kvs.map(|kv| kv.key.len() + kv.value.len()).sum();
    size_of::<Changes>() + changes.events.capacity() * size_of::<Event>() + contents
}

/// The source of one watch's changes. Clones share the state.
#[derive(Clone)]
pub(super) struct Feed {
    pub(super) client: KvClient,
    /// The path and query of the watch request, without the start revision.
    pub(super) path: String,
    /// The watched keys. The path selects more keys than these if they are too long for a URL.
    pub(super) range: KeyRange,
    pub(super) state: watch::Sender<State>,
}

impl Feed {
    /// Fills the buffer. It continues through outages, and returns after any other failure.
    pub(super) async fn run(self) {
        loop {
            let reopen_at = Instant::now() + Duration::from_millis(REOPEN_INTERVAL_MS);
            let (failure, is_final) = match self.open().await {
                Ok((address, body)) => match self.follow(address, body).await {
                    Err(error) if !self.client.inner.http.logs_in_after(&error) => (Some(error), true),
                    Ok(()) | Err(_) => (None, false),
                },
                Err(error) => {
                    let is_final = !error.is_passing();
                    (Some(error), is_final)
                }
            };
            self.state
                .send_modify(|state| (state.failure, state.member, state.report_at) = (failure, None, None));
            if is_final {
                return;
            }
            sleep_until(reopen_at).await;
        }
    }

    /// Makes the task resume the watch at another member, if there is one.
    pub(super) fn leave_member(&self) {
        self.state.send_modify(|state| {
            if let Some(address) = state.member.take() {
                self.client.inner.http.avoid(&address);
            }
        });
    }

    async fn open(&self) -> Result<(Address, Incoming), ClientError> {
        let (received, has_begun) = {
            let state = self.state.borrow();
            (state.received, state.has_begun)
        };
        let report_at = has_begun.then(|| Instant::now() + Duration::from_millis(RESUME_MAX_MS));
        self.state.send_modify(|state| state.report_at = report_at);
        let mut path = self.path.clone();
        if let Some(received) = received {
            path += &format!("&from={}", received.next());
        }
        let call = self.client.call(Method::GET, path, Bytes::new(), Repeat::Concurrently);
        // Ask a member that has no leader to refuse the watch. The exception is a new watch on a client with
        // only one address: even without a leader, that one member can send the history that it has.
        let needs_leader = has_begun || self.client.inner.http.has_several_addresses();
        self.client.inner.http.open(&Call { needs_leader, ..call }).await
    }

    /// Reads one member's stream. Returns `Ok` if the watch is to resume at another member.
    async fn follow(&self, address: Address, body: Incoming) -> Result<(), ClientError> {
        self.state.send_modify(|state| {
            (state.has_begun, state.member) = (true, Some(address.clone()));
            (state.failure, state.report_at) = (None, None);
        });
        tokio::select! {
            ended = self.read(address, body) => ended.map(|()| self.leave_member()),
            () = self.until(|state| state.member.is_none()) => Ok(()),
        }
    }

    /// Reads until the stream ends. There is no error if the member is unresponsive, is stopping, or has lost
    /// its leader.
    async fn read(&self, address: Address, mut body: Incoming) -> Result<(), ClientError> {
        let mut input = BytesMut::new();
        loop {
            let frame = timeout(Duration::from_millis(UNRESPONSIVE_AFTER_MS), body.frame()).await;
            let Ok(Some(Ok(frame))) = frame else { return Ok(()) };
            // Search only the new bytes for the end of the event, because one event can span thousands of
            // frames.
            let mut searched = input.len().saturating_sub(1);
            input.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = input[searched..].windows(2).position(|end| end == b"\n\n") {
                let event = input.split_to(std::mem::take(&mut searched) + end + 2);
                self.accept(&address, &event)?;
                self.until(|state| !state.is_full()).await;
            }
        }
    }

    /// Takes in one server-sent event of the stream from `address`.
    fn accept(&self, address: &Address, event: &[u8]) -> Result<(), ClientError> {
        let mut id = None;
        let mut data = Vec::new();
        let mut is_error = false;
        for line in event.split(|byte| *byte == b'\n') {
            if let Some(value) = line.strip_prefix(ID) {
                id = str::from_utf8(value.trim_ascii()).ok().and_then(|id| id.parse().ok()).map(Revision);
            } else if let Some(value) = line.strip_prefix(DATA) {
                data.extend_from_slice(value.trim_ascii());
            } else if let Some(value) = line.strip_prefix(KIND) {
                is_error = value.trim_ascii() == b"error";
            }
        }
        if is_error {
            if let Ok(form) = serde_json::from_slice::<ErrorForm>(&data) {
                let (error, address) = (Box::new(form.error), address.clone());
                return Err(ClientError::Refused { error, address, outcome_unknown: None });
            }
        } else if let Ok(form) = serde_json::from_slice::<ChangesForm>(&data)
            && let Ok(mut events) = form.events(Encoding::Base64)
        {
            events.retain(|event| self.range.contains(event.key()));
            if !events.is_empty() {
                self.state.send_modify(|state| state.push(Changes::new(Revision(form.revision), events)));
            }
        } else if id.is_some() && !data.is_empty() {
            // Skipping this event would lose changes silently.
            let reason = "an event of the watch cannot be decoded".to_owned();
            return Err(not_understood(address, StatusCode::OK, reason));
        }
        if id.is_some() {
            self.state.send_modify(|state| state.received = state.received.max(id));
        }
        Ok(())
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        self.state.subscribe().wait_for(condition).await.map(drop).expect("the feed is a sender");
    }
}
