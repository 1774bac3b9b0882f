//! The middleware around every handler. It checks that the sender may access this node, enforces the timeout,
//! and logs and counts the response. It also answers requests that have no handler.

pub(crate) mod cluster_id;
mod refusal;
mod request_id;

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use aspen_client::cluster_header::ClusterHeader;
use aspen_model::AuthError;
use axum::extract::{MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;

use self::refusal::Unadmitted;
use self::request_id::RequestId;
use super::{Node, Shared};
use crate::admission::{body, output};
use crate::auth::authenticate::{Caller, Credentials};
use crate::call_kind::Way;
use crate::error::ApiError;
use crate::error::etcd::counted_status;
use crate::error::json::InternalCause;
use crate::gate::lacks_cluster;
use crate::policy::Audience;
use crate::row::{OverLimit, Row};
use crate::server::connection::Channel;

/// The middleware for the routes of Aspen's own API. It checks the sender's credentials and permissions, runs
/// the handler, and logs and counts the response.
pub(crate) async fn layer(State(shared): State<Arc<Shared>>, mut request: Request, next: Next) -> Response {
    // Label the metrics with the matched route. If the request's own path were the label, unauthenticated
    // clients could create any number of labels.
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map(MatchedPath::as_str);
    let row = route.map_or(Row::UNKNOWN, |route| shared.rows.find(request.method(), route));
    let connection = request.extensions_mut().remove().expect("each request has its connection");
    let (shared, sender) = (&shared, Credentials::of(&request, row, connection, &shared.api));
    let run = |caller: Caller, mut request: Request| {
        request.extensions_mut().insert(caller);
        next.run(request)
    };
    let handler = |caller, request| async move {
        if row.policy.is_admission() {
            return run(caller, request).await;
        }
        shared.run_authorized(&caller, |current| run(current, request)).boxed().await.into_response()
    };
    enter(shared, route, &sender, request, handler).await.0
}

/// Checks that the sender may access this node, runs `handler` for the admitted caller, and logs and counts
/// the response. Returns the response, and the time since the request arrived.
pub(crate) async fn enter<F: Future<Output = Response>>(
    shared: &Arc<Shared>,
    route: Option<&str>,
    sender: &Credentials,
    request: Request,
    handler: impl FnOnce(Caller, Request) -> F,
) -> (Response, Duration) {
    let row = &sender.row;
    let is_open = row.audience() == Audience::Anyone;
    let mut pending = sender.trace.begin(route, row.logs_if_slow);
    let sent_id = RequestId::sent(request.headers());
    let is_grpc = is_grpc(request.headers());
    let (head, body) = request.into_parts();
    let mut response = match pass_and_admit(shared, &head, sender).await {
        Ok(caller) => {
            // Mark the connection as authenticated, unless the request is a probe or a login. Anyone may send
            // those.
            if !is_open && row.audience() != Audience::Login {
                sender.connection.note_authenticated();
            }
            let answered = answer(shared, route, &caller, Request::from_parts(head, body), handler).await;
            let mut response = answered.unwrap_or_else(|error| refusal::response(error, sender, is_grpc));
            // Add the cluster ID header, except for probes and gRPC. Probes must reveal nothing to
            // unauthenticated clients, and etcd's messages already contain the cluster ID.
            if !is_open
                && !is_grpc
                && let Some(cluster_id) = shared.own_cluster.header(&*shared.api.cluster)
            {
                response.headers_mut().insert(ClusterHeader::NAME, cluster_id);
            }
            response
        }
        Err(reason) => {
            Box::pin(reason.refuse(Node(shared.clone()), sender, Request::from_parts(head, body))).await
        }
    };
    if sender.way == Way::Patroni {
        shared.turn_patroni_away(&mut response);
    }
    let status = counted_status(&response).as_u16();
    let elapsed = sender.trace.began.elapsed();
    pending.note_response(status, elapsed, &mut response);
    if let Channel::Tunnel { .. } = sender.connection.channel {
        shared.tunnel_metrics.count(row.effect, status);
    }
    note(shared, route, sent_id, status, elapsed, &mut response);
    (response, elapsed)
}

/// Takes a request through the [gate](crate::gate), if it is for etcd's API, and then through the admission.
async fn pass_and_admit(shared: &Shared, head: &Parts, sender: &Credentials) -> Result<Caller, Unadmitted> {
    let is_gated = sender.way != Way::Own && sender.row.audience() != Audience::Anyone;
    if is_gated && !shared.api.standing().answers_all() {
        Box::pin(shared.pass_unread(sender)).await.map_err(Unadmitted::Standing)?;
    }
    match shared.admit(head, sender).await {
        Err(error) if sender.way == Way::Go && lacks_cluster(&error) => {
            Err(Unadmitted::Standing(Box::pin(shared.refuse_unconfirmed(sender)).await))
        }
        admitted => admitted.map_err(Unadmitted::Sender),
    }
}

/// Logs a response and counts it in the metrics. Also adds the request ID header if the client has sent an ID
/// or the response is an error.
fn note(
    shared: &Shared,
    route: Option<&str>,
    sent_id: Option<RequestId>,
    status: u16,
    elapsed: Duration,
    response: &mut Response,
) {
    // Every error response gets a request ID, so that an operator can find it in the log. Other responses
    // have an ID only if the client has sent one.
    let is_error = status >= StatusCode::BAD_REQUEST.as_u16();
    let request_id = sent_id.or_else(|| is_error.then(RequestId::new));
    let id = request_id.as_ref().map(RequestId::as_str);
    if let Some(InternalCause(reason)) = response.extensions_mut().remove() {
        tracing::error!(request_id = id, route, "an HTTP request failed with an internal error: {reason}");
    }
    tracing::debug!(
        request_id = id,
        route,
        status,
        elapsed_us = elapsed.as_micros(),
        "answered an HTTP request"
    );
    if let Some(RequestId(value)) = request_id {
        response.headers_mut().insert(request_id::HEADER, value);
    }
    shared.request_metrics.count(route, status, elapsed);
}

async fn answer<F: Future<Output = Response>>(
    shared: &Shared,
    route: Option<&str>,
    caller: &Caller,
    request: Request,
    handler: impl FnOnce(Caller, Request) -> F,
) -> Result<Response, ApiError> {
    let is_open = caller.row.audience() == Audience::Anyone;
    if caller.connection.is_for_probe && !is_open && route.is_some() {
        admit_beyond_limit(shared, caller).boxed().await?;
    }
    if !is_open && let Err(refused) = shared.own_cluster.check(&*shared.api.cluster, request.headers()) {
        body::drain_refused(request).await;
        return Err(refused);
    }
    // The timeout also covers the arrival of the body.
    let bound = shared.bounds.request_timeout;
    let is_report = request.method() == Method::GET && !is_open;
    let run = pin!(AssertUnwindSafe(handler(caller.clone(), request)).catch_unwind());
    let ended = if caller.row.has_timeout {
        caller.deadline().limit(bound, run).await
    } else {
        tokio::select! {
            ended = run => Some(ended),
            () = shared.revocation(caller) => return Err(AuthError::NotAdmitted.into()),
        }
    };
    match ended {
        Some(Ok(response)) if is_report => output::charge_report(shared, caller, response),
        Some(Ok(response)) => Ok(response),
        Some(Err(panic)) => Err(panicked(&*panic)),
        None => Err(ApiError::timeout(bound)),
    }
}

/// Decides whether a request is served on a connection that exceeds the connection limit. Its row's
/// [`OverLimit`] decides, unless the node requires a token. Then all requests are served, because `admit` has
/// then verified the sender.
async fn admit_beyond_limit(shared: &Shared, caller: &Caller) -> Result<(), ApiError> {
    let is_served = caller.row.over_limit == OverLimit::Served;
    if is_served || take_operator_slot(shared, caller).await || shared.api.access.needs_token() {
        return Ok(());
    }
    match caller.connection.channel {
        // The watches of the program that embeds the node may have taken all of its connections.
        Channel::InProcess if !caller.row.may_idle => Ok(()),
        Channel::InProcess => Err(ApiError::OpenFull { max_bytes: shared.api.memory.open_bytes }),
        _ => Err(ApiError::ConnectionsFull { max_count: shared.slots.max_count }),
    }
}

/// Lets an operator use a connection that exceeds the node's connection limit, by giving it a reserved slot
/// if one is free. Returns whether the connection now has such a slot.
///
/// Requests to the routes that applications use never get a slot, except for the login of `aspen --user`.
async fn take_operator_slot(shared: &Shared, caller: &Caller) -> bool {
    let logs_in = caller.row.audience() == Audience::Login && !caller.way.is_grpc();
    let is_of_operators = caller.row.over_limit == OverLimit::OperatorSlot || logs_in;
    if !is_of_operators || shared.caller_among(Audience::Operators, caller).await.is_err() {
        return false;
    }
    let slot = shared.operator_slots.clone().try_acquire_owned();
    let own = &caller.connection.operator_slot;
    own.get().is_some() || slot.is_ok_and(|slot| own.set(slot).is_ok())
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Logs a handler's panic, and returns the error to send to the client.
fn panicked(panic: &(dyn Any + Send)) -> ApiError {
    let message = aspen_store::runtime::panic_message(panic);
    tracing::error!(message, "an HTTP handler panicked");
    ApiError::Panicked
}

pub(crate) async fn unknown_path(uri: Uri, headers: HeaderMap) -> Response {
    ApiError::UnknownPath { path: uri.path().to_owned() }.into_response_as(is_grpc(&headers))
}

pub(crate) async fn wrong_method(method: Method, uri: Uri) -> ApiError {
    ApiError::WrongMethod { path: uri.path().to_owned(), method }
}
