//! Passes replies to their connections in small chunks, called pieces, and reclaims memory from clients that
//! stop reading.
//!
//! hyper does not poll a reply while its client reads nothing. So a separate task checks the replies that
//! wait for their clients, and drops a stalled one if other requests wait for memory. When that client reads
//! again, it gets a stream reset. The other streams of its connection continue.
//!
//! # Invariants
//! - A piece is a copy, so dropping a reply frees all its memory except the pieces that are already queued
//!   for sending.
//! - Each queued piece is charged to the node's memory budget, except for one short piece that the call's
//!   fixed charge covers.
//! - A dropped reply ends with an error, and so never looks complete.

#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aspen_model::ReplyShare;
use aspen_store::memory::fair_queue::Flow;
use aspen_store::mutex::lock_anyway;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::Version;
use axum::response::Response;
use futures::FutureExt;
use hyper::body::{Frame, SizeHint};
use tokio::sync::oneshot;

use super::open::{CALL_BYTES, Charge, Priority};
use super::output::held;
use super::stalls::{CHECK_INTERVAL_MS, STALLED_CHECKS_COUNT, STEP_BYTES};
use super::woken::WhenWoken;
use crate::Shared;

/// Maximum length of the chunks into which a reply is split: one HTTP/2 frame.
const PIECE_MAX_BYTES: usize = 16 * 1024;

/// Maximum length of a reply's chunk while the memory budget for optional buffers is full. Such a small chunk
/// has no memory reservation of its own.
const UNCHARGED_PIECE_MAX_BYTES: usize = 2 * 1024;

/// The memory that a chunk of a reply takes in h2's send queue, in addition to its bytes.
const PIECE_OVERHEAD_BYTES: usize = 512;

/// Number of stall checks (five minutes) after which a stalled reply is dropped even if no request waits for
/// its memory. Otherwise a reply that reads a revision which has since been compacted would keep the database
/// file from reusing pages. Streams are exempt.
const IDLE_CHECKS_MAX_COUNT: u32 = 1_200;

/// The response extension that marks a streaming response. A stream's client may pause reading indefinitely,
/// unless another request needs the stream's memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Streamed {
    Messages,
    /// A stream of JSON lines from the etcd JSON gateway. With HTTP/1.1, this module does not split a line
    /// into chunks, because some clients parse each chunk by itself.
    Lines,
}

/// The list of replies that the next stall check examines. A reply is added when it starts to wait for its
/// client to read.
pub(crate) type Unsent = Mutex<Vec<Weak<Mutex<Transfer>>>>;

/// The body of any response of the client port.
pub(crate) enum Sending {
    /// A short reply, with its call's memory reservation. The reservation is attached to the reply's first
    /// data frame, because h2 may still buffer that frame after the body has ended.
    Short(Body, Option<Charge>),
    InPieces(Arc<Mutex<Transfer>>),
}

/// A long reply or a stream, which is passed to its connection in chunks.
///
/// A chunk must not hold a reference to its `Transfer`, or a deadlock is possible. h2 drops chunks while it
/// holds the connection's lock, and dropping a stream's body takes that same lock.
pub(crate) struct Transfer {
    shared: Arc<Shared>,
    flow: Flow,
    is_stream: bool,
    splits_frames: bool,
    /// The unsent part of the reply with its reserved memory, or `None` once the reply was dropped as
    /// stalled.
    content: Option<Content>,
    progress: Progress,
    call: Arc<Charge>,
}

struct Content {
    body: Body,
    when_woken: WhenWoken,
    /// The bytes of the body's latest frame that were not handed to the connection yet.
    rest: Bytes,
    _share: Option<ReplyShare>,
}

#[derive(Default)]
struct Progress {
    /// Whether the reply is waiting for its client to read, rather than for this node to produce more data.
    awaits_client: bool,
    /// `handed_bytes` counts the bytes passed to the connection, and `checks_count` counts the stall checks.
    /// A stall check resets both if the client has read `STEP_BYTES`, or if the reply is not waiting for the
    /// client.
    handed_bytes: usize,
    checks_count: u32,
    /// Whether the reply is in the list for the next stall check, [`Unsent`].
    is_listed: bool,
    /// Completes when the connection has sent this reply's last uncharged chunk (one with no memory
    /// reservation of its own). A reply may have only one such chunk queued.
    uncharged: Option<oneshot::Receiver<()>>,
}

/// Wraps a response's body so that its memory stays reserved until it is sent. That covers `call`, the
/// reservation for the call itself, and any [`ReplyShare`] in the response's extensions. Long replies and
/// streams are sent in chunks.
pub(crate) fn send(
    shared: Arc<Shared>,
    flow: Flow,
    version: Version,
    call: Charge,
    mut response: Response,
) -> Response<Sending> {
    let share = response.extensions_mut().remove::<ReplyShare>();
    let streamed = response.extensions_mut().remove::<Streamed>();
    if share.is_none() && streamed.is_none() {
        return response.map(|body| Sending::Short(body, Some(call)));
    }
    response.map(|body| {
        Sending::InPieces(Arc::new(Mutex::new(Transfer {
            shared,
            flow,
            is_stream: streamed.is_some(),
            splits_frames: streamed != Some(Streamed::Lines) || version == Version::HTTP_2,
            content: Some(Content { body, when_woken: WhenWoken::new(), rest: Bytes::new(), _share: share }),
            progress: Progress::default(),
            call: Arc::new(call),
        })))
    })
}

type Polled = Poll<Option<Result<Frame<Bytes>, axum::Error>>>;

impl HttpBody for Sending {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Polled {
        match self.get_mut() {
            Self::Short(body, call) => Pin::new(body)
                .poll_frame(context)
                .map_ok(|frame| frame.map_data(|data| held(data, call.take()))),
            Self::InPieces(transfer) => poll_piece(transfer, context),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Short(body, _) if body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let of_content =
            |content: &Content| Some(content.body.size_hint().exact()? + content.rest.len() as u64);
        let bytes = match self {
            Self::Short(body, _) => return body.size_hint(),
            Self::InPieces(transfer) => lock_anyway(transfer).content.as_ref().and_then(of_content),
        };
        bytes.map(SizeHint::with_exact).unwrap_or_default()
    }
}

fn poll_piece(transfer: &Arc<Mutex<Transfer>>, context: &mut Context<'_>) -> Polled {
    let Transfer { shared, flow, splits_frames, content, progress, call, .. } = &mut *lock_anyway(transfer);
    let Some(Content { body, when_woken, rest, .. }) = content else {
        return Poll::Ready(Some(Err(axum::Error::new("the client has stopped reading"))));
    };
    while rest.is_empty() {
        progress.awaits_client = false;
        match ready!(
            when_woken.poll(context, |context| flow.enter(|| Pin::new(&mut *body).poll_frame(context)))
        ) {
            Some(Ok(frame)) if frame.is_data() && *splits_frames => {
                *rest = frame.into_data().unwrap_or_default();
            }
            other => return Poll::Ready(other),
        }
    }
    progress.awaits_client = true;
    if !std::mem::replace(&mut progress.is_listed, true) {
        check_soon(shared, transfer);
    }
    // End each chunk at a UTF-8 character boundary, because some clients decode each HTTP chunk by itself.
    let is_boundary = |at: &usize| rest.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let length_within = |max: usize| (max - 3..=max).rfind(is_boundary).unwrap_or(max).min(rest.len());
    let (bytes, uncharged_bytes) = (length_within(PIECE_MAX_BYTES), length_within(UNCHARGED_PIECE_MAX_BYTES));
    let piece = if let Some(charge) = shared.open.try_spare(bytes + PIECE_OVERHEAD_BYTES) {
        held(rest.split_to(bytes).to_vec(), charge)
    } else {
        if let Some(earlier) = &mut progress.uncharged {
            ready!(earlier.poll_unpin(context)).ok();
        }
        let (unsent, sent) = oneshot::channel();
        progress.uncharged = Some(sent);
        held(rest.split_to(uncharged_bytes).to_vec(), (unsent, call.clone()))
    };
    progress.handed_bytes += piece.len();
    Poll::Ready(Some(Ok(Frame::data(piece))))
}

/// Adds a reply to the list for the next stall check. The check is scheduled only when the first reply is
/// added, so idle streams need no timer.
fn check_soon(shared: &Arc<Shared>, transfer: &Arc<Mutex<Transfer>>) {
    let mut unsent = lock_anyway(&shared.unsent);
    unsent.push(Arc::downgrade(transfer));
    if unsent.len() == 1 {
        let shared = shared.clone();
        tokio::spawn(
            tokio::time::sleep(Duration::from_millis(CHECK_INTERVAL_MS)).map(move |()| check(&shared)),
        );
    }
}

/// Runs one stall check: drops each reply whose client has stopped reading, if other requests need its
/// memory. A reply that is not a stream is also dropped once it has stalled for more than
/// `IDLE_CHECKS_MAX_COUNT` checks.
fn check(shared: &Arc<Shared>) {
    let unsent = std::mem::take(&mut *lock_anyway(&shared.unsent));
    for transfer in unsent.iter().filter_map(Weak::upgrade) {
        let Transfer { is_stream, content, progress, .. } = &mut *lock_anyway(&transfer);
        if !progress.awaits_client || progress.handed_bytes >= STEP_BYTES {
            progress.handed_bytes = 0;
            progress.checks_count = 0;
        }
        progress.checks_count = progress.checks_count.saturating_add(1);
        progress.is_listed = progress.awaits_client;
        if must_give_way(shared, *is_stream, progress.checks_count) {
            tracing::debug!("reset a response whose client has stopped reading");
            *content = None;
        } else if progress.is_listed {
            check_soon(shared, &transfer);
        }
    }
}

fn must_give_way(shared: &Shared, is_stream: bool, checks_count: u32) -> bool {
    let is_refused = |priority| shared.open.try_charge(priority, CALL_BYTES).is_none();
    match &shared.api.service {
        _ if checks_count <= STALLED_CHECKS_COUNT => false,
        // A stream's unread messages are charged to the `OpenAccount`. So drop a stalled stream once that
        // budget is too full to admit writes.
        _ if is_stream && is_refused(Priority::Bulk) => true,
        // The etcd JSON gateway is waiting for memory from the `spare` pool to encode a line of a stream.
        // Both replies and streams can hold that memory, so drop this stalled response whichever it is.
        _ if shared.replies.spare.has_waiter_of(|_| true) => true,
        Some(service) if is_stream => service.replica.reader().is_short_of_event_memory(),
        _ => shared.replies.is_short() || is_refused(Priority::Call) || checks_count > IDLE_CHECKS_MAX_COUNT,
    }
}
