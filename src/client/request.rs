//! One request, sent until it is answered: failover, the leader's hint, pauses, and the deadline.
//!
//! A request that may have reached a node is sent again only if it says that this is safe, and from
//! then on a failure is reported as an unknown outcome rather than as nothing done.
//!
//! # Invariants
//! Ends at its deadline, or earlier where another attempt is unlikely to help ([`Patience`]). Each round asks
//! each address once, and each leader that was named in it; between rounds it pauses, longer each time. One reply
//! has at most `REPLY_MAX_BYTES`.

mod bearer;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use aspen_model::json::ErrorBody;
use aspen_model::{ClusterId, KvError, limits};
use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::Instant;

use super::address::Targets;
use super::{Address, AnyConnector, ClientError, Effect};
use crate::cluster_header::ClusterHeader;
use crate::cluster_pin::HeldCluster;
use crate::codes::REMOVED;
use crate::error::Stray;
use crate::gateway::Subject;
use crate::login::Login;
use crate::retry::{Again, Attempt, Hope, Verdict, judge};
use crate::session_pool::LANES_MAX_COUNT;
use crate::tls::{CONNECT_TIMEOUT_MS, Connector, refuses_certificate};
use crate::token::HttpToken;

/// Time after which a program's call fails while no address accepts connections. A node restarts faster.
pub(super) const ABSENT_TIMEOUT_MS: u64 = 5_000;

/// Time after which a call fails while no address accepts connections, where a person waits. A node starts faster.
const ABSENT_SHORT_TIMEOUT_MS: u64 = 750;

/// Time after which a call fails while the nodes report that there is no quorum, where a person waits. A node
/// looks for a quorum for longer than this, so one answer of each node is enough.
const QUORUM_SHORT_TIMEOUT_MS: u64 = 4_000;

/// Pause after the first round over all addresses. It doubles with each round, up to the longest.
const BACKOFF_MIN_MS: u64 = 20;

/// Longest pause between two rounds.
const BACKOFF_MAX_MS: u64 = 1_000;

/// Time after which an idle connection is closed. The node closes it later; if it were first, it could do so
/// while a request is on its way.
const IDLE_TIMEOUT_MS: u64 = 5_000;

/// Largest reply. A full page in base64 is under 6 MiB, and its records take as much again.
const REPLY_MAX_BYTES: usize = 64 * 1024 * 1024;

const _: () = assert!(CONNECT_TIMEOUT_MS * 2 < ABSENT_TIMEOUT_MS);
const _: () = assert!(ABSENT_TIMEOUT_MS < crate::TIMEOUT_MS);
const _: () = assert!(ABSENT_SHORT_TIMEOUT_MS < 1_000);
const _: () = assert!(QUORUM_SHORT_TIMEOUT_MS < limits::REQUEST_TIMEOUT_MS);
const _: () = assert!(IDLE_TIMEOUT_MS < limits::HTTP_HEADER_TIMEOUT_MS);
const _: () = assert!(limits::RANGE_MAX_BYTES * 4 < REPLY_MAX_BYTES);

/// Whether a request that may have taken effect can be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// It has the same effect each time, if any.
    Freely,
    /// The cluster knows it again and applies it once.
    WithSession,
    /// It cannot.
    Never,
}

/// One request.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: Cow<'static, str>,
    pub(super) body: Bytes,
    pub(super) repeat: Repeat,
    /// The effect that it has, if any.
    pub(super) effect: Effect,
    /// Whether it is meant for a node whichever cluster that belongs to.
    pub(super) of_any_cluster: bool,
    /// The HTTP trailer in which a streamed reply may end with its error.
    pub(super) error_trailer: Option<&'static str>,
    /// A status besides success whose body is the answer.
    pub(super) also_answer: Option<StatusCode>,
    /// Set for a route of etcd's gateway, whose errors are then translated.
    pub(super) gateway: Option<Subject>,
    /// The token of a login, which replaces the client's own.
    pub(super) user_token: Option<HttpToken>,
    pub(super) attempt_timeout: Duration,
    pub(super) deadline: Deadline,
}

impl Call {
    /// A read or a write, with the time for one attempt that fits it.
    pub(super) fn new(
        method: Method,
        path: impl Into<Cow<'static, str>>,
        body: Bytes,
        repeat: Repeat,
        deadline: Deadline,
    ) -> Self {
        let attempt_timeout = Duration::from_millis(limits::CLIENT_ATTEMPT_TIMEOUT_MS);
        let (path, effect) = (path.into(), Effect::Write);
        let (of_any_cluster, also_answer) = (false, None);
        Self {
            method,
            path,
            body,
            repeat,
            effect,
            of_any_cluster,
            error_trailer: None,
            also_answer,
            gateway: None,
            user_token: None,
            attempt_timeout,
            deadline,
        }
    }
}

/// How long a call goes on where another attempt is unlikely to help.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    /// While nobody listens at any address.
    pub(super) absent: Duration,
    /// While no node that answers finds a quorum. A node looks for one for
    /// [`limits::REQUEST_TIMEOUT_MS`] before it says so.
    pub(super) without_quorum: Duration,
}

impl Patience {
    /// For programs: a node may be restarted, and a cluster between sites may elect a leader.
    pub(super) const OF_PROGRAMS: Self =
        Self { absent: Duration::from_millis(ABSENT_TIMEOUT_MS), without_quorum: Duration::MAX };

    /// For people, who rather learn what is wrong.
    pub(super) const OF_PEOPLE: Self = Self {
        absent: Duration::from_millis(ABSENT_SHORT_TIMEOUT_MS),
        without_quorum: Duration::from_millis(QUORUM_SHORT_TIMEOUT_MS),
    };

    /// For scripts, which may have started the node a moment ago.
    pub(super) const OF_SCRIPTS: Self = Self { absent: Self::OF_PROGRAMS.absent, ..Self::OF_PEOPLE };
}

/// When a call began, and when it ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    began: Instant,
    pub(super) at: Instant,
}

impl Deadline {
    pub(super) fn after(timeout: Duration) -> Self {
        let began = Instant::now();
        Self { began, at: began + timeout }
    }

    fn waited(self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn waited_ms(self) -> u64 {
        u64::try_from(self.waited().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn has_passed(self) -> bool {
        Instant::now() >= self.at
    }
}

/// The progress of a call: the addresses it tried, and their last errors.
#[derive(Default)]
struct Progress {
    tried: Vec<Address>,
    /// Whether an attempt got as far as a node, or what stands in its place.
    was_heard: bool,
    /// The hope that the latest round leaves for the next one.
    hope: Hope,
    unsure: bool,
    last_refusal: Option<ClientError>,
    /// The last refusal by another cluster's node, which says nothing of the own cluster.
    last_stray: Option<ClientError>,
    last_reason: String,
    /// The failure at the last address where nothing answered.
    last_silence: Option<String>,
}

impl Progress {
    fn saw(&mut self, address: &Address) {
        if !self.tried.contains(address) {
            self.tried.push(address.clone());
        }
    }

    /// Keeps what an attempt taught, and gives the leader that it named.
    fn note(&mut self, address: &Address, again: Again) -> Option<Address> {
        self.hope = self.hope.max(again.hope());
        self.unsure |= again.unsure;
        self.last_reason = again.reason;
        // A node's own words say more than a later silence.
        match again.error {
            Some(error @ ClientError::OtherCluster { .. }) => self.last_stray = Some(error),
            // A removed member knows nothing of the cluster any more.
            Some(error) if error.code() == REMOVED && self.last_refusal.is_some() => {}
            Some(error) => self.last_refusal = Some(error),
            None => self.last_silence = Some(format!("{address}: {}", self.last_reason)),
        }
        again.leader
    }

    /// The pause before the next round, at most as long as `pause`. None if there is to be no further round.
    fn pause(&self, call: &Call, patience: &Patience, pause: Duration) -> Option<Duration> {
        let patience = match self.hope {
            Hope::None => Duration::ZERO,
            Hope::Little if self.was_heard => patience.without_quorum,
            Hope::Little => patience.absent,
            Hope::Fair => Duration::MAX,
        };
        let left = patience.checked_sub(call.deadline.waited()).filter(|left| !left.is_zero())?;
        // The last round is made when the patience ends.
        let pause = pause.min(left);
        (Instant::now() + pause < call.deadline.at).then_some(pause)
    }

    fn outcome_unknown(&self, call: &Call) -> Option<Effect> {
        (self.unsure && call.repeat != Repeat::Freely).then_some(call.effect)
    }

    fn error(&mut self, call: &Call) -> ClientError {
        let told =
            self.last_refusal.take().or_else(|| Some(self.last_stray.take()?.beside(&self.last_silence)));
        let waited_ms = call.deadline.waited_ms();
        let mut error = told.unwrap_or_else(|| ClientError::Unreachable {
            tried: self.tried.clone(),
            waited_ms,
            reason: self.last_reason.clone(),
            outcome_unknown: None,
        });
        let in_all = KvError::OutcomeUnknown { waited_ms };
        if let ClientError::Refused { error, .. } = &mut error
            && error.code == in_all.code()
        {
            // The node knows only how long it took over the last attempt.
            **error = ErrorBody::from(&in_all);
        }
        error.with_outcome(self.outcome_unknown(call))
    }
}

/// Sends requests to the members.
#[derive(Debug)]
pub(super) struct Http {
    client: legacy::Client<AnyConnector, Full<Bytes>>,
    token: Option<HttpToken>,
    login: Option<Login>,
    targets: Targets,
    cluster: HeldCluster,
    patience: Patience,
}

/// The head of an answer.
struct Begun {
    response: Response<Incoming>,
    /// Set where it is another cluster's.
    stray: Option<Stray>,
}

impl Http {
    pub(super) fn new(
        targets: Targets,
        token: Option<HttpToken>,
        login: Option<Login>,
        cluster: HeldCluster,
        patience: Patience,
        connector: Connector,
    ) -> Self {
        let client = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_millis(IDLE_TIMEOUT_MS))
            .pool_max_idle_per_host(LANES_MAX_COUNT)
            .build(AnyConnector(connector));
        Self { client, token, login, targets, cluster, patience }
    }

    /// Where members may be asked.
    pub(super) fn addresses(&self) -> Vec<Address> {
        self.targets.in_order()
    }

    /// The cluster that all requests are meant for, once it is known.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.id()
    }

    async fn send<R: DeserializeOwned>(&self, call: &Call) -> Result<R, ClientError> {
        let mut progress = Progress::default();
        let mut pauses = pauses();
        loop {
            if let Some(outcome) = self.round(call, &mut progress).await {
                return outcome.map_err(|error| error.with_outcome(progress.outcome_unknown(call)));
            }
            let pause = pauses.next().expect("the pauses have no end");
            let Some(pause) = progress.pause(call, &self.patience, pause) else {
                return Err(progress.error(call));
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn send_for_stream(&self, call: &Call) -> Result<(Address, Incoming), ClientError> {
        let mut progress = Progress::default();
        let mut pauses = pauses();
        loop {
            progress.hope = Hope::None;
            for address in self.targets.in_order() {
                // An attempt without time would replace the true cause in the error.
                if call.deadline.has_passed() {
                    break;
                }
                progress.saw(&address);
                let attempt = match self.begin(call, &address).await {
                    Ok(Begun { response, stray: None }) if response.status().is_success() => {
                        self.targets.prefer(&address);
                        self.cluster.remember().await;
                        return Ok((address, response.into_body()));
                    }
                    Ok(begun) => take(begun).await.unwrap_or_else(|attempt| attempt),
                    Err(attempt) => attempt,
                };
                progress.was_heard |= attempt.was_heard();
                match judge::<IgnoredAny>(call.also_answer, &address, attempt) {
                    Verdict::Done(_) => unreachable!("what is no success is no answer"),
                    Verdict::Fail { error, .. } => return Err(error),
                    Verdict::Again(again) => {
                        self.targets.avoid(&address);
                        progress.note(&address, again);
                    }
                }
            }
            let pause = pauses.next().expect("the pauses have no end");
            let Some(pause) = progress.pause(call, &self.patience, pause) else {
                return Err(progress.error(call));
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Asks each address once. None: it is worth another round.
    async fn round<R: DeserializeOwned>(
        &self,
        call: &Call,
        progress: &mut Progress,
    ) -> Option<Result<R, ClientError>> {
        let mut queue = VecDeque::from(self.targets.in_order());
        let mut asked = Vec::new();
        progress.hope = Hope::None;
        while let Some(address) = queue.pop_front() {
            if asked.contains(&address) {
                continue;
            }
            if call.deadline.has_passed() {
                return None;
            }
            asked.push(address.clone());
            progress.saw(&address);
            let mut attempt = self.attempt(call, &address).await;
            if let Some(subject) = &call.gateway {
                subject.translate(&mut attempt);
            }
            progress.was_heard |= attempt.was_heard();
            let again = match judge(call.also_answer, &address, attempt) {
                Verdict::Done(reply) => {
                    self.targets.prefer(&address);
                    self.cluster.remember().await;
                    return Some(Ok(reply));
                }
                Verdict::Fail { error, unsure } => {
                    progress.unsure |= unsure;
                    return Some(Err(error));
                }
                Verdict::Again(again) => again,
            };
            tracing::debug!(%address, path = %call.path, reason = again.reason, "the request was not served");
            self.targets.avoid(&address);
            if again.is_stray() && again.unsure && call.repeat != Repeat::Freely {
                tracing::warn!(%address, path = %call.path, "the request may have taken effect: {}", again.reason);
            }
            let give_up = again.unsure && call.repeat == Repeat::Never;
            if let Some(leader) = progress.note(&address, again) {
                queue.push_front(leader);
            }
            if give_up {
                return Some(Err(progress.error(call)));
            }
        }
        None
    }

    async fn attempt(&self, call: &Call, address: &Address) -> Attempt {
        let exchange = async {
            let begun = self.begin(call, address).await?;
            take(begun).await
        };
        let until = call.deadline.at.min(Instant::now() + call.attempt_timeout);
        match tokio::time::timeout_at(until, exchange).await {
            Ok(Ok(attempt) | Err(attempt)) => attempt,
            Err(_) => Attempt::NoAnswer { reason: "the request timed out".to_owned() },
        }
    }

    /// Sends the request once, and takes the head of the answer.
    async fn begin(&self, call: &Call, address: &Address) -> Result<Begun, Attempt> {
        let mut request = self.request(call, address);
        let connection = capture_connection(&mut request);
        let until = call.deadline.at.min(Instant::now() + call.attempt_timeout);
        match tokio::time::timeout_at(until, self.client.request(request)).await {
            Ok(Ok(response)) => {
                let stray = self.cluster.look_at(response.headers()).filter(|_| !call.of_any_cluster);
                Ok(Begun { response, stray })
            }
            Ok(Err(error)) => {
                let reason = with_causes(&error);
                Err(if refuses_certificate(&error) {
                    Attempt::NotSent {
                        reason: format!(
                            "{reason}; the node's log says what is wrong with this client's certificate"
                        ),
                    }
                } else if error.is_connect() {
                    Attempt::NotSent { reason }
                } else {
                    Attempt::NoAnswer { reason }
                })
            }
            Err(_) if connection.connection_metadata().is_none() => {
                Err(Attempt::NotSent { reason: "the connection attempt timed out".to_owned() })
            }
            Err(_) => Err(Attempt::NoAnswer { reason: "the request timed out".to_owned() }),
        }
    }

    fn request(&self, call: &Call, address: &Address) -> Request<Full<Bytes>> {
        let mut request = Request::builder().method(call.method.clone()).uri(address.uri(&call.path));
        if address.is_unix {
            request = request.header(header::HOST, address.host_header());
        }
        if call.method == Method::POST {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(name) = call.error_trailer {
            request = request.header(header::TE, "trailers").header(name, "trailer");
        }
        if let Some(token) = call.user_token.as_ref().or(self.token.as_ref()) {
            request = request.header(header::AUTHORIZATION, token.header());
        }
        if let Some(cluster_id) = self.cluster.header().filter(|_| !call.of_any_cluster) {
            request = request.header(ClusterHeader::NAME, cluster_id);
        }
        request.body(Full::new(call.body.clone())).expect("checked parts make a request")
    }
}

/// Takes the rest of an answer, which has a bound.
async fn take(Begun { response, stray }: Begun) -> Result<Attempt, Attempt> {
    let status = response.status();
    if let Some(stray) = stray.filter(|_| status.is_success()) {
        // The body is of no use, but the status says that the request was carried out there.
        return Ok(Attempt::Astray { stray, status, body: Bytes::new() });
    }
    let body = Limited::new(response.into_body(), REPLY_MAX_BYTES);
    let body = body.collect().await.map_err(|error| Attempt::NoAnswer { reason: error.to_string() })?;
    let body = body.to_bytes();
    Ok(match stray {
        Some(stray) => Attempt::Astray { stray, status, body },
        None => Attempt::Answered { status, body },
    })
}

/// The pauses between rounds.
fn pauses() -> impl Iterator<Item = Duration> {
    ExponentialBuilder::new()
        .with_min_delay(Duration::from_millis(BACKOFF_MIN_MS))
        .with_max_delay(Duration::from_millis(BACKOFF_MAX_MS))
        .with_jitter()
        .without_max_times()
        .build()
}

/// An error with what caused it, in one line.
pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
