//! Serves the client port: Aspen's HTTP API and etcd's API, for clients, operators and probes.
//!
//! Handlers are thin: they parse, call one of the two interfaces of [`aspen_raft::backend`] (or
//! [`PeerExchange`]), and map the result. etcd's API and authentication also read the state through
//! `aspen_store`. Most responses are JSON, but not those of gRPC, event streams, metrics, named health
//! checks, backups and the console. The module `error` maps failures to status codes for Aspen's API, and
//! `refusal` does so for etcd's API. [`aspen_model::json`] defines the JSON bodies.
//!
//! # Invariants
//!
//! - The memory that clients can make the node hold is limited. It counts against memory budgets, called
//!   accounts (`admission.rs`), except for small items such as error responses.
//! - A request may first wait in the admission queues. After that, its reply begins within
//!   [`limits::HTTP_REQUEST_TIMEOUT_MS`]. The exceptions are defragmentation, and locks and elections, which
//!   wait for other clients.
//! - The number of connections is limited, and each wait on a connection has a timeout; see [`serve`].

// The future of a write is not boxed, so its type is nested too deeply for the compiler's default limit.
#![recursion_limit = "256"]

mod admission;
mod auth;
mod authors;
mod call_kind;
pub mod client_url;
mod client_urls;
mod conditions;
mod console;
mod deadline;
mod error;
mod etcd;
#[cfg(any(test, feature = "fuzzing"))]
mod fakes;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
mod gate;
mod http;
pub mod metrics;
mod metrics_port;
mod middleware;
mod openapi;
mod policy;
pub(crate) mod rope;
mod routes;
mod row;
mod server;
mod stream_end;
#[cfg(test)]
mod tests;
pub mod traffic;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use futures::{FutureExt, future};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use self::admission::input::InputAccount;
use self::admission::new_streams::StreamShortage;
use self::admission::open::{CONNECTION_BYTES, Charge, OpenAccount, Priority};
use self::admission::sending::{self, Sending};
use self::admission::write_window::WriteWindows;
use self::auth::authenticate::Credentials;
pub use self::auth::declared::ensure_declared_users;
use self::auth::login_queue::LoginQueue;
use self::auth::used_logins::UsedLogins;
use self::auth::verified_passwords::VerifiedPasswords;
pub use self::error::PeerError;
use self::error::etcd::refused;
pub use self::etcd::ETCD_VERSION;
pub use self::http::peers::PeerExchange;
use self::metrics::requests::{RequestMetrics, TunnelMetrics};
use self::middleware::cluster_id::OwnCluster;
use self::row::Row;
use self::server::connection::{Connection, ConnectionSlots};
pub use self::server::tls::expiry::{CertificateRole, Expiry};
pub use self::server::tls::issued::{CertificateRequest, IssuedCertificate};
pub use self::server::tls::{OwnCertificate, Tls, TlsProblem, TlsSource};
pub use client_urls::ClientUrls;
use error::ApiError;
use etcd::grpc_message;
pub use metrics_port::serve_metrics;
pub use server::listeners::ClientListener;
pub use server::{ClientPort, serve};

use self::client_url::AllowedHost;
use self::metrics::activity::Load;
use aspen_access::AccessList;
use aspen_client::token::HTTP_TOKEN_MAX_BYTES;
use aspen_model::limits;
use aspen_raft::backend::{ClusterController, KeyValueStore, NodeAgents};
use aspen_service::Services;
use aspen_service::offload::Offload;
use aspen_service::read::reply_memory::ReplyMemory;
use aspen_store::memory::MemorySizes;
use aspen_store::memory::fair_queue::Flow;
use aspen_store::runtime::boxed_in_place;

/// Maximum length of an HTTP request's head (its request line and headers). It is sixteen times the longest
/// bearer token. With this limit, the heads on all unauthenticated connections together take at most 32 MiB.
pub const HTTP_HEADER_MAX_BYTES: usize = 16 * 1024;

const _: () = assert!(HTTP_TOKEN_MAX_BYTES * 16 <= HTTP_HEADER_MAX_BYTES);

/// Maximum number of logins in progress on the whole node, not counting the one login that is reserved for
/// each connection. The limit is needed because anyone may try to log in. The request bodies of this many
/// logins take 32 MiB.
const LOGINS_MAX_COUNT: usize = 2_048;

/// Maximum number of gRPC health calls in progress on the whole node, not counting the few that are reserved
/// for each connection. A proxy may need more than those, because it sends many calls on one connection.
const HEALTH_CALLS_MAX_COUNT: usize = 2_048;

/// Number of extra connections that operators may open after the node has reached its connection limit. They
/// keep `aspen status`, `aspen doctor` and `aspen backup` working.
const OPERATOR_SLOTS_COUNT: usize = 16;

/// The reply to clients of etcd's API v2. It is plain text, as in etcd, because these clients would read
/// status 404 with any JSON body as "key not found".
const NO_API_V2: &str =
    "404 page not found: Aspen serves etcd's API v3, and not v2. Set the client to use v3\n";

/// Renders a page of metrics in the text format of Prometheus.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// The components and settings of the node that the API uses.
#[derive(Clone)]
pub struct ApiState {
    /// The backend's interface for reading and writing keys.
    pub kv: Arc<dyn KeyValueStore>,
    /// The services that implement etcd's API, leases, watches and users. It is `None` with the hiqlite
    /// backend.
    pub service: Option<Services>,
    /// The backend's interface for the cluster's status and for membership changes.
    pub cluster: Arc<dyn ClusterController>,
    /// Sends a request to any member's agent, which reports on its node and runs operations there.
    pub agents: Arc<dyn NodeAgents>,
    /// Creates and parses tickets, and lists, adds and removes this node's peers.
    pub peers: Arc<dyn PeerExchange>,
    /// Counts the reads and writes of clients.
    pub load: Arc<Load>,
    /// Renders the node's metrics as text.
    pub render_metrics: RenderMetrics,
    /// Renders the iroh endpoint's metrics as text.
    pub render_iroh_metrics: RenderMetrics,
    /// Cancelled when the node stops, which ends all open streams.
    pub stopping: CancellationToken,
    /// The tokens and public keys with which clients may access this node.
    pub access: AccessList,
    /// The host names that are allowed in the `Host` header of a request that needs no token and has no TLS.
    /// `localhost` and IP addresses are allowed too.
    pub host_names: Vec<AllowedHost>,
    /// The client URLs that each member has advertised, for the member list.
    pub client_urls: Arc<ClientUrls>,
    /// The sizes of the queues and pools for requests.
    pub memory: MemorySizes,
}

/// The limits on requests in flight. Tests lower them.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    requests_max_count: usize,
    bodies_max_bytes: usize,
    request_timeout: Duration,
}

#[cfg(test)]
impl Default for Bounds {
    fn default() -> Self {
        Self::of(&MemorySizes::LARGEST)
    }
}

impl Bounds {
    fn of(memory: &MemorySizes) -> Self {
        Self {
            requests_max_count: memory.requests_count,
            bodies_max_bytes: memory.input_bytes / 2,
            request_timeout: Duration::from_millis(limits::HTTP_REQUEST_TIMEOUT_MS),
        }
    }

    /// How long a request may wait in a queue that makes no progress. This must be shorter than the request
    /// timeout. Otherwise the requests ahead in the queue would time out first. The queue would count that as
    /// progress, and the wait would continue.
    fn wait(&self) -> Duration {
        self.request_timeout * 4 / 5
    }
}

/// This node, as the handlers of both APIs see it: a handle to the state that they share.
#[derive(Clone, derive_more::Deref)]
#[deref(forward)]
struct Node(Arc<Shared>);

/// The state that all request handlers share: the node's components, and the API's limits, queues and
/// metrics.
struct Shared {
    api: ApiState,
    bounds: Bounds,
    open: OpenAccount,
    slots: ConnectionSlots,
    stream_shortage: StreamShortage,
    input: InputAccount,
    unsent: sending::Unsent,
    logins: Arc<Semaphore>,
    operator_slots: Arc<Semaphore>,
    login_queue: LoginQueue,
    used_logins: UsedLogins,
    verified_passwords: VerifiedPasswords,
    health_calls: Arc<Semaphore>,
    conditions: OnceLock<conditions::Subscription>,
    writes: WriteWindows,
    /// The memory budgets for decoded operations and for replies.
    replies: Arc<ReplyMemory>,
    /// Uses blocking threads to decompress long request bodies, count their list elements and parse them.
    parsing: Offload,
    /// Runs calls with many operations on blocking threads. These calls have their own queue, because they
    /// would use up their timeouts if they waited in the queue of `parsing`.
    large_calls: Offload,
    methods: etcd::Methods,
    rows: routes::Rows,
    request_metrics: RequestMetrics,
    tunnel_metrics: TunnelMetrics,
    own_cluster: OwnCluster,
    usage_turns: http::usage::Turns,
    /// Held by a change of users, roles or clients that is being repeated, so that those take turns.
    access_changes: Mutex<()>,
    /// Limits how many checks of `/livez` and `/readyz` wait for a read at a time.
    check_reads: Semaphore,
    /// Whether the last read by a health check failed. Index 0 is for linearizable reads, and index 1 for
    /// serializable reads.
    has_check_read_failed: [AtomicBool; 2],
    /// Held while a defragmentation runs, so that only one runs at a time.
    defragmenting: Arc<Mutex<()>>,
    /// How often the credentials of a request have been verified.
    #[cfg(test)]
    identified_count: std::sync::atomic::AtomicUsize,
}

impl Shared {
    fn request_limits(&self) -> limits::RequestLimits {
        self.api.service.as_ref().map(|services| services.kv.limits()).unwrap_or_default()
    }
}

/// Answers all requests on the client port, both to etcd's methods and to Aspen's own routes. Clones share
/// the same state.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
    routes: Router,
}

impl Api {
    /// Creates a node's API, with request limits that are derived from `state.memory`.
    pub fn new(state: ApiState) -> Self {
        let bounds = Bounds::of(&state.memory);
        Self::within(state, bounds)
    }

    fn within(state: ApiState, bounds: Bounds) -> Self {
        let memory = state.memory;
        let open = OpenAccount::new(memory.open_bytes);
        let connections_max_count = aspen_access::open_files::connections_max_count()
            .min(open.idle_limit_bytes(Priority::Connection) / CONNECTION_BYTES);
        let (routes, rows) = routes::all().finish();
        let shared = Arc::new(Shared {
            replies: state.service.as_ref().map_or_default(|service| service.kv.reply_memory().clone()),
            parsing: Offload::default(),
            large_calls: Offload::default(),
            api: state,
            bounds,
            open,
            slots: ConnectionSlots::new(connections_max_count),
            stream_shortage: StreamShortage::default(),
            input: InputAccount::new(bounds, memory.stream_window_bytes),
            unsent: sending::Unsent::default(),
            logins: Arc::new(Semaphore::new(LOGINS_MAX_COUNT)),
            operator_slots: Arc::new(Semaphore::new(OPERATOR_SLOTS_COUNT)),
            login_queue: LoginQueue::new(&memory),
            used_logins: UsedLogins::default(),
            verified_passwords: VerifiedPasswords::default(),
            health_calls: Arc::new(Semaphore::new(HEALTH_CALLS_MAX_COUNT)),
            conditions: OnceLock::new(),
            writes: WriteWindows::default(),
            methods: etcd::methods(),
            rows,
            request_metrics: RequestMetrics::default(),
            tunnel_metrics: TunnelMetrics::register(),
            own_cluster: OwnCluster::default(),
            usage_turns: http::usage::Turns::default(),
            access_changes: Mutex::default(),
            check_reads: Semaphore::new(http::checks::READS_MAX_COUNT),
            has_check_read_failed: Default::default(),
            defragmenting: Arc::default(),
            #[cfg(test)]
            identified_count: 0.into(),
        });
        // Keep all middleware in this one layer, because each layer clones the services inside it for every
        // request.
        let routes = routes.layer(from_fn_with_state(shared.clone(), middleware::layer));
        Self { routes: routes.with_state(shared.clone()), shared }
    }

    /// Reserves the memory for a new connection. Returns `None` if the node has none left.
    fn charge_connection(&self) -> Option<Charge> {
        self.shared.open.try_charge(Priority::Connection, CONNECTION_BYTES)
    }

    /// Answers a request, or refuses it if the node has no memory for it. The call's memory is reserved
    /// before its future is created, because one read from a socket can deliver hundreds of requests.
    fn answer(
        self,
        connection: Arc<Connection>,
        request: Request,
    ) -> impl Future<Output = Response<Sending>> {
        // A path with parameters gets its row only from the router. Until then it counts as unknown.
        let path = request.uri().path();
        let of_etcd = self.shared.methods.find(path).map(|(_, route)| route.row());
        let row = of_etcd.unwrap_or_else(|| self.shared.rows.find(request.method(), path));
        let call = match self.shared.open.charge_call(&connection, row, &request) {
            Ok(call) => call,
            Err(full) => {
                self.shared.request_metrics.count(None, full.status().as_u16(), Duration::ZERO);
                let mut refusal = refuse_call(full, row, &connection, &request);
                grpc_message::escape_as_go(refusal.headers_mut());
                let refusal = refusal.map(|body| Sending::Short(body, None));
                let delay = self.shared.refusal_delay(&connection, row);
                return delay.map(move |()| refusal).boxed().left_future();
            }
        };
        let flow = Flow::of(&connection);
        let version = request.version();
        let shared = self.shared.clone();
        // The future is boxed once, so that hyper and Tokio move a pointer and not kilobytes.
        let mut routed = boxed_in_place(|| self.dispatch(connection, row, request));
        future::poll_fn(move |context| flow.enter(|| routed.poll_unpin(context)))
            .map(move |mut response| {
                grpc_message::escape_as_go(response.headers_mut());
                sending::send(shared, flow, version, call, response)
            })
            .right_future()
    }

    /// Runs the handler of a request. etcd's methods are looked up in a table and bypass axum's router, which
    /// allocates 17 times for each request.
    async fn dispatch(self, connection: Arc<Connection>, row: Row, mut request: Request) -> Response {
        match self.shared.methods.find(request.uri().path()) {
            Some((path, route)) if request.method() == Method::POST => {
                let mut sender = Credentials::of(&request, row, connection, &self.shared.api);
                sender.way = route.way(request.headers());
                let serve = |caller, request| route.serve(Node(self.shared.clone()), caller, request);
                let call = route.metrics.begin(sender.trace.began);
                let (response, elapsed) =
                    middleware::enter(&self.shared, Some(path), &sender, request, serve).await;
                call.end_with(response, elapsed)
            }
            Some((path, _)) => {
                let refused =
                    ApiError::WrongMethod { path: path.to_owned(), method: request.method().clone() };
                ([(header::ALLOW, "POST")], refused).into_response()
            }
            None if request.uri().path().starts_with("/v2/") => {
                (StatusCode::NOT_FOUND, NO_API_V2).into_response()
            }
            None => {
                request.extensions_mut().insert(connection);
                let Ok(response) = self.routes.oneshot(request).await;
                response
            }
        }
    }
}

/// Builds the error response for a call that the node has no memory for: a gRPC status for a gRPC request,
/// and otherwise JSON.
fn refuse_call(full: ApiError, row: Row, connection: &Connection, request: &Request) -> Response {
    match full {
        _ if !middleware::is_grpc(request.headers()) => full.into_response(),
        _ if connection.is_for_probe => refused(ApiError::no_connection(full.to_string())),
        _ => refused(row.refusal(full)),
    }
}

/// The paths of all of etcd's methods, as gRPC and as JSON, in no order.
pub fn etcd_paths() -> Vec<String> {
    etcd::methods().into_paths()
}
