//! Takes a request's body in, within bounds.
//!
//! # Invariants
//! - Small bodies together stay within [`Bounds::bodies_max_bytes`](crate::Bounds), and so do large ones. A body waits for
//!   its memory until its connection has its turn, and gives it back when its request ends.
//! - A body takes all of its memory at once, as soon as its length is known. Bodies that each held a part could wait for
//!   each other for ever.
//! - A body that has its memory may stall for [`Bounds::request_timeout`](crate::Bounds), but only for seconds while other
//!   requests wait for that memory ([`stalls`]).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use aspen_client::text;
use aspen_model::KvError;
use aspen_model::limits::{self, RequestLimits};
use aspen_raft::service::reply_memory::{FEW_OPERATIONS_MAX_COUNT, Reserved};
use aspen_store::memory::MemorySizes;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, Version, header};
use bytes::BytesMut;
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;

use super::class::{Class, ClassQueues};
use super::stalls;
use crate::auth::authenticate::Credentials;
use crate::elements::{count_in_json, ensure_within_ceiling};
use crate::error::ApiError;
use crate::fair_queue::{FairQueue, Flow, Permit};
use crate::refusal::shortened;
use crate::{Shared, element_turns, middleware};

/// Bytes of a refused body that are read and discarded, so that the client sees the refusal and not a broken
/// connection.
const HTTP_DRAIN_MAX_BYTES: usize = 16 * 1024 * 1024;

/// Longest body that counts as small. Small ones do not wait behind large ones.
const SMALL_MAX_BYTES: usize = 64 * 1024;

/// Objects and commas in JSON that a task parses itself, in about a millisecond.
const PARSE_IN_TASK_MAX_COUNT: usize = 2_048;

/// The memory for bodies.
pub(crate) struct BodyMemory {
    small: ClassQueues,
    large: FairQueue,
}

impl BodyMemory {
    pub(crate) fn new(max_bytes: usize, memory: &MemorySizes) -> Self {
        Self {
            // Other requests have no values, and hold their memory only for a moment.
            small: ClassQueues::new(max_bytes - max_bytes / 4, max_bytes / 4, memory),
            large: FairQueue::weighted(max_bytes, memory.stream_window_bytes, memory.waiting_bodies_bytes()),
        }
    }
}

/// A parsed body. It must live as long as what was made of it.
pub(crate) struct JsonBody<T> {
    pub(crate) value: T,
    pub(crate) held: BodyBudget,
}

/// A share in the memory for bodies, and for the elements of a parsed body's lists.
pub(crate) struct BodyBudget {
    bytes: Permit,
    pub(crate) elements: Option<Reserved>,
    /// Whether the body is too much work for a task.
    pub(crate) is_large: bool,
}

/// A body as it came.
pub(crate) struct RawBody {
    pub(crate) bytes: Bytes,
    pub(crate) held: BodyBudget,
}

impl<T: DeserializeOwned + Send + 'static> FromRequest<Arc<Shared>> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(mut request: Request, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        check_content_type(request.headers())?;
        // A backup must be restorable whatever the settings of the cluster that made it were.
        let limits =
            if request.uri().path() == "/restore" { RequestLimits::CEILING } else { shared.request_limits() };
        let sender =
            request.extensions().get::<Credentials>().expect("each request has its credentials").clone();
        let RawBody { bytes, mut held } =
            RawBody::take(&mut request, shared, &sender, limits.json_max_bytes()).await?;
        sender.trace.note_request_bytes(bytes.len());
        let count = |json: &[u8]| count_in_json(text::to_utf8(json).as_deref().unwrap_or(json));
        let elements = parse_json(shared, bytes.clone(), count).await?;
        ensure_within_ceiling(elements)?;
        held.elements = element_turns::reserve(shared, &sender, elements).await?;
        held.is_large |= elements > FEW_OPERATIONS_MAX_COUNT;
        let value = parse_json(shared, bytes, |json| text::from_json(json).map_err(shortened)).await?;
        middleware::authorize_again(shared, &request.into_parts().0).await?;
        Ok(Self { value: value?, held })
    }
}

/// Runs a parser over JSON, on another thread if the JSON is long or has many values.
pub(crate) async fn parse_json<T: Send + 'static>(
    shared: &Shared,
    json: Bytes,
    parse: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> Result<T, KvError> {
    let values = || json.iter().filter(|byte| matches!(**byte, b'{' | b',')).count();
    if json.len() <= PARSE_IN_TASK_MAX_COUNT
        || (json.len() <= SMALL_MAX_BYTES && values() <= PARSE_IN_TASK_MAX_COUNT)
    {
        return Ok(parse(&json));
    }
    shared.parsing.run(async move { parse(&json) }).await
}

impl RawBody {
    /// Takes the body out of a request.
    pub(crate) async fn take(
        request: &mut Request,
        shared: &Shared,
        sender: &Credentials,
        max_bytes: usize,
    ) -> Result<Self, ApiError> {
        let announced =
            request.body().size_hint().upper().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        if announced.is_some_and(|bytes| bytes > max_bytes) {
            take_refused(std::mem::take(request)).await;
            return Err(ApiError::BodyTooLarge { max_bytes });
        }
        let mut body = Self::take_framed(request, shared, sender, max_bytes, |_| announced).await?;
        body.held.keep(body.bytes.len());
        Ok(body)
    }

    /// The same for a body whose first bytes may tell how much memory it needs.
    pub(crate) async fn take_framed(
        request: &mut Request,
        shared: &Shared,
        sender: &Credentials,
        max_bytes: usize,
        length: impl Fn(&[u8]) -> Option<usize>,
    ) -> Result<Self, ApiError> {
        let bound = shared.bounds.request_timeout;
        let class = Class::of(request.uri().path());
        let arrived = sender
            .deadline()
            .limit(bound, pin!(read(request, max_bytes, length, shared, sender, class)))
            .await;
        let body = std::mem::take(request.body_mut());
        match arrived {
            // A stream can end by itself. Draining would keep its slot, while others queue up with their unread data.
            Some(Err(full @ ApiError::BodiesFull { .. })) if request.version() == Version::HTTP_2 => {
                Err(full)
            }
            Some(Err(refused @ (ApiError::BodyTooLarge { .. } | ApiError::BodiesFull { .. }))) => {
                Box::pin(drain(body)).await;
                Err(refused)
            }
            Some(read) => read,
            None => Err(ApiError::BrokenBody {
                reason: format!("it did not arrive within {} ms", bound.as_millis()),
            }),
        }
    }
}

impl BodyBudget {
    /// Takes memory for a body, in turn with other connections' bodies of its size.
    pub(crate) async fn reserve(
        shared: &Shared,
        flow: Flow,
        class: Class,
        bytes: usize,
    ) -> Result<Self, ApiError> {
        // Many more small bodies may wait than large ones, so their size shrinks with the node's memory.
        let is_small = bytes <= SMALL_MAX_BYTES.min(shared.api.memory.stream_window_bytes / 2);
        let pool = if is_small { shared.bodies.small.of(class) } else { &shared.bodies.large };
        let permit = pool.acquire(flow, bytes, shared.bounds.wait()).await;
        let permit = permit.ok_or_else(|| ApiError::BodiesFull { max_bytes: pool.usage().capacity })?;
        Ok(Self { bytes: permit, elements: None, is_large: bytes > SMALL_MAX_BYTES })
    }

    /// Returns when the body has waited too long for its next step, while other requests need its memory.
    pub(crate) async fn stall(&self, shared: &Shared, sender: &Credentials) -> ApiError {
        stalls::must_give_way(sender, self.bytes.queue(), shared.api.memory.stream_window_bytes).await;
        ApiError::BodiesFull { max_bytes: self.bytes.queue().usage().capacity }
    }

    /// Gives back all but so many bytes.
    pub(crate) fn keep(&mut self, bytes: usize) {
        self.bytes.keep(bytes);
    }
}

fn check_content_type(headers: &HeaderMap) -> Result<(), ApiError> {
    let given = headers.get(header::CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let Some(given) = given else {
        return Err(ApiError::WrongContentType { given: "absent".to_owned() });
    };
    let essence = given.split(';').next().unwrap_or_default().trim();
    if essence.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    Err(ApiError::WrongContentType { given: format!("'{given}'") })
}

async fn read(
    request: &mut Request,
    max_bytes: usize,
    length: impl Fn(&[u8]) -> Option<usize>,
    shared: &Shared,
    sender: &Credentials,
    class: Class,
) -> Result<RawBody, ApiError> {
    let (mut bytes, start) = (Bytes::new(), sender.connection.inflow.bytes());
    let needed = loop {
        match length(&bytes) {
            Some(length) => break length,
            None if bytes.len() > SMALL_MAX_BYTES => break max_bytes,
            None if !read_more(request.body_mut(), &mut bytes).await? => break bytes.len(),
            None => {}
        }
    };
    if needed > max_bytes {
        return Err(ApiError::BodyTooLarge { max_bytes });
    }
    let held = sender
        .deadline()
        .suspend_for(pin!(BodyBudget::reserve(shared, sender.flow(), class, needed)))
        .await?;
    loop {
        let step_end = needed.min(bytes.len() + stalls::STEP_BYTES - 1);
        tokio::select! {
            biased;
            read = read_beyond(request.body_mut(), &mut bytes, step_end) => read?,
            // Boxed, so that only a body that has not arrived yet pays for it.
            error = async { Box::pin(held.stall(shared, sender)).await } => return Err(error),
        }
        if bytes.len() <= step_end || bytes.len() > needed {
            break;
        }
        sender.deadline().restart();
        held.bytes.queue().note_progress();
    }
    sender.connection.inflow.note_complete(start);
    match bytes.len() {
        length if length > max_bytes => Err(ApiError::BodyTooLarge { max_bytes }),
        length if length > needed => {
            Err(ApiError::BrokenBody { reason: "it is longer than its declared length".to_owned() })
        }
        _ => Ok(RawBody { bytes, held }),
    }
}

/// Reads until the body ends, or more than `length` bytes of it have arrived.
async fn read_beyond(body: &mut Body, bytes: &mut Bytes, length: usize) -> Result<(), ApiError> {
    while bytes.len() <= length && read_more(body, bytes).await? {}
    Ok(())
}

/// Appends the next frame of a body. Returns false at its end.
async fn read_more(body: &mut Body, bytes: &mut Bytes) -> Result<bool, ApiError> {
    let Some(frame) = body.frame().await else { return Ok(false) };
    let frame = frame.map_err(|error| ApiError::BrokenBody { reason: error.to_string() })?;
    match frame.into_data() {
        // Most bodies are one frame, which is not copied.
        Ok(data) if bytes.is_empty() => *bytes = data,
        Ok(data) if !data.is_empty() => {
            let mut joined = BytesMut::from(std::mem::take(bytes));
            joined.extend_from_slice(&data);
            *bytes = joined.freeze();
        }
        _ => {}
    }
    Ok(true)
}

/// Takes the body of a refused request in, that its sender sees the refusal.
pub(crate) async fn take_refused(request: Request) {
    // A client that waits for a go-ahead has sent nothing yet, and needs none.
    if !request.headers().contains_key(header::EXPECT) {
        drain(request.into_body()).await;
    }
}

/// Takes the rest of a refused body in, within a bound: a connection that is closed with unread bytes
/// is reset, and the sender would never see the refusal.
async fn drain(mut body: Body) {
    let mut left = HTTP_DRAIN_MAX_BYTES;
    let drained = async {
        while let Some(Ok(frame)) = body.frame().await {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            if bytes > left {
                return;
            }
            left -= bytes;
        }
    };
    tokio::time::timeout(Duration::from_millis(limits::HTTP_REQUEST_TIMEOUT_MS), drained).await.ok();
}
