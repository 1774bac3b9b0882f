//! Takes a request's body in, within bounds.
//!
//! # Invariants
//! - All bodies together stay within [`Bounds::bodies_max_bytes`](super::Bounds). A body takes its announced length
//!   from there before its first byte is read, and otherwise each piece as it comes. It gives them back when its
//!   request ends.
//! - A body arrives within [`Bounds::request_timeout`](super::Bounds), however long its request may wait then.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::limits;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::{HeaderMap, header};
use bytes::BytesMut;
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use tokio::sync::OwnedSemaphorePermit;

use super::error::ApiError;
use super::{Shared, guard};

/// Bytes of a refused body that are read and discarded, so that the client sees the refusal and not a broken
/// connection.
const HTTP_DRAIN_MAX_BYTES: usize = 16 * 1024 * 1024;

/// A parsed body. It must live as long as what was made of it.
pub(super) struct JsonBody<T> {
    pub(super) value: T,
    pub(super) held: BodyBudget,
}

/// A share in the memory for bodies.
pub(super) struct BodyBudget(OwnedSemaphorePermit);

/// A body as it came.
pub(super) struct RawBody {
    pub(super) bytes: Bytes,
    pub(super) held: BodyBudget,
}

impl<T: DeserializeOwned> FromRequest<Arc<Shared>> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(mut request: Request, shared: &Arc<Shared>) -> Result<Self, ApiError> {
        check_content_type(request.headers())?;
        let RawBody { bytes, held } =
            RawBody::take(&mut request, shared, limits::HTTP_BODY_MAX_BYTES).await?;
        guard::authorize_again(shared, &request.into_parts().0).await?;
        Ok(Self { value: serde_json::from_slice(&bytes)?, held })
    }
}

impl RawBody {
    /// Takes the body out of a request.
    pub(super) async fn take(
        request: &mut Request,
        shared: &Shared,
        max_bytes: usize,
    ) -> Result<Self, ApiError> {
        // Absent for a body in chunks, and for most of HTTP/2.
        let announced = request.body().size_hint().upper().unwrap_or(0);
        let announced = usize::try_from(announced).unwrap_or(usize::MAX);
        if announced > max_bytes {
            take_refused(std::mem::take(request)).await;
            return Err(ApiError::BodyTooLarge { max_bytes });
        }
        let mut held = BodyBudget::take(shared, announced)?;
        let bound = shared.bounds.request_timeout;
        let read = read(std::mem::take(request.body_mut()), max_bytes, &mut held, shared);
        let bytes = tokio::time::timeout(bound, read).await.unwrap_or_else(|_| {
            let reason = format!("it did not arrive within {} ms", bound.as_millis());
            Err(ApiError::BrokenBody { reason })
        })?;
        Ok(Self { bytes, held })
    }
}

impl BodyBudget {
    fn take(shared: &Shared, bytes: usize) -> Result<Self, ApiError> {
        let permits = u32::try_from(bytes).expect("a body's bound fits 32 bits");
        let permits = shared.bodies.clone().try_acquire_many_owned(permits);
        permits.map(Self).map_err(|_| ApiError::BodiesFull { max_bytes: shared.bounds.bodies_max_bytes })
    }

    /// Takes more if the share is smaller than this.
    pub(super) fn cover(&mut self, shared: &Shared, bytes: usize) -> Result<(), ApiError> {
        if let Some(more) = bytes.checked_sub(self.0.num_permits()).filter(|more| *more > 0) {
            self.0.merge(Self::take(shared, more)?.0);
        }
        Ok(())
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
    mut body: Body,
    max_bytes: usize,
    held: &mut BodyBudget,
    shared: &Shared,
) -> Result<Bytes, ApiError> {
    let mut taken = Bytes::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| ApiError::BrokenBody { reason: error.to_string() })?;
        let Ok(data) = frame.into_data() else { continue };
        if data.is_empty() {
            continue;
        }
        let bytes = taken.len() + data.len();
        let fits = if bytes > max_bytes {
            Err(ApiError::BodyTooLarge { max_bytes })
        } else {
            held.cover(shared, bytes)
        };
        if let Err(refused) = fits {
            drain(body).await;
            return Err(refused);
        }
        // Most bodies are one piece, which is not copied.
        taken = if taken.is_empty() {
            data
        } else {
            let mut joined = BytesMut::from(taken);
            joined.extend_from_slice(&data);
            joined.freeze()
        };
    }
    Ok(taken)
}

/// Takes the body of a refused request in, that its sender sees the refusal.
pub(super) async fn take_refused(request: Request) {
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
