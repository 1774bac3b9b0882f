//! Collects facts about one request, from its arrival to the end of its response, for load measurements and
//! for the logs of slow and denied requests.
//!
//! The functions that every request calls are not inlined, so that a profile shows what they cost.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aspen_model::json::{KeyName, LoadForm};
use aspen_model::request::Op;
use aspen_model::request_op::Request as OneOf;
use aspen_model::{AuthError, KvError, Request, TxnRequest};
use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use tokio::time::Instant;

use super::log::Line;
use super::origin::Origin;
use super::{OpenWatch, Traffic, lock_anyway};
use crate::deadline::Deadline;
use crate::error::ApiError;

/// A request that takes at least this long is logged as slow. Even a write between continents takes less.
const SLOW_MS: u64 = 500;

#[derive(Debug)]
pub(crate) struct Trace {
    traffic: Arc<Traffic>,
    facts: Mutex<Facts>,
    /// When the request arrived. Its deadline and its durations count from this one reading of the clock.
    pub(crate) began: Instant,
    /// The request's deadline. It is kept here so that it needs no `Arc` of its own.
    pub(crate) deadline: Deadline,
}

#[derive(Debug)]
pub(super) struct Facts {
    pub(super) origin: Origin,
    /// The request's key or, for a stream of watches, the prefix that their keys share. It is a copy, because
    /// a slice would keep the request's whole buffer in memory, including the value.
    key: Option<KeyName>,
    /// The key for which a permission check last failed.
    denied_key: Option<KeyName>,
    request_bytes: u64,
    response_bytes: Option<u64>,
    is_denied: bool,
    is_stream: bool,
}

/// A guard for a request in progress. Dropping it counts the request, and logs it if it was slow or denied.
/// So a request is counted even if its client gives up before the response.
pub(crate) struct Pending<'a> {
    trace: &'a Arc<Trace>,
    route: Option<&'a str>,
    should_be_fast: bool,
    /// The response's HTTP status, and the time that the request took. It is `None` until there is a
    /// response.
    outcome: Option<(u16, Duration)>,
}

/// A guard for one lease renewal in a keep-alive stream. Dropping it logs the renewal if that was slow or has
/// failed.
pub(crate) struct Renewal<'a> {
    trace: &'a Trace,
    lease: i64,
    began: Instant,
    /// Why the renewal has failed, or `Ok` if it has succeeded or was denied (the stream itself reports a
    /// denial). It stays `None` if the stream ends first.
    outcome: Option<Result<(), String>>,
}

impl Trace {
    /// Starts the trace of a request. If `tcp` and `uid` are both `None`, it is attributed to a tunnel of
    /// `aspen connect`.
    #[inline(never)]
    pub(crate) fn new(traffic: &Arc<Traffic>, tcp: Option<(IpAddr, u16)>, uid: Option<u32>) -> Arc<Self> {
        let facts = Facts {
            origin: Origin::new(tcp, uid),
            key: None,
            denied_key: None,
            request_bytes: 0,
            response_bytes: None,
            is_denied: false,
            is_stream: false,
        };
        let began = Instant::now();
        let deadline = Deadline::since(began);
        Arc::new(Self { traffic: traffic.clone(), facts: Mutex::new(facts), began, deadline })
    }

    pub(crate) fn begin<'a>(
        self: &'a Arc<Self>,
        route: Option<&'a str>,
        should_be_fast: bool,
    ) -> Pending<'a> {
        Pending { trace: self, route, should_be_fast, outcome: None }
    }

    #[inline(never)]
    pub(crate) fn note_user(&self, kind: &str, name: &[u8]) {
        self.facts().origin.identify(kind, name);
    }

    #[inline(never)]
    pub(crate) fn note_key(&self, key: &[u8]) {
        match &mut self.facts().key {
            Some(known) => known.widen_to(key),
            unknown => *unknown = Some(KeyName::of(key)),
        }
    }

    pub(crate) fn note_write(&self, request: &Request) {
        let key = match &request.op {
            Some(Op::Put(put)) => Some(&put.key),
            Some(Op::DeleteRange(delete)) => Some(&delete.key),
            Some(Op::Txn(txn)) => first_key(txn),
            _ => None,
        };
        if let Some(key) = key {
            self.note_key(key);
        }
    }

    #[inline(never)]
    pub(crate) fn note_request_bytes(&self, bytes: usize) {
        self.facts().request_bytes = bytes as u64;
    }

    /// Records the response's length for the load measurements and logs. This is needed if the response body
    /// cannot report its own size.
    #[inline(never)]
    pub(crate) fn note_response_bytes(&self, bytes: usize) {
        self.facts().response_bytes = Some(bytes as u64);
    }

    pub(crate) fn note_denied_key(&self, key: &[u8]) {
        self.facts().denied_key = Some(KeyName::of(key));
    }

    /// Records whether the request failed for lack of permission. The response's status does not show that,
    /// because etcd reports some denials as invalid arguments.
    pub(crate) fn note_refusal(&self, refusal: &ApiError) {
        self.facts().is_denied = is_denial(refusal);
    }

    /// Marks the request as a stream. A stream may wait for its first message, so it is never logged as slow.
    pub(crate) fn note_stream(&self) {
        self.facts().is_stream = true;
    }

    /// Counts a message that a client has sent in a stream.
    pub(crate) fn count_message(&self, bytes: usize) {
        let mut facts = self.facts();
        let mut load = LoadForm::default();
        facts.request_bytes = bytes as u64;
        (load.requests, load.received_bytes) = (1, facts.request_bytes);
        self.count(&facts, load);
    }

    /// Counts and logs a refused message in a stream, if it was refused for lack of valid credentials or
    /// permission. Ignores other refusals.
    pub(crate) fn count_denial(&self, refusal: &ApiError) {
        if is_denial(refusal) {
            let facts = self.facts();
            let mut load = LoadForm::default();
            let line = facts.line(facts.denied_key.as_ref());
            load.errors = 1;
            self.traffic.count(&facts.origin, line.key.map(|key| &key.bytes[..]), load);
            self.traffic.denied.write("denied a request in a stream", &line);
        }
    }

    pub(crate) fn begin_renewal(&self, lease: i64) -> Renewal<'_> {
        Renewal { trace: self, lease, began: Instant::now(), outcome: None }
    }

    pub(crate) fn open_watch(self: &Arc<Self>, key: &Bytes) -> OpenWatch {
        self.note_key(key);
        self.traffic.open_watch(self.clone(), key.clone())
    }

    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        lock_anyway(&self.facts)
    }

    fn count(&self, facts: &Facts, load: LoadForm) {
        self.traffic.count(&facts.origin, facts.key.as_ref().map(|key| &key.bytes[..]), load);
    }

    /// Wraps a response body, so that its bytes are added to the load measurements as they are sent.
    fn counted(self: Arc<Self>, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| {
            let mut load = LoadForm::default();
            load.sent_bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            self.count(&self.facts(), load);
            frame
        }))
    }
}

impl Facts {
    fn line<'a>(&'a self, key: Option<&'a KeyName>) -> Line<'a> {
        let Self { ref origin, request_bytes, response_bytes, .. } = *self;
        Line {
            origin,
            key,
            request_bytes,
            response_bytes,
            lease: None,
            route: None,
            status: None,
            elapsed: None,
        }
    }
}

impl Pending<'_> {
    #[inline(never)]
    pub(crate) fn note_response(&mut self, status: u16, elapsed: Duration, response: &mut Response) {
        self.outcome = Some((status, elapsed));
        let mut facts = self.trace.facts();
        let body = response.body_mut();
        facts.response_bytes = facts.response_bytes.or_else(|| body.size_hint().exact());
        if facts.response_bytes.is_none() {
            *body = self.trace.clone().counted(std::mem::take(body));
        }
    }
}

impl Drop for Pending<'_> {
    #[inline(never)]
    fn drop(&mut self) {
        let (status, elapsed) = self.outcome.unzip();
        let elapsed = elapsed.unwrap_or_else(|| self.trace.began.elapsed());
        let (facts, mut load) = (self.trace.facts(), LoadForm::default());
        load.requests = 1;
        load.errors = status.is_none_or(|status| status >= 400).into();
        load.received_bytes = if facts.is_stream { 0 } else { facts.request_bytes };
        load.sent_bytes = facts.response_bytes.unwrap_or(0);
        self.trace.count(&facts, load);

        let traffic = &self.trace.traffic;
        let key = facts.key.as_ref();
        let line = |key| Line { route: self.route, status, elapsed: Some(elapsed), ..facts.line(key) };
        if facts.is_denied || matches!(status, Some(401 | 403)) {
            traffic.denied.write("denied a request", &line(facts.denied_key.as_ref().or(key)));
        } else if elapsed >= Duration::from_millis(SLOW_MS) && !facts.is_stream && self.should_be_fast {
            let message = if status.is_some() {
                "a request was slow"
            } else {
                "a request was slow, and its client gave up"
            };
            traffic.slow.write(message, &line(key));
        }
    }
}

impl Renewal<'_> {
    /// Records the outcome of the renewal. `renewed` has the lease's new time to live, which is 0 if the
    /// lease does not exist.
    pub(crate) fn end(mut self, renewed: &Result<u64, ApiError>) {
        self.outcome = Some(match renewed {
            Ok(0) => Err("the lease does not exist".to_owned()),
            // A denial is not recorded as a failure here, because the stream itself counts and logs it.
            Err(refusal) if !is_denial(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        });
    }
}

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        let trace = self.trace;
        let elapsed = self.began.elapsed();
        if self.outcome != Some(Ok(())) {
            let mut load = LoadForm::default();
            load.errors = 1;
            trace.count(&trace.facts(), load);
        }
        let message = match &self.outcome {
            Some(Err(reason)) => &format!("a lease renewal failed: {reason}"),
            _ if elapsed < Duration::from_millis(SLOW_MS) => return,
            Some(Ok(())) => "a lease renewal was slow",
            None => "a lease renewal was slow, and its stream ended",
        };
        let facts = trace.facts();
        let line = Line { lease: Some(self.lease), elapsed: Some(elapsed), ..facts.line(None) };
        trace.traffic.slow.write(message, &line);
    }
}

fn is_denial(refusal: &ApiError) -> bool {
    use AuthError::{BadPassword, BadToken, ClientDenied, Denied, KeysClosed, NoUser, NotAdmitted};
    let ApiError::Kv(KvError::Auth(error)) = refusal else {
        return matches!(refusal, ApiError::Denied { .. });
    };
    matches!(error, NoUser | BadToken | BadPassword | NotAdmitted | KeysClosed | Denied | ClientDenied { .. })
}

/// The key of a transaction's first operation, or else of its first comparison.
fn first_key(txn: &TxnRequest) -> Option<&Bytes> {
    match txn.success.first().or(txn.failure.first()).and_then(|op| op.request.as_ref()) {
        Some(OneOf::RequestRange(range)) => Some(&range.key),
        Some(OneOf::RequestPut(put)) => Some(&put.key),
        Some(OneOf::RequestDeleteRange(delete)) => Some(&delete.key),
        Some(OneOf::RequestTxn(inner)) => first_key(inner),
        None => txn.compare.first().map(|compare| &compare.key),
    }
}
