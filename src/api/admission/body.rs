//! Reads a request's body, and reserves memory for it.
//!
//! A small body is read first, and only then waits for memory in the [input account](super::input), so a slow
//! client cannot stall others. A large body waits for memory as soon as its length is known. Once it has the
//! memory, it must keep arriving ([`stalls`]).
//!
//! Behind a proxy, an unread body that waits for memory can block the other bodies on its connection. Once
//! that happens, the connection's large bodies are read before they get their memory. While such a body is
//! read, it is charged to the [open account](super::open), the budget for open connections and calls. It is
//! refused if it does not fit there.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use aspen_client::text;
use aspen_model::KvError;
use aspen_model::limits::{self, RequestLimits};
use aspen_service::read::reply_memory::FEW_OPERATIONS_MAX_COUNT;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, Version, header};
use bytes::BytesMut;
use http_body_util::{BodyExt, Limited};
use serde::de::DeserializeOwned;

use super::elements::{self, count_in_json};
use super::input::{BodyBudget, SMALL_MAX_BYTES, UNCHARGED_MAX_BYTES};
use super::open::Priority;
use super::stalls;
use crate::Shared;
use crate::auth::authenticate::{Caller, Credentials};
use crate::error::ApiError;

/// Maximum number of bytes that are read and discarded from the body of a refused request. Draining the body
/// lets the client see the error response instead of a broken connection.
const HTTP_DRAIN_MAX_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of `{` and `,` characters in JSON that is parsed directly in the request's async task.
/// Parsing that much takes about a millisecond. JSON with more is parsed on another thread.
const PARSE_IN_TASK_MAX_COUNT: usize = 2_048;

/// A parsed body with its reserved memory. Keep `held` for as long as any data from `value` is in use.
pub(crate) struct JsonBody<T> {
    pub(crate) value: T,
    pub(crate) held: BodyBudget,
    /// The sender, with its permissions at the end of the body. A handler with a body must use this caller,
    /// because the one in the request's extensions may have been revoked meanwhile.
    pub(crate) caller: Caller,
}

/// The unparsed bytes of a body, with their reserved memory.
pub(crate) struct RawBody {
    pub(crate) bytes: Bytes,
    pub(crate) held: BodyBudget,
}

impl<T: DeserializeOwned + Send + 'static> FromRequest<Arc<Shared>> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(mut request: Request, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        check_content_type(request.headers())?;
        let sender: Caller = request.extensions_mut().remove().expect("an admitted request has its caller");
        let limits =
            if sender.row.has_highest_limits { RequestLimits::CEILING } else { shared.request_limits() };
        let RawBody { bytes, mut held } =
            RawBody::take(&mut request, shared, &sender, limits.json_max_bytes()).await?;
        sender.trace.note_request_bytes(bytes.len());
        let count = |json: &[u8]| text::decode(json).map_or(0, |json| count_in_json(json.as_bytes()));
        let elements = parse_json(shared, bytes.clone(), count).await?;
        held.elements = elements::reserve(shared, &sender, elements).await?;
        held.is_large |= elements > FEW_OPERATIONS_MAX_COUNT;
        let value = parse_json(shared, bytes, text::from_json).await?;
        // Authorize the request again now that its body has arrived. Otherwise a sender could delay the last
        // byte until its permissions were revoked, and still be served.
        let caller = if sender.row.policy.is_admission() {
            shared.reidentify(&sender)?
        } else {
            Box::pin(shared.authorize(sender.row.policy, &sender)).await?
        };
        Ok(Self { value: value?, held, caller })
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
    /// Reads a request's whole body, of at most `max_bytes`, and reserves its memory.
    pub(crate) async fn take(
        request: &mut Request,
        shared: &Shared,
        sender: &Credentials,
        max_bytes: usize,
    ) -> Result<Self, ApiError> {
        let announced =
            request.body().size_hint().upper().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        if announced.is_some_and(|bytes| bytes > max_bytes) {
            drain_refused(std::mem::take(request)).await;
            return Err(ApiError::BodyTooLarge { max_bytes });
        }
        let mut body = Self::take_framed(request, shared, sender, max_bytes, |_| announced).await?;
        body.held.keep(body.bytes.len());
        Ok(body)
    }

    /// Like [`Self::take`], but the caller supplies the body's length. `length` receives the bytes read so
    /// far, and returns the number of bytes to reserve, or `None` if that is not known yet.
    pub(crate) async fn take_framed(
        request: &mut Request,
        shared: &Shared,
        sender: &Credentials,
        max_bytes: usize,
        length: impl Fn(&[u8]) -> Option<usize>,
    ) -> Result<Self, ApiError> {
        let bound = shared.bounds.request_timeout;
        let arrived =
            sender.deadline().limit(bound, pin!(read(request, max_bytes, length, shared, sender))).await;
        let body = std::mem::take(request.body_mut());
        match arrived {
            Some(Err(broken @ ApiError::BrokenBody { .. })) => Err(broken),
            // Read and discard the rest of the body, so that the client receives the error response. With
            // HTTP/2, resetting the stream is usually enough, but HAProxy would forward the reset instead of
            // the error.
            Some(Err(refused))
                if request.version() != Version::HTTP_2
                    || sender.connection.needs_read_ahead.is_cancelled()
                    || matches!(refused, ApiError::BodyTooLarge { .. }) =>
            {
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
) -> Result<RawBody, ApiError> {
    let mut bytes = Bytes::new();
    let start = sender.connection.inflow.bytes();
    let needed = loop {
        let (declared, read_bytes) = (length(&bytes), bytes.len());
        if declared.map_or(read_bytes > SMALL_MAX_BYTES, |length| {
            length.max(read_bytes) > shared.input.small_max_bytes
        }) {
            break declared.unwrap_or(max_bytes);
        }
        let has_more = tokio::select! {
            biased;
            has_more = read_more(request.body_mut(), &mut bytes) => has_more?,
            refused = await_stall(shared, sender, read_bytes) => return Err(refused),
        };
        if !has_more {
            break declared.unwrap_or(read_bytes);
        }
    };
    if needed > max_bytes {
        return Err(ApiError::BodyTooLarge { max_bytes });
    }
    let queue = shared.input.queue_for(sender.row.effect, needed);
    let is_large = needed > shared.input.small_max_bytes;
    let reserved = tokio::select! {
        biased;
        held = queue.reserve(shared, sender, needed, bytes.len()) => Some(held?),
        () = sender.connection.needs_read_ahead.cancelled(), if is_large => None,
    };
    if is_large {
        let charge = || shared.open.charge(&sender.connection, Priority::Bulk, needed);
        let _read_ahead = reserved.is_none().then(charge).transpose()?;
        while bytes.len() <= needed {
            let step_end = needed.min(bytes.len() + stalls::STEP_BYTES - 1);
            tokio::select! {
                biased;
                read = read_beyond(request.body_mut(), &mut bytes, step_end) => read?,
                error = Box::pin(stalls::must_give_way(shared, sender, reserved.is_some())) => return Err(error),
            }
            if bytes.len() <= step_end {
                break;
            }
            sender.deadline().restart();
            queue.turns.note_progress();
        }
    }
    let held = match reserved {
        Some(held) => held,
        None => queue.reserve(shared, sender, needed, bytes.len()).await?,
    };
    sender.connection.inflow.note_complete(start);
    match bytes.len() {
        length if length > max_bytes => Err(ApiError::BodyTooLarge { max_bytes }),
        length if length > needed => {
            Err(ApiError::BrokenBody { reason: "it is longer than its declared length".to_owned() })
        }
        _ => Ok(RawBody { bytes, held }),
    }
}

/// Charges the `read_bytes` that have arrived of a body without reserved memory, and returns the error for
/// the client once that body must give way.
async fn await_stall(shared: &Shared, sender: &Credentials, read_bytes: usize) -> ApiError {
    let charged_bytes = read_bytes.saturating_sub(UNCHARGED_MAX_BYTES);
    match shared.open.charge(&sender.connection, Priority::Bulk, charged_bytes) {
        // The stall check is reached only if the read has to wait for more of the body. Box its future, so
        // that it does not enlarge the future of every request.
        Ok(_buffered) => Box::pin(stalls::must_give_way(shared, sender, false)).await,
        Err(full) => full,
    }
}

/// Reads until the body ends, or more than `length` bytes of it have arrived.
pub(crate) async fn read_beyond(body: &mut Body, bytes: &mut Bytes, length: usize) -> Result<(), ApiError> {
    while bytes.len() <= length && read_more(body, bytes).await? {}
    Ok(())
}

/// Reads the next frame of `body`, and appends its data to `bytes`. Returns false if the body has ended.
pub(crate) async fn read_more(body: &mut Body, bytes: &mut Bytes) -> Result<bool, ApiError> {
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

/// Reads and discards the body of a refused request, so that its sender sees the refusal.
pub(crate) async fn drain_refused(request: Request) {
    // A client that waits for `100 Continue` has not sent its body.
    if !request.headers().contains_key(header::EXPECT) {
        drain(request.into_body()).await;
    }
}

/// Discards the rest of a body, within limits on its size and time. A connection that is closed with unread
/// bytes is reset, and the sender would never see the refusal.
async fn drain(body: Body) {
    let mut body = Limited::new(body, HTTP_DRAIN_MAX_BYTES);
    let drained = async { while let Some(Ok(_)) = body.frame().await {} };
    tokio::time::timeout(Duration::from_millis(limits::HTTP_REQUEST_TIMEOUT_MS), drained).await.ok();
}
