//! Watches, which stream changes to keys. Any member can serve a watch.
//!
//! If that member fails, the watch resumes at another member, after the last revision that it returned. So a
//! watch misses no change and returns none twice.

use std::collections::VecDeque;
use std::time::Duration;

use aspen_model::json::{ChangesForm, Encoding, ErrorForm};
use aspen_model::{Event, KeyRange, KvError, Revision};
use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use tokio::time::Instant;

use super::request::{Call, Repeat};
use super::{Address, ClientError, KvClient};

/// Time without data after which the watch moves to another member. A member sends something at least every 5
/// s.
const UNRESPONSIVE_AFTER_MS: u64 = 10_000;

/// Time that an interrupted watch tries to reconnect before it calls the `on_lost` callback of
/// `next_reporting`. It is longer than an election, so that an election alone is not reported.
const RESUME_MAX_MS: u64 = 4_000;

/// The field prefixes in the lines of a server-sent event.
const ID: &[u8] = b"id:";
const DATA: &[u8] = b"data:";
const KIND: &[u8] = b"event:";

/// The changes that one revision made to the watched keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Changes {
    /// The revision.
    pub revision: Revision,
    /// The changes, in their order.
    pub events: Vec<Event>,
}

/// A stream of changes to a key or a prefix, which reconnects to another member if its member fails.
pub struct Watch {
    client: KvClient,
    /// The path and query of the watch request, without the start revision.
    path: String,
    /// The revision up to which all changes have been returned to the caller. For a watch without a start
    /// revision, it is `None` until the first message arrives.
    seen: Option<Revision>,
    has_begun: bool,
    body: Option<(Address, Incoming)>,
    /// When the member last sent data. This is stored in the watch, so that the timeout for an unresponsive
    /// member does not restart each time the caller cancels [`Self::next`].
    received_at: Instant,
    input: BytesMut,
    ready: VecDeque<Message>,
}

/// A parsed message from the member that serves the watch.
enum Message {
    Seen(Revision),
    Changes(Changes),
    Error(Box<ErrorForm>),
    /// An event whose changes cannot be decoded. It causes an error, because skipping it would lose changes
    /// silently.
    Invalid,
}

impl KvClient {
    /// Creates a watch on one key, on a prefix, or on all keys. The watch starts at the revision `from`, or
    /// at the next change if `from` is `None`.
    ///
    /// # Errors
    ///
    /// `ClientError::Invalid` for any other kind of range.
    pub fn watch(&self, range: &KeyRange, from: Option<Revision>) -> Result<Watch, ClientError> {
        let mut path = "/watch?encoding=base64".to_owned();
        // Percent-encode `+`, `/` and `=`, which base64 uses and which have a special meaning in a URL query.
        let key = BASE64.encode(&range.key).replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
        if range.is_key() {
            path += &format!("&key={key}");
        } else if *range == KeyRange::prefix(range.key.clone()) {
            path += &format!("&prefix={key}");
        } else if *range != KeyRange::all() {
            return Err(KvError::BadRequest {
                reason: "a watch must cover one key, a prefix, or all keys".to_owned(),
            }
            .into());
        }
        let seen = from.map(|from| Revision(from.0.saturating_sub(1)));
        let client = self.clone();
        let input = BytesMut::new();
        let ready = VecDeque::new();
        Ok(Watch {
            client,
            path,
            seen,
            has_begun: false,
            body: None,
            received_at: Instant::now(),
            input,
            ready,
        })
    }
}

impl Watch {
    /// Whether a member has ever accepted this watch.
    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// The revision up to which all changes have been returned. It also advances while no watched key
    /// changes.
    pub fn revision(&self) -> Option<Revision> {
        self.seen
    }

    /// Makes the watch resume at another member, if there is one. A caller does this if [`Self::revision`]
    /// keeps lagging behind the revision of a linearizable read.
    pub fn leave_member(&mut self) {
        if let Some((address, _)) = self.body.take() {
            self.client.inner.http.avoid(&address);
        }
        self.ready.clear();
    }

    /// Waits for the next revision that changes a watched key, and returns its changes. The wait has no time
    /// limit, and the future can be dropped at any time.
    ///
    /// # Errors
    ///
    /// Fails if a member refuses the watch, for example because compaction has removed changes that the watch
    /// has not yet returned. Also fails if an event cannot be decoded, or if no member with a leader answers
    /// within the client's timeout. After an outage, another call resumes without missing a change.
    pub async fn next(&mut self) -> Result<Changes, ClientError> {
        self.next_reporting(|| {}).await
    }

    /// Like [`Self::next`], but calls `on_lost` if the connection to the member fails and no member resumes
    /// the watch within 4 s.
    ///
    /// # Errors
    /// Those of [`Self::next`].
    pub async fn next_reporting(&mut self, mut on_lost: impl FnMut()) -> Result<Changes, ClientError> {
        loop {
            match self.ready.pop_front() {
                Some(Message::Changes(changes)) => {
                    self.seen = self.seen.max(Some(changes.revision));
                    return Ok(changes);
                }
                Some(Message::Seen(revision)) => {
                    self.seen = self.seen.max(Some(revision));
                    continue;
                }
                Some(Message::Error(form)) => {
                    let address = self.body.take().map(|(address, _)| address);
                    let address = address.expect("the error came from somewhere");
                    let error = Box::new(form.error);
                    let error = ClientError::Refused { error, address, outcome_unknown: None };
                    if !self.client.inner.http.logs_in_after(&error) {
                        return Err(error);
                    }
                    self.ready.clear();
                }
                Some(Message::Invalid) => {
                    self.ready.clear();
                    let (address, _) = self.body.take().expect("the event came from somewhere");
                    let reason = "an event of the watch cannot be decoded".to_owned();
                    return Err(ClientError::NotUnderstood {
                        address,
                        status: 200,
                        reason,
                        outcome_unknown: None,
                    });
                }
                None => {}
            }
            if self.body.is_none() {
                self.body = Some({
                    let mut opening = Box::pin(self.open());
                    tokio::select! {
                        opened = &mut opening => opened?,
                        () = tokio::time::sleep(Duration::from_millis(RESUME_MAX_MS)), if self.has_begun => {
                            on_lost();
                            opening.await?
                        }
                    }
                });
                (self.has_begun, self.received_at) = (true, Instant::now());
                self.input.clear();
            }
            let (_, body) = self.body.as_mut().expect("it was just opened");
            let frame = tokio::time::timeout_at(
                self.received_at + Duration::from_millis(UNRESPONSIVE_AFTER_MS),
                body.frame(),
            )
            .await;
            self.received_at = Instant::now();
            match frame {
                Ok(Some(Ok(frame))) => {
                    // Search only the new bytes for the end of the event, because one event can span
                    // thousands of frames.
                    let mut searched = self.input.len().saturating_sub(1);
                    self.input.extend_from_slice(&frame.into_data().unwrap_or_default());
                    while let Some(end) = self.input[searched..].windows(2).position(|end| end == b"\n\n") {
                        let event = self.input.split_to(std::mem::take(&mut searched) + end + 2);
                        self.ready.extend(parse(&event));
                    }
                }
                // The member is unresponsive, is stopping, or has lost its leader. The watch resumes at
                // another member.
                Ok(None | Some(Err(_))) | Err(_) => self.leave_member(),
            }
        }
    }

    async fn open(&self) -> Result<(Address, Incoming), ClientError> {
        let mut path = self.path.clone();
        if let Some(seen) = self.seen {
            path += &format!("&from={}", seen.next());
        }
        let call = self.client.call(Method::GET, path, Bytes::new(), Repeat::Concurrently);
        // Ask a member that has no leader to refuse the watch. The exception is a new watch on a client with
        // only one address: even without a leader, that one member can send the history that it has.
        let needs_leader = self.has_begun || self.client.inner.http.has_several_addresses();
        self.client.inner.http.open(&Call { needs_leader, ..call }).await
    }
}

/// Parses one server-sent event of the watch stream into messages.
fn parse(event: &[u8]) -> Vec<Message> {
    let mut messages = Vec::new();
    let mut id = None;
    let mut data = Vec::new();
    let mut is_error = false;
    for line in event.split(|byte| *byte == b'\n') {
        if let Some(value) = line.strip_prefix(ID) {
            id = std::str::from_utf8(value.trim_ascii()).ok().and_then(|id| id.parse().ok()).map(Revision);
        } else if let Some(value) = line.strip_prefix(DATA) {
            data.extend_from_slice(value.trim_ascii());
        } else if let Some(value) = line.strip_prefix(KIND) {
            is_error = value.trim_ascii() == b"error";
        }
    }
    if is_error {
        messages.extend(serde_json::from_slice(&data).ok().map(|form| Message::Error(Box::new(form))));
    } else if let Ok(form) = serde_json::from_slice::<ChangesForm>(&data)
        && let Ok(events) = form.events(Encoding::Base64)
    {
        messages.push(Message::Changes(Changes { revision: Revision(form.revision), events }));
    } else if id.is_some() && !data.is_empty() {
        messages.push(Message::Invalid);
    }
    messages.extend(id.map(Message::Seen));
    messages
}
