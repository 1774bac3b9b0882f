//! Describes a request, and makes a single attempt to send it to one member. [`rounds`] chooses the members
//! and retries.
//!
//! # Invariants
//!
//! An attempt ends at its own timeout or at the deadline of the whole call, whichever comes first. A reply
//! has at most `REPLY_MAX_BYTES` bytes. These limits do not apply to a body that the caller streams.

mod abandoned;
mod bearer;
mod connections;
mod relay;
mod rounds;

use std::borrow::Cow;
use std::pin::Pin;
use std::time::Duration;

use aspen_model::{ClusterId, limits};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Method, Request, Response, StatusCode, header};
use hyper_util::client::legacy::connect::capture_connection;
use tokio::sync::watch;
use tokio::time::Instant;

use self::abandoned::{AbandonedWaits, Needs};
use self::connections::{Connections, Pool};
use super::address::Targets;
use super::in_process::MemberConnector;
use super::{Address, ClientError, Effect};
use crate::cluster_header::ClusterHeader;
use crate::cluster_pin::PinnedCluster;
use crate::error::ClusterMismatch;
use crate::gateway::Subject;
use crate::login::Login;
use crate::retry::Attempt;
use crate::tls::{CONNECT_TIMEOUT_MS, refuses_certificate};
use crate::token::HttpToken;
use crate::unreached::{Denial, Unreached, causes, with_dates};

/// Default time after which a call fails if no address accepts connections. It is longer than a node's
/// restart, so that programs which use this library survive one.
pub(super) const ABSENT_TIMEOUT_MS: u64 = 5_000;

/// For interactive use: the time after which a call fails if no address accepts connections. It is longer
/// than a node takes to start.
const ABSENT_SHORT_TIMEOUT_MS: u64 = 750;

/// For interactive use: the time after which a call stops retrying if the nodes report that there is no
/// quorum. A node waits longer than this for a quorum before it answers, so in practice each node is asked
/// only once.
const QUORUM_SHORT_TIMEOUT_MS: u64 = 4_000;

/// Maximum number of concurrent attempts at one read if the client has only one address. More would multiply
/// the load on a node that is merely slow.
const READ_ATTEMPTS_COUNT: usize = 2;

/// Maximum size of a reply body. A full page of a range read is under 6 MiB in base64, and the JSON around
/// its entries takes as much again.
const REPLY_MAX_BYTES: usize = 64 * 1024 * 1024;

/// A longer timeout is cut to this one, which no process outlives. Adding `Duration::MAX` to an instant would
/// panic.
const TIMEOUT_MAX: Duration = Duration::from_hours(30 * 365 * 24);

const _: () = assert!(CONNECT_TIMEOUT_MS * 2 < ABSENT_TIMEOUT_MS);
const _: () = assert!(ABSENT_SHORT_TIMEOUT_MS < 1_000);
const _: () = assert!(QUORUM_SHORT_TIMEOUT_MS < limits::REQUEST_TIMEOUT_MS);
const _: () = assert!(limits::RANGE_MAX_BYTES * 4 < REPLY_MAX_BYTES);

/// Whether a request that may have taken effect can be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// The request is a read or a lease renewal. It may even be sent to a second member before the first one
    /// has answered.
    Concurrently,
    /// The request changes no keys, members or peers, and can be sent again once an attempt has failed.
    /// Examples are taking a snapshot and granting a lease.
    Freely,
    /// The request changes keys or peers, but a second attempt changes nothing more, so it can be sent again.
    Idempotently,
    /// The request can be sent again because it carries a session. The cluster uses the session to recognize
    /// a retry, and applies the request only once.
    WithSession,
    /// The request must not be sent again if it may have taken effect.
    Never,
}

impl Repeat {
    /// Whether the caller must be told if a failed request may still have taken effect.
    pub(super) fn reports_unknown_outcome(self) -> bool {
        match self {
            Self::Concurrently | Self::Freely => false,
            Self::Idempotently | Self::WithSession | Self::Never => true,
        }
    }
}

/// A call in progress. It is boxed so that only this crate compiles its code. An `async fn` is compiled again
/// by each crate that polls it.
pub(super) type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send + Sync + 'a>>;

/// The path of a request, with its query.
pub(super) type Path = Cow<'static, str>;

/// One HTTP request, with the options that control how it is sent and retried.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: Path,
    pub(super) body: Bytes,
    pub(super) repeat: Repeat,
    /// For a [`Repeat::Concurrently`] request: if every address has been asked and the answer is still
    /// missing, the client asks them all again, unless it has already started this many attempts in the
    /// current round.
    pub(super) attempts_count: usize,
    /// The kind of change that the request makes. If the request's outcome is unknown, the error reports that
    /// this change may have happened.
    pub(super) effect: Effect,
    /// Whether a node of any cluster may serve the request. Otherwise only nodes of the client's own cluster
    /// may.
    pub(super) of_any_cluster: bool,
    /// Whether the client probes the members to find a ready one before it sends the request. Set this if an
    /// attempt at a failed member would take long, or could not be retried.
    pub(super) probes_first: bool,
    /// Whether to ask the member to refuse the request if that member has no leader.
    pub(super) needs_leader: bool,
    /// Whether a member answers from its own state, and so even while it is cut off from the others.
    pub(super) is_local: bool,
    /// Whether a successful response's body is returned unread, for the caller to stream.
    pub(super) is_stream: bool,
    /// The name of the HTTP trailer in which the node may report an error at the end of a streamed reply.
    pub(super) error_trailer: Option<&'static str>,
    /// An error status whose body is parsed as a normal reply, such as 503 from `/health`.
    pub(super) also_answer: Option<StatusCode>,
    /// Set if the request goes to etcd's JSON gateway, whose errors the client then translates into Aspen's.
    /// Holds the user and role names for the translated error.
    pub(super) gateway: Option<Subject>,
    /// The token from the user's login. If set, it is sent instead of the client's configured bearer token.
    pub(super) user_token: Option<HttpToken>,
    pub(super) attempt_timeout: Duration,
    pub(super) deadline: Deadline,
}

impl Call {
    /// Prepares a request with the attempt timeout of an ordinary read or write.
    pub(super) fn new(
        method: Method,
        path: impl Into<Path>,
        body: Bytes,
        repeat: Repeat,
        deadline: Deadline,
    ) -> Self {
        let attempt_timeout = Duration::from_millis(limits::CLIENT_ATTEMPT_TIMEOUT_MS);
        let path = path.into();
        let effect = Effect::Write;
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
            is_local: false,
            is_stream: false,
            error_trailer: None,
            also_answer: None,
            gateway: None,
            user_token: None,
            attempt_timeout,
            deadline,
        }
    }

    fn needs(&self) -> Needs {
        match self.repeat {
            _ if self.is_local => Needs::OwnState,
            Repeat::Concurrently => Needs::Quorum,
            Repeat::Freely | Repeat::Idempotently | Repeat::WithSession | Repeat::Never => Needs::Log,
        }
    }
}

/// How long a call keeps retrying in two situations that retries are unlikely to resolve: no address accepts
/// connections, or the cluster has no quorum.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryBudget {
    /// How long to keep retrying while no address accepts connections.
    pub(super) absent: Duration,
    /// How long to keep retrying while the nodes that answer have no quorum. A node waits
    /// [`limits::REQUEST_TIMEOUT_MS`] for a quorum before it answers.
    pub(super) without_quorum: Duration,
}

impl RetryBudget {
    /// The retry budget for programs. Their calls should survive a node's restart, or an election in a
    /// cluster that spans sites.
    pub(super) const FOR_PROGRAMS: Self =
        Self { absent: Duration::from_millis(ABSENT_TIMEOUT_MS), without_quorum: Duration::MAX };

    /// The retry budget for programs that have set a timeout. Only that timeout ends their retries.
    pub(super) const UNLIMITED: Self = Self { absent: Duration::MAX, without_quorum: Duration::MAX };

    /// The retry budget for interactive use, where a quick error is more useful than a long wait.
    pub(super) const INTERACTIVE: Self = Self {
        absent: Duration::from_millis(ABSENT_SHORT_TIMEOUT_MS),
        without_quorum: Duration::from_millis(QUORUM_SHORT_TIMEOUT_MS),
    };

    /// The retry budget for scripts. Calls fail quickly without a quorum, but wait longer for a node to
    /// accept connections, because a script may have just started that node.
    pub(super) const FOR_SCRIPTS: Self = Self { absent: Self::FOR_PROGRAMS.absent, ..Self::INTERACTIVE };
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
        Self { began, at: began + timeout.min(TIMEOUT_MAX) }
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

/// Counts a client's calls that change keys or the cluster's configuration.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteCounts {
    /// The number of calls that have begun, whatever their outcome.
    pub begun: u64,
    /// The number of calls that the cluster has carried out and acknowledged.
    pub acknowledged: u64,
    /// How far a delete in several writes has come, while one is in progress.
    pub partly_deleted: Option<crate::Deleted>,
}

/// Sends requests to the members.
#[derive(Debug)]
pub(super) struct Http {
    connections: Connections,
    token: Option<HttpToken>,
    login: Option<Login>,
    targets: Targets,
    abandoned: AbandonedWaits,
    cluster: PinnedCluster,
    retry_budget: RetryBudget,
    pub(super) writes: watch::Sender<WriteCounts>,
}

impl Http {
    pub(super) fn new(
        targets: Targets,
        token: Option<HttpToken>,
        login: Option<Login>,
        cluster: PinnedCluster,
        retry_budget: RetryBudget,
        connector: MemberConnector,
    ) -> Self {
        Self {
            connections: Connections::new(connector),
            token,
            login,
            targets,
            abandoned: AbandonedWaits::default(),
            cluster,
            retry_budget,
            writes: watch::Sender::new(WriteCounts::default()),
        }
    }

    /// The addresses of the members, in the order in which they are tried.
    pub(super) fn addresses(&self) -> Vec<Address> {
        self.targets.in_order()
    }

    /// The cluster that all requests are meant for, once it is known.
    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.id()
    }

    /// Makes one attempt to send the request to `address`, and calls `on_data` for each chunk of the response
    /// body.
    async fn attempt(&self, pool: &Pool, call: &Call, address: &Address, on_data: impl Fn()) -> Attempt {
        let mut request = self.request(call, address);
        let connection = capture_connection(&mut request);
        let exchange = async {
            let response = pool.request(request).await.map_err(|error| failure(&error))?;
            let mismatch = self.cluster.check_response(response.headers()).filter(|_| !call.of_any_cluster);
            if call.is_stream && mismatch.is_none() && response.status().is_success() {
                return Ok(Attempt::Opened(Box::new(response)));
            }
            read_body(response, mismatch, on_data).await
        };
        let until = call.deadline.at.min(Instant::now() + call.attempt_timeout);
        match tokio::time::timeout_at(until, exchange).await {
            Ok(Ok(attempt) | Err(attempt)) => attempt,
            Err(_) if connection.connection_metadata().is_none() => Attempt::NotSent {
                cause: Unreached::Absent,
                reason: "the connection attempt timed out".to_owned(),
            },
            Err(_) => {
                Attempt::NoAnswer { cause: Unreached::Absent, reason: "the request timed out".to_owned() }
            }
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

/// Classifies an error that occurred before the response headers arrived: either the request was never sent,
/// or it may have been sent and got no answer.
fn failure(error: &hyper_util::client::legacy::Error) -> Attempt {
    // A failure to connect without a known cause is that of a name lookup or of a route.
    let cause =
        Unreached::of(error).unwrap_or(if error.is_connect() { Unreached::Absent } else { Unreached::Other });
    let denial = causes(error).find(|cause| cause.is::<Denial>());
    let reason = denial.map_or_else(|| with_causes(error), ToString::to_string);
    if refuses_certificate(error) {
        let reason = format!("{reason}; the node's log says what is wrong with this client's certificate");
        Attempt::NotSent { cause, reason }
    } else if error.is_connect() {
        Attempt::NotSent { cause, reason }
    } else {
        Attempt::NoAnswer { cause, reason }
    }
}

/// Reads the body of a response, up to `REPLY_MAX_BYTES`. It calls `on_data` for each chunk.
async fn read_body(
    response: Response<Incoming>,
    mismatch: Option<ClusterMismatch>,
    on_data: impl Fn(),
) -> Result<Attempt, Attempt> {
    let status = response.status();
    if let Some(mismatch) = mismatch.filter(|_| status.is_success()) {
        // A node of the wrong cluster has answered with success. The status alone shows that this node ran
        // the request, so skip reading the body.
        return Ok(Attempt::OtherCluster { mismatch, status, body: Bytes::new() });
    }
    let body = Limited::new(
        response.into_body().map_frame(move |frame| {
            on_data();
            frame
        }),
        REPLY_MAX_BYTES,
    );
    let body = body
        .collect()
        .await
        .map_err(|error| Attempt::NoAnswer { cause: Unreached::Other, reason: error.to_string() })?;
    let body = body.to_bytes();
    Ok(match mismatch {
        Some(mismatch) => Attempt::OtherCluster { mismatch, status, body },
        None => Attempt::Answered { status, body },
    })
}

/// Formats an error and its chain of causes on one line, separated by colons.
pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source());
    with_dates(&causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
}
