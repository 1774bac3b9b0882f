//! Passes a request of the web console on to the cluster, with this client's CA, login and failover.
//!
//! # Invariants
//!
//! Only a request that is known to change nothing is sent again after an attempt that may have taken effect.
//! The console itself repeats those of its writes that have a session, and says so meanwhile.

use std::time::Duration;

use aspen_model::json::ErrorForm;
use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Method, Response, StatusCode};
use serde::de::IgnoredAny;

use super::{Call, Deadline, Repeat};
use crate::login::may_have_expired;
use crate::retry::{Attempt, RetryDecision, downcast, judge};
use crate::token::HttpToken;
use crate::{Address, ClientError, Effect, KvClient, SLOW_ATTEMPT_TIMEOUT_MS};

/// Timeout of a relayed request. The console gives up after 40 s, and must learn before then that the outcome
/// of a write is unknown.
const RELAY_TIMEOUT_MS: u64 = 38_000;

const _: () = assert!(SLOW_ATTEMPT_TIMEOUT_MS < RELAY_TIMEOUT_MS);

type Relayed = Response<Either<Incoming, Full<Bytes>>>;

impl KvClient {
    /// Sends a request to a member, and returns its response. The body of a success is streamed. If `token`
    /// is given, it is sent instead of this client's credentials.
    ///
    /// # Errors
    ///
    /// If no member has served the request, or the credentials were refused. Other refusals are responses.
    #[doc(hidden)]
    pub async fn relay(
        &self,
        method: Method,
        target: &PathAndQuery,
        token: Option<HttpToken>,
        body: Bytes,
    ) -> Result<Response<Either<Incoming, Full<Bytes>>>, ClientError> {
        let http = &self.inner.http;
        let repeat = repeat_of(&method, target.path());
        let deadline = Deadline::after(self.inner.slow_timeout.min(Duration::from_millis(RELAY_TIMEOUT_MS)));
        let mut call = Call::new(method, target.to_string(), body, repeat, deadline);
        call.is_stream = true;
        call.effect = if target.path() == "/write" { Effect::Write } else { Effect::Change };
        // A member that is cut off would keep a watch open without changes, while the others serve.
        call.needs_leader = target.path() == "/watch" && http.has_several_addresses();
        if repeat != Repeat::Concurrently {
            call.probes_first = true;
            call.attempt_timeout = Duration::from_millis(SLOW_ATTEMPT_TIMEOUT_MS);
        }
        match token {
            None => http.send_logged_in(&call, judge_relayed).await.map(downcast),
            user_token => http.send(&Call { user_token, ..call }, judge_relayed).await.map(downcast),
        }
    }
}

/// Decides whether a request may be sent again. A request that is not listed counts as a write.
fn repeat_of(method: &Method, path: &str) -> Repeat {
    match (method.as_str(), path) {
        // A member that is cut off answers these too, so a ready one must be found first.
        ("GET", "/cluster" | "/doctor") => Repeat::Freely,
        // These take long on a healthy member, so asking a second one would only double the load.
        ("GET", "/backup") | ("POST", "/du" | "/top" | "/v3/auth/authenticate") => Repeat::Freely,
        ("GET" | "HEAD", _)
        | ("POST", "/read" | "/history" | "/v3/lease/timetolive" | "/v3/auth/status")
        | ("POST", "/v3/auth/user/list" | "/v3/auth/user/get" | "/v3/auth/role/list" | "/v3/auth/role/get") => {
            Repeat::Concurrently
        }
        _ => Repeat::Never,
    }
}

/// Decides like [`judge`], but returns a final refusal unchanged, because the console reads its status. An
/// expired login stays an error, so that the client logs in again.
fn judge_relayed(_: Option<StatusCode>, address: &Address, attempt: Attempt) -> RetryDecision {
    let done = |response: Relayed| RetryDecision::Done(Box::new(response));
    let answer = match attempt {
        Attempt::Opened(response) => return done((*response).map(Either::Left)),
        Attempt::Answered { status, ref body } => Some((status, body.clone())),
        _ => None,
    };
    match (judge::<IgnoredAny>(None, address, attempt), answer) {
        (RetryDecision::Done(_), _) => unreachable!("a success opens the stream"),
        (RetryDecision::Fail { error, .. }, Some((status, body)))
            if status != StatusCode::UNAUTHORIZED && !may_have_expired(&error) =>
        {
            done(refusal(status, body))
        }
        (RetryDecision::Again(_), Some((status, body))) if is_of_gateway(&body) => {
            done(refusal(status, body))
        }
        (decision, _) => decision,
    }
}

/// Whether `body` is an error of etcd's JSON gateway, which the console understands better than [`judge`].
fn is_of_gateway(body: &[u8]) -> bool {
    serde_json::from_slice::<ErrorForm>(body).is_err()
        && serde_json::from_slice::<serde_json::Value>(body).is_ok_and(|json| json["code"].is_number())
}

fn refusal(status: StatusCode, body: Bytes) -> Relayed {
    let mut response = Response::new(Either::Right(Full::new(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
