//! The loopback port of `aspen ui --serve`. It passes the browser's requests on to the cluster, through the
//! command's client. The console's files come from a member too, so they match that member's API.
//!
//! # Invariants
//!
//! - No request reaches the cluster unless [`admission`] admits it.
//! - The command's credentials never reach the browser. Of the browser's headers, only a token reaches the
//!   cluster, with which a person has signed in as someone else.
//! - A response that a member breaks off is broken off for the browser too, so no download looks complete.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use aspen_client::token::HttpToken;
use aspen_client::{ClientError, KvClient};
use aspen_model::json::{ErrorBody, ErrorForm};
use aspen_model::{code, limits};
use bytes::Bytes;
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::admission;
use crate::commands::Reach;
use crate::failure::Failure;
use crate::words::Words;

/// Maximum number of open connections. Further ones wait. A browser opens six.
const CONNECTIONS_MAX_COUNT: usize = 128;

/// How long another user's connection may stay open to receive its refusal.
const REFUSAL_TIMEOUT_MS: u64 = 1_000;

/// Pause after a connection could not be accepted, as for lack of file descriptors.
const ACCEPT_PAUSE_MS: u64 = 100;

/// Maximum size of a request's body. It leaves space for the largest write in JSON.
const BODY_MAX_BYTES: usize = 4 * limits::REQUEST_CEILING_BYTES;

/// The headers of a member's response that the browser gets.
const PASSED_HEADERS: [&str; 9] = [
    "cache-control",
    "content-disposition",
    "content-security-policy",
    "content-type",
    "cross-origin-resource-policy",
    "etag",
    "referrer-policy",
    "x-content-type-options",
    "x-frame-options",
];

/// The response header with the beginning of the commands that the console suggests, such as `aspen --context
/// home`.
const COMMAND_HEADER: &str = "aspen-command";

/// The path at which the console gets the CA that this command trusts, to hand it out with a new token. The
/// response is empty if there is none.
const CA_PATH: &str = "/console/ca.pem";

const RESTART_ACTION: &str =
    "if you have changed your token or password, restart `aspen ui --serve`, which reads them at its start";

type Answer = Response<Either<Incoming, Full<Bytes>>>;

pub(super) struct Proxy {
    client: KvClient,
    reach: Reach,
    /// The CA's certificates in PEM format.
    ca: Bytes,
    addr: SocketAddr,
}

impl Proxy {
    /// Opens a port that the kernel chooses. With a fixed one, an old tab could reach another cluster, and
    /// another user could leave a page or a service worker at the console's origin.
    pub(super) fn open(
        client: KvClient,
        reach: Reach,
        ca: Option<String>,
    ) -> io::Result<(Self, TcpListener)> {
        let listener = aspen_access::listener::listen((Ipv4Addr::LOCALHOST, 0).into())?;
        let ca = ca.unwrap_or_default().into();
        Ok((Self { client, reach, ca, addr: listener.local_addr()? }, listener))
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/", self.addr)
    }

    /// Serves connections until the future is dropped, which closes them.
    pub(super) async fn serve(self, listener: TcpListener) {
        let proxy = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= CONNECTIONS_MAX_COUNT {
                connections.join_next().await;
            }
            let Ok((stream, _)) = listener.accept().await else {
                sleep(Duration::from_millis(ACCEPT_PAUSE_MS)).await;
                continue;
            };
            // One user is looked up at a time, which limits the load that other users can cause.
            match admission::check_user(&stream).await {
                Ok(()) => connections.spawn(proxy.clone().serve_connection(stream)),
                Err(refusal) => connections.spawn(refuse_connection(stream, refusal)),
            };
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        stream.set_nodelay(true).ok();
        let service = service_fn(move |request: Request<Incoming>| {
            let proxy = self.clone();
            Box::pin(async move { Ok::<_, Infallible>(proxy.answer(request).await) })
        });
        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
    }

    async fn answer(&self, request: Request<Incoming>) -> Answer {
        if let Err(refusal) = admission::check_page(request.headers(), self.addr) {
            return refusal_for(request.headers(), StatusCode::FORBIDDEN, *refusal);
        }
        let mut answer = match request.uri().path() {
            CA_PATH => own_answer(StatusCode::OK, "application/x-pem-file", self.ca.clone()),
            _ => self.relay(request).await,
        };
        if let Ok(command) = HeaderValue::from_bytes(self.reach.aspen(&Words::default()).as_bytes()) {
            answer.headers_mut().insert(COMMAND_HEADER, command);
        }
        answer
    }

    async fn relay(&self, request: Request<Incoming>) -> Answer {
        let (head, body) = request.into_parts();
        let bad = |message: String| {
            let error = ErrorBody::new(code::BAD_REQUEST, message, "correct the request; nothing was sent");
            error_answer(StatusCode::BAD_REQUEST, error)
        };
        let Some(target) = head.uri.path_and_query().filter(|target| target.as_str().starts_with('/')) else {
            return bad("the request has no path".to_owned());
        };
        let body = match Limited::new(body, BODY_MAX_BYTES).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => return bad(format!("cannot read the request's body: {error}")),
        };
        let token = match token_in(&head.headers) {
            Ok(token) => token,
            Err(message) => {
                let error = ErrorBody::new(code::UNAUTHORIZED, message, "sign in with a valid token");
                return error_answer(StatusCode::UNAUTHORIZED, error);
            }
        };
        let has_own_token = token.is_some();
        match Box::pin(self.client.relay(head.method.clone(), target, token, body)).await {
            Ok(mut answer) => {
                let received = std::mem::take(answer.headers_mut());
                for (name, value) in
                    received.iter().filter(|(name, _)| PASSED_HEADERS.contains(&name.as_str()))
                {
                    answer.headers_mut().append(name, value.clone());
                }
                answer
            }
            Err(error) => {
                let status = status_of(&error);
                let mut body = *Failure::from(error).body;
                body.action = self.reach.complete(&body.action);
                if status == StatusCode::UNAUTHORIZED && !has_own_token {
                    body.action = format!("{RESTART_ACTION}. Otherwise {}", body.action);
                }
                refusal_for(&head.headers, status, body)
            }
        }
    }
}

async fn refuse_connection(stream: TcpStream, refusal: ErrorBody) {
    let service = service_fn(move |_: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(error_answer(StatusCode::FORBIDDEN, refusal.clone())))
    });
    let connection = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), service);
    timeout(Duration::from_millis(REFUSAL_TIMEOUT_MS), connection).await.ok();
}

/// Returns the token with which a person has signed in. A malformed one is an error, because the request must
/// not get the command's credentials instead.
fn token_in(headers: &HeaderMap) -> Result<Option<HttpToken>, String> {
    let Some(value) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
    let value = String::from_utf8_lossy(value.as_bytes());
    let token = HttpToken::new(value.strip_prefix("Bearer ").unwrap_or(&value));
    token.map(Some).map_err(|error| error.to_string())
}

/// The console asks the person to sign in after status 401, and shows the message after any other.
fn status_of(error: &ClientError) -> StatusCode {
    match (error, error.code()) {
        _ if error.is_outcome_unknown() => StatusCode::SERVICE_UNAVAILABLE,
        (ClientError::NotUnderstood { status: 401, .. }, _)
        | (_, code::UNAUTHORIZED | code::UNAUTHENTICATED | code::NOT_ADMITTED) => StatusCode::UNAUTHORIZED,
        _ if error.is_unavailable() => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    }
}

/// Answers with JSON, unless the browser is loading a page, whose text a person reads.
fn refusal_for(request: &HeaderMap, status: StatusCode, error: ErrorBody) -> Answer {
    if !request.get(header::ACCEPT).is_some_and(|types| types.as_bytes().starts_with(b"text/html")) {
        return error_answer(status, error);
    }
    let text = format!("The console cannot be loaded: {}\n\nWhat to do: {}\n", error.message, error.action);
    own_answer(status, "text/plain; charset=utf-8", text.into())
}

fn error_answer(status: StatusCode, error: ErrorBody) -> Answer {
    let json = serde_json::to_vec(&ErrorForm { error }).expect("an error is JSON");
    own_answer(status, "application/json", json.into())
}

/// Builds a response that comes from this command, and not from a member.
fn own_answer(status: StatusCode, content_type: &'static str, body: Bytes) -> Answer {
    let mut answer = Response::new(Either::Right(Full::new(body)));
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}
