//! The middleware around every handler. It checks that the sender may access this node, enforces the timeout,
//! and logs and counts the response. It also answers requests that have no handler.

pub(crate) mod cluster_id;
mod cross_site;
mod refused_login;
mod request_id;
pub(crate) mod stream_end;

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use aspen_client::cluster_header::ClusterHeader;
use aspen_model::{AuthError, KvError, NodeState};
use axum::Extension;
use axum::extract::{MatchedPath, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;

use self::request_id::RequestId;
use super::Shared;
use super::error::{ApiError, InternalCause};
use crate::admission::{body, output};
use crate::auth::authenticate::{Credentials, Who};
use crate::auth::policy::{Audience, MONITORING_PATHS, Policy};
use crate::call_kind::{Need, Way};
use crate::gate::{Verdict, lacks_cluster};
use crate::idling::may_idle;
use crate::refusal::{self, Refusal};
use crate::server::connection::Channel;
use aspen_access::looks_like_client_token;

/// Paths that need no token. A probe reveals only whether the node is alive or ready, and the console's files
/// and the OpenAPI description are the same on every node.
const OPEN_PATHS: [&str; 8] = [
    "/livez",
    "/livez/{check}",
    "/readyz",
    "/readyz/{check}",
    "/version",
    "/",
    "/console/{file}",
    "/openapi.json",
];

/// The path prefixes of etcd's methods, for gRPC and for the JSON gateway.
const ETCD_PATHS: [&str; 6] =
    ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb.", "/grpc.", "/v3/", "/v3beta/"];

/// The routes of Aspen's own API whose requests are logged if they are slow. Most other routes are expected
/// to take long, because they wait for other members or transfer much data.
const FAST_PATHS: [&str; 6] =
    ["/read", "/write", "/history", "/leases", "/leases/{id}", "/leases/{id}/renew"];

/// The middleware for the routes of Aspen's own API. It checks the sender's credentials and permissions, runs
/// the handler, and logs and counts the response.
pub(crate) async fn layer(
    State(shared): State<Arc<Shared>>,
    Extension(sender): Extension<Credentials>,
    request: Request,
    next: Next,
) -> Response {
    // Label the metrics with the matched route. If the request's own path were the label, unauthenticated
    // clients could create any number of labels.
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map(MatchedPath::as_str);
    let is_open = route.is_some_and(|route| OPEN_PATHS.contains(&route));
    let kind = if is_open { Kind::Probes } else { Kind::Usual };
    let guarded = route.filter(|_| !is_open);
    let policy = guarded.map_or(Policy::ADMISSION, |route| Policy::of_route(request.method(), route));
    let shared = &*shared;
    let sender = &sender;
    let handler = |request| async move {
        if policy == Policy::ADMISSION {
            return next.run(request).await;
        }
        shared.run_authorized(policy, sender, |_| next.run(request)).boxed().await.into_response()
    };
    enter(shared, route, kind, sender, request, handler).await.0
}

/// Why a request does not reach its handler.
enum Unadmitted {
    /// The node's standing refuses it, or keeps the node from confirming its credentials.
    Standing(Refusal),
    /// Its sender may not access this node.
    Sender(ApiError),
}

/// Checks that the sender may access this node, runs `handler`, and logs and counts the response. Returns the
/// response, and the time since the request arrived.
pub(crate) async fn enter<F: Future<Output = Response>>(
    shared: &Shared,
    route: Option<&str>,
    kind: Kind,
    sender: &Credentials,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> (Response, Duration) {
    let is_of_etcd = route.is_some_and(is_etcd_route);
    let should_be_fast =
        kind != Kind::Waits && route.is_some_and(|route| is_of_etcd || FAST_PATHS.contains(&route));
    let mut pending = sender.trace.begin(route, should_be_fast);
    let sent_id = RequestId::sent(request.headers());
    let is_grpc = is_grpc(request.headers());
    let (mut head, body) = request.into_parts();
    let refuse = |error: ApiError| {
        let of_login = is_of_etcd.then(|| refused_login::response(&error, sender, is_grpc));
        of_login.flatten().unwrap_or_else(|| error.into_response_as(is_grpc))
    };
    let is_gated = sender.way != Way::Own && kind != Kind::Probes && !shared.api.standing().answers_all();
    let passed = if is_gated { Box::pin(shared.pass_unread(sender)).await } else { Ok(()) };
    let admitted = match passed {
        Ok(()) => match admit(shared, route, kind, &head, sender).await {
            Ok(()) => Ok(()),
            Err(ApiError::Kv(error)) if sender.way == Way::Go && lacks_cluster(&error) => {
                Err(Unadmitted::Standing(Box::pin(shared.refuse_unconfirmed(sender)).await))
            }
            Err(error) => Err(Unadmitted::Sender(error)),
        },
        Err(refusal) => Err(Unadmitted::Standing(refusal)),
    };
    let mut response = match admitted {
        Err(Unadmitted::Standing(refusal)) if sender.way.is_grpc() => refusal::refused(refusal),
        Err(Unadmitted::Standing(refusal)) => {
            Box::pin(body::drain_refused(Request::from_parts(head, body))).await;
            refusal::refused_as_json(refusal)
        }
        Ok(()) => {
            // Mark the connection as authenticated, unless the request is a probe or a login. Anyone may send
            // those.
            if !matches!(kind, Kind::Probes | Kind::LogsIn) {
                sender.connection.note_authenticated();
            }
            let answered =
                answer(shared, route, kind, sender, Request::from_parts(head, body), handler).await;
            let mut response = answered.unwrap_or_else(refuse);
            // Add the cluster ID header, except for probes and gRPC. Probes must reveal nothing to
            // unauthenticated clients, and etcd's messages already contain the cluster ID.
            if kind != Kind::Probes
                && !is_grpc
                && let Some(cluster_id) = shared.own_cluster.header(&*shared.api.cluster)
            {
                response.headers_mut().insert(ClusterHeader::NAME, cluster_id);
            }
            response
        }
        Err(Unadmitted::Sender(ApiError::Kv(KvError::Auth(AuthError::BadToken))))
            if kind == Kind::Watches =>
        {
            head.extensions.insert(EndedLogin);
            handler(Request::from_parts(head, body)).await
        }
        Err(Unadmitted::Sender(ApiError::Kv(error)))
            if is_of_etcd && !is_grpc && error != AuthError::NotAdmitted.into() =>
        {
            refusal::refused_as_json(error.into())
        }
        Err(Unadmitted::Sender(refused)) => refuse(refused),
    };
    if sender.way == Way::Patroni {
        shared.turn_patroni_away(&mut response);
    }
    let status = refusal::counted_status(&response).as_u16();
    let elapsed = sender.trace.began.elapsed();
    pending.note_response(status, elapsed, &mut response);
    if let (Some(route), Channel::Tunnel { .. }) = (route, &sender.connection.channel) {
        shared.tunnel_metrics.count(route, status);
    }
    note(shared, route, sent_id, status, elapsed, &mut response);
    (response, elapsed)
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
    kind: Kind,
    sender: &Credentials,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Result<Response, ApiError> {
    let is_open = kind == Kind::Probes;
    if sender.connection.is_for_probe && !is_open {
        admit_beyond_limit(shared, route, sender).boxed().await?;
    }
    if !is_open && let Err(refused) = shared.own_cluster.check(&*shared.api.cluster, request.headers()) {
        body::drain_refused(request).await;
        return Err(refused);
    }
    // The timeout also covers the arrival of the body.
    let bound = shared.bounds.request_timeout;
    let is_report = request.method() == Method::GET && !is_open;
    let run = pin!(AssertUnwindSafe(handler(request)).catch_unwind());
    let ended = if kind == Kind::Waits {
        tokio::select! {
            ended = run => Some(ended),
            () = shared.revocation(sender) => return Err(AuthError::NotAdmitted.into()),
        }
    } else {
        sender.deadline().limit(bound, run).await
    };
    match ended {
        Some(Ok(response)) if is_report => output::charge_report(shared, sender, response),
        Some(Ok(response)) => Ok(response),
        Some(Err(panic)) => Err(panicked(&*panic)),
        None => Err(ApiError::Timeout { waited_ms: u64::try_from(bound.as_millis()).unwrap_or(u64::MAX) }),
    }
}

/// Decides whether a request is served on a connection that exceeds the connection limit. Those of monitoring
/// and operators are, and so are all requests if the node requires a token, because `admit` has then verified
/// the sender.
async fn admit_beyond_limit(
    shared: &Shared,
    route: Option<&str>,
    sender: &Credentials,
) -> Result<(), ApiError> {
    let Some(path) = route.filter(|route| !MONITORING_PATHS.contains(route)) else { return Ok(()) };
    if take_operator_slot(shared, route, sender).await || shared.api.access.needs_token() {
        return Ok(());
    }
    match sender.connection.channel {
        // A client closes its idle connection between two renewals of a long lease.
        _ if path == "/leases/{id}/renew" => Ok(()),
        // The watches of the program that embeds the node may have taken all of its connections.
        Channel::InProcess if !may_idle(path) => Ok(()),
        Channel::InProcess => Err(ApiError::OpenFull { max_bytes: shared.api.memory.open_bytes }),
        _ => Err(ApiError::ConnectionsFull { max_count: shared.slots.max_count }),
    }
}

/// Lets an operator use a connection that exceeds the node's connection limit, by giving it a reserved slot
/// if one is free. Returns whether the connection now has such a slot.
///
/// Requests to the routes that applications use never get a slot.
async fn take_operator_slot(shared: &Shared, route: Option<&str>, sender: &Credentials) -> bool {
    if route.is_none_or(is_of_applications) || shared.caller_among(Audience::Operators, sender).await.is_err()
    {
        return false;
    }
    let slot = shared.operator_slots.clone().try_acquire_owned();
    let own = &sender.connection.operator_slot;
    own.get().is_some() || slot.is_ok_and(|slot| own.set(slot).is_ok())
}

/// Refuses a request whose sender may not access this node at all, for example because its token is missing
/// or invalid. The route's [`Policy`] later decides what an admitted sender may do.
async fn admit(
    shared: &Shared,
    route: Option<&str>,
    kind: Kind,
    head: &Parts,
    credentials: &Credentials,
) -> Result<(), ApiError> {
    if kind == Kind::Probes {
        return Ok(());
    }
    let access = &shared.api.access;
    let channel = &credentials.connection.channel;
    // If the request needs no token, refuse it if it comes from another site's web page. Otherwise any page
    // could get access just because the browser runs on this machine, has a client certificate, or uses a
    // tunnel.
    let needs_token = access.needs_token() && matches!(channel, Channel::Plain | Channel::Tls(None));
    if !needs_token {
        cross_site::refuse(head, channel, &shared.api.host_names)?;
    }
    if kind == Kind::LogsIn {
        return Ok(());
    }
    let mut caller = shared.caller(credentials)?;
    if matches!(caller.who, Who::Nobody(_)) {
        caller = Box::pin(shared.confirm_rejection(caller)).await?;
        // A watch that waits until the node has caught up identifies its sender again afterwards.
        let will_wait = kind == Kind::Watches
            && matches!(caller.who, Who::Nobody(AuthError::NoUser))
            && credentials.verdict(shared.api.standing(), Need::Watch) == Verdict::Wait;
        // Other routes ask the leader only if their policy refuses the sender, because those that show the
        // node's status must answer without a leader.
        if route.is_some_and(is_of_applications) && !will_wait {
            caller = Box::pin(shared.confirm_unknown_user(caller)).await?;
        }
    }
    caller.who.note_in(&credentials.trace);
    match (&caller.who, credentials.token()) {
        (Who::Nobody(_), None) if needs_token => {
            return Err(ApiError::Unauthorized {
                problem: "this node requires a token, but the request has none",
            });
        }
        // This node has no cluster, for example because its data was wiped. It cannot know whether the
        // client's token is valid, so it reports that it is not initialized.
        (Who::Nobody(_), Some(token))
            if looks_like_client_token(token)
                && shared.api.cluster.status().state == NodeState::WaitingForInit =>
        {
            return Err(KvError::NotInitialized.into());
        }
        // Clients of etcd log in again when they get this error.
        (Who::Nobody(AuthError::BadToken), _) if needs_token && route.is_some_and(is_etcd_route) => {
            return Err(AuthError::BadToken.into());
        }
        (Who::Nobody(_), Some(token)) if needs_token && !looks_like_client_token(token) => {
            return Err(ApiError::Unauthorized {
                problem: "the token in the request is not valid for this node",
            });
        }
        _ => {}
    }
    Ok(shared.ensure_admitted(&caller)?)
}

/// Whether applications use this route: `FAST_PATHS`, `/watch`, and etcd's methods except the JSON login.
fn is_of_applications(route: &str) -> bool {
    (is_etcd_route(route) && route != "/v3/auth/authenticate")
        || FAST_PATHS.contains(&route)
        || route == "/watch"
}

fn is_etcd_route(route: &str) -> bool {
    ETCD_PATHS.iter().any(|prefix| route.starts_with(prefix))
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

/// Marks a watch stream that was not admitted, because its login has ended. Its handler must only cancel its
/// watches.
#[derive(Clone, Copy)]
pub(crate) struct EndedLogin;

/// Classifies an API method by whether it has a timeout and whether it needs credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The method has the usual request timeout.
    Usual,
    /// Like `Usual`, for etcd's watch streams, whose handler also answers a request with an [`EndedLogin`].
    Watches,
    /// The method has no timeout, because it waits for a lock, an election or a defragmentation.
    Waits,
    /// The method logs a user in, and returns the token that other methods require. So it needs no
    /// credentials itself.
    LogsIn,
    /// Anyone may call the method, without credentials. It is either a health check, which reveals only
    /// whether the node is ready, or one of `OPEN_PATHS`.
    Probes,
}
