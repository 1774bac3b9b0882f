//! Serves the methods that need no credentials: logins and health checks.
//!
//! # Invariants
//! - These calls take no memory from the input account, the shared budget that the bodies of other requests
//!   wait for.
//! - Each connection has its own concurrency slots for these calls. So a flood of calls on other connections
//!   cannot cause its calls to be refused.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use aspen_model::limits::HTTP_HEADER_TIMEOUT_MS;
use aspen_store::mutex::lock_anyway;
use axum::Extension;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::sync::OwnedSemaphorePermit;

use super::framing::unframe;
use super::method::{Answered, Handler, Method};
use super::outgoing::{Outgoing, grpc_response};
use super::{Caller, Credentials, Node, calls, gateway};
use crate::admission::body::{drain_refused, read_more};
use crate::admission::open::Priority;
use crate::admission::output::held;
use crate::admission::sending::Streamed;
use crate::call_kind::Need;
use crate::error::ApiError;
use crate::error::etcd::{refused, refused_as_json};
use crate::gate::{Verdict, lacks_cluster};
use crate::policy::Audience;
use crate::{HEALTH_CALLS_MAX_COUNT, LOGINS_MAX_COUNT};

/// Maximum length of a request without credentials. It fits a login with a name and a password of a kilobyte,
/// even if every character is escaped.
pub(super) const ANONYMOUS_MAX_BYTES: usize = 16 * 1024;

pub(super) async fn grpc(node: Node, method: &Arc<Method>, mut caller: Caller, request: Request) -> Response {
    caller.credentials.timeout = grpc_timeout(request.headers());
    let answered = async {
        let (slot, framed) = receive(&node, &caller, request).await?;
        let message = unframe(&node, framed, ANONYMOUS_MAX_BYTES).await?;
        let caller = node.reidentify(&caller)?;
        // If the sender of a health check may access this node, mark the connection as authenticated. That
        // lets a load balancer keep its connection although it sends only health checks.
        if method.row.audience() == Audience::Anyone && node.ensure_admitted(&caller).is_ok() {
            caller.connection.note_authenticated();
        }
        if let Handler::Streaming(call) = &method.handler {
            let requests = stream::iter([calls::check_stream_message(method, message)]).boxed();
            let responses = call(node.clone(), caller, requests).await?.inspect(move |_| {
                let _held_until_the_end = &slot;
            });
            return Ok(responses.boxed());
        }
        let answered = if method.row.audience() == Audience::Login {
            log_in(&node, method, &caller, message).await?
        } else {
            calls::call(&node, method, &caller, message).await?
        };
        let Answered::Whole(answer, _) = answered else {
            panic!("a method without credentials returned keys");
        };
        Ok(stream::iter([Ok(Outgoing::Whole(Bytes::copy_from_slice(answer.message())))]).boxed())
    };
    match answered.await {
        Ok(responses) => (Extension(Streamed::Messages), grpc_response(&node, responses)).into_response(),
        Err(refusal) => refused(refusal),
    }
}

pub(super) async fn json(node: Node, method: &Arc<Method>, caller: &Caller, request: Request) -> Response {
    match receive(&node, caller, request).await {
        Ok((_slot, json)) => {
            gateway::answer(node, method.clone(), caller, json, None).await.unwrap_or_else(refused_as_json)
        }
        Err(error) => error.into_response(),
    }
}

/// Takes a concurrency slot for a login or a health check, and reads the request's body. Uses the
/// connection's own slot if one is free, otherwise a shared one, and fails if there is neither.
async fn receive(
    node: &Node,
    sender: &Credentials,
    mut request: Request,
) -> Result<(OwnedSemaphorePermit, Bytes), ApiError> {
    let (own, shared, max_count, what) = if sender.row.audience() == Audience::Login {
        (&sender.connection.login, &node.logins, LOGINS_MAX_COUNT, "logins in progress")
    } else {
        (
            &sender.connection.health_calls,
            &node.health_calls,
            HEALTH_CALLS_MAX_COUNT,
            "health checks in progress",
        )
    };
    let slot = own.clone().try_acquire_owned().or_else(|_| shared.clone().try_acquire_owned());
    let slot = slot.map_err(|_| ApiError::TooMany { what, max_count })?;
    let timeout = Duration::from_millis(HTTP_HEADER_TIMEOUT_MS);
    match tokio::time::timeout(timeout, read(node, sender, request.body_mut())).await {
        Ok(Ok(body)) => Ok((slot, body)),
        Ok(Err(error)) => {
            drain_refused(request).await;
            Err(error)
        }
        Err(_) => Err(ApiError::BrokenBody {
            reason: format!("it did not arrive within {HTTP_HEADER_TIMEOUT_MS} ms"),
        }),
    }
}

pub(super) async fn read(node: &Node, sender: &Credentials, body: &mut Body) -> Result<Bytes, ApiError> {
    let mut bytes = Bytes::new();
    let mut charge = None;
    while read_more(body, &mut bytes).await? {
        if bytes.len() > ANONYMOUS_MAX_BYTES {
            return Err(ApiError::BodyTooLarge { max_bytes: ANONYMOUS_MAX_BYTES });
        }
        drop(charge);
        charge = Some(node.open.charge(&sender.connection, Priority::Unauthenticated, bytes.len())?);
    }
    Ok(held(bytes, charge))
}

/// The client's timeout, which gRPC writes as a number and a unit, such as `4999m`.
fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, count) = headers.get("grpc-timeout")?.as_bytes().split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3_600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(str::from_utf8(count).ok()?.parse().ok()?)
}

/// Runs a login over gRPC. If only a leader could say that it is wrong, it counts as a call that needs one,
/// because the majority may have changed the password. The connection remembers that login, so that the
/// client's 100 attempts cost only one hash. Any other guess still costs a complete hash.
async fn log_in(
    node: &Node,
    method: &Arc<Method>,
    caller: &Caller,
    message: Bytes,
) -> Result<Answered, ApiError> {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
    let mac = blake3::keyed_hash(&KEY, &message);
    let failed_login = &caller.connection.failed_login;
    let is_repeated = *lock_anyway(failed_login) == Some(mac);
    if is_repeated {
        node.pass(caller, Need::Leader).await?;
    }
    let outcome = calls::call(node, method, caller, message).await;
    let is_in_doubt = outcome.as_ref().is_err_and(lacks_cluster);
    *lock_anyway(failed_login) = is_in_doubt.then_some(mac);
    match (caller.verdict(node.api.standing(), Need::Leader), outcome) {
        (Verdict::Refuse(_, reply), Err(_)) if is_in_doubt => Err(node.refusal(reply)),
        (_, outcome) => outcome,
    }
}
