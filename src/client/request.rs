//! A request, and one attempt to send it to one member. [`rounds`] chooses the members.
//!
//! # Invariants
//! An attempt ends at its timeout, or at the deadline of its call. One reply has at most `REPLY_MAX_BYTES`.

mod bearer;
mod connections;
mod rounds;

use std::borrow::Cow;
use std::time::Duration;

use aspen_model::{ClusterId, limits};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::client::legacy::connect::capture_connection;
use tokio::time::Instant;

use self::connections::{Connections, Pool};
use super::address::Targets;
use super::{Address, AnyConnector, Effect};
use crate::cluster_header::ClusterHeader;
use crate::cluster_pin::HeldCluster;
use crate::error::Stray;
use crate::gateway::Subject;
use crate::login::Login;
use crate::retry::Attempt;
use crate::tls::{CONNECT_TIMEOUT_MS, Connector, refuses_certificate};
use crate::token::HttpToken;

/// Time after which a program's call fails while no address accepts connections. A node restarts faster.
pub(super) const ABSENT_TIMEOUT_MS: u64 = 5_000;

/// Time after which a call fails while no address accepts connections, where a person waits. A node starts faster.
const ABSENT_SHORT_TIMEOUT_MS: u64 = 750;

/// Time after which a call fails while the nodes report that there is no quorum, where a person waits. A node
/// looks for a quorum for longer than this, so one answer of each node is enough.
const QUORUM_SHORT_TIMEOUT_MS: u64 = 4_000;

/// Attempts of a read that may wait at a client's only address. More would multiply the load of a node that is merely slow.
const READ_ATTEMPTS_COUNT: usize = 2;

/// Largest reply. A full page in base64 is under 6 MiB, and its records take as much again.
const REPLY_MAX_BYTES: usize = 64 * 1024 * 1024;

const _: () = assert!(CONNECT_TIMEOUT_MS * 2 < ABSENT_TIMEOUT_MS);
const _: () = assert!(ABSENT_TIMEOUT_MS < crate::TIMEOUT_MS);
const _: () = assert!(ABSENT_SHORT_TIMEOUT_MS < 1_000);
const _: () = assert!(QUORUM_SHORT_TIMEOUT_MS < limits::REQUEST_TIMEOUT_MS);
const _: () = assert!(limits::RANGE_MAX_BYTES * 4 < REPLY_MAX_BYTES);

/// Whether a request that may have taken effect can be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// It is a read or a renewal, so it may even go to a second member while the first one has not answered.
    Concurrently,
    /// It has the same effect each time, if any.
    Freely,
    /// The cluster knows it again and applies it once.
    WithSession,
    /// It cannot.
    Never,
}

/// The path of a request, with its query.
pub(super) type Path = Cow<'static, str>;

/// One request.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: Path,
    pub(super) body: Bytes,
    pub(super) repeat: Repeat,
    /// While a [`Repeat::Concurrently`] request has no answer, its addresses are asked again until it has had so many attempts.
    pub(super) attempts_count: usize,
    /// The effect that it has, if any.
    pub(super) effect: Effect,
    /// Whether it is meant for a node whichever cluster that belongs to.
    pub(super) of_any_cluster: bool,
    /// Whether the client first looks for a member that is ready, because a bad member would cost this request too much.
    pub(super) probes_first: bool,
    /// Whether a member without a leader must refuse it.
    pub(super) needs_leader: bool,
    /// Whether the caller reads the body of a successful answer itself.
    pub(super) is_stream: bool,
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
        path: impl Into<Path>,
        body: Bytes,
        repeat: Repeat,
        deadline: Deadline,
    ) -> Self {
        let attempt_timeout = Duration::from_millis(limits::CLIENT_ATTEMPT_TIMEOUT_MS);
        let (path, effect) = (path.into(), Effect::Write);
        Self {
            method,
            path,
            body,
            repeat,
            effect,
            attempts_count: READ_ATTEMPTS_COUNT,
            of_any_cluster: false,
            probes_first: repeat == Repeat::Never,
            needs_leader: false,
            is_stream: false,
            error_trailer: None,
            also_answer: None,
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

/// Sends requests to the members.
#[derive(Debug)]
pub(super) struct Http {
    connections: Connections,
    token: Option<HttpToken>,
    login: Option<Login>,
    targets: Targets,
    cluster: HeldCluster,
    patience: Patience,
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
        Self {
            connections: Connections::new(AnyConnector(connector)),
            token,
            login,
            targets,
            cluster,
            patience,
        }
    }

    /// Where members may be asked.
    pub(super) fn addresses(&self) -> Vec<Address> {
        self.targets.in_order()
    }

    /// The cluster that all requests are meant for, once it is known.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.id()
    }

    /// Sends the request once, and calls `on_data` for each piece of the answer.
    async fn attempt(&self, pool: &Pool, call: &Call, address: &Address, on_data: impl Fn()) -> Attempt {
        let mut request = self.request(call, address);
        let connection = capture_connection(&mut request);
        let exchange = async {
            let response = pool.request(request).await.map_err(|error| failure(&error))?;
            let stray = self.cluster.look_at(response.headers()).filter(|_| !call.of_any_cluster);
            if call.is_stream && stray.is_none() && response.status().is_success() {
                return Ok(Attempt::Opened(response.into_body()));
            }
            take(response, stray, on_data).await
        };
        let until = call.deadline.at.min(Instant::now() + call.attempt_timeout);
        match tokio::time::timeout_at(until, exchange).await {
            Ok(Ok(attempt) | Err(attempt)) => attempt,
            Err(_) if connection.connection_metadata().is_none() => {
                Attempt::NotSent { reason: "the connection attempt timed out".to_owned() }
            }
            Err(_) => Attempt::NoAnswer { reason: "the request timed out".to_owned() },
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
        if call.needs_leader {
            request = request.header("hasleader", "true");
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

/// The outcome of an attempt that has failed before the head of an answer.
fn failure(error: &hyper_util::client::legacy::Error) -> Attempt {
    let reason = with_causes(error);
    if refuses_certificate(error) {
        let reason = format!("{reason}; the node's log says what is wrong with this client's certificate");
        Attempt::NotSent { reason }
    } else if error.is_connect() {
        Attempt::NotSent { reason }
    } else {
        Attempt::NoAnswer { reason }
    }
}

/// Takes the rest of an answer, which has a bound. It calls `on_data` for each piece.
async fn take(
    response: Response<Incoming>,
    stray: Option<Stray>,
    on_data: impl Fn(),
) -> Result<Attempt, Attempt> {
    let status = response.status();
    if let Some(stray) = stray.filter(|_| status.is_success()) {
        // The body is of no use, but the status says that the request was carried out there.
        return Ok(Attempt::Astray { stray, status, body: Bytes::new() });
    }
    let body = Limited::new(
        response.into_body().map_frame(move |frame| {
            on_data();
            frame
        }),
        REPLY_MAX_BYTES,
    );
    let body = body.collect().await.map_err(|error| Attempt::NoAnswer { reason: error.to_string() })?;
    let body = body.to_bytes();
    Ok(match stray {
        Some(stray) => Attempt::Astray { stray, status, body },
        None => Attempt::Answered { status, body },
    })
}

/// An error with what caused it, in one line.
pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
