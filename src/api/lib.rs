//! The HTTP interface: JSON in and out, for clients, operators and probes.
//!
//! Handlers are thin: they parse, call one of the two interfaces of [`aspen_raft::backend`] (or
//! [`PeerExchange`]), and map the result. etcd's API and authentication also read the state through `aspen_store`.
//! Answers are JSON, except gRPC, event streams, metrics, backups and the console. `error` alone decides which failure
//! has which status. What the JSON means is defined in [`aspen_model::json`].
//!
//! # Invariants
//! * At most [`limits::CLIENT_REQUESTS_MAX_COUNT`] writes and as many other requests are in flight; further ones take turns.
//!   Probes and figures are exempt: they must answer when nothing else does. Requests that wait for other clients,
//!   logins and open streams each have a limit of their own.
//! * Bodies of requests together take at most [`limits::CLIENT_REQUESTS_MAX_BYTES`], by gRPC too. Short messages in
//!   streams of gRPC and calls without credentials are exempt. A request also reserves memory for the elements of its lists before it decodes them.
//! * A request that has its turn begins its reply within [`limits::HTTP_REQUEST_TIMEOUT_MS`], except locks and elections,
//!   which wait for other clients, and defragmentation.
//! * Connections are bounded in number and in each of their waits; see [`serve`].

// The future of a write is not boxed, and is nested too deeply for the default.
#![recursion_limit = "256"]

mod auth;
pub mod client_url;
mod client_urls;
mod conditions;
mod console;
mod deadline;
mod element_turns;
mod elements;
mod error;
mod etcd;
mod fair_queue;
#[cfg(any(test, feature = "fuzzing"))]
mod fakes;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod http;
pub mod metrics;
mod metrics_port;
mod middleware;
mod openapi;
mod refusal;
pub(crate) mod rope;
mod server;
#[cfg(test)]
mod tests;
pub mod traffic;
mod write_window;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, delete, get, on, post};
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use self::auth::authenticate::Credentials;
pub use self::auth::declared::ensure_declared_users;
use self::auth::login_queue::LoginQueue;
use self::element_turns::ElementTurns;
pub use self::error::PeerError;
pub use self::http::peers::PeerExchange;
use self::metrics::requests::{RequestFigures, TunnelMetrics};
use self::middleware::body::BodyMemory;
use self::middleware::class::ClassQueues;
use self::middleware::cluster_id::OwnCluster;
use self::middleware::large_waiters::LargeWaiters;
use self::server::connection::Connection;
pub use self::server::tls::expiry::{CertificateRole, Expiry};
pub use self::server::tls::{Tls, TlsPaths, TlsProblem};
use self::write_window::WriteWindows;
pub use client_urls::ClientUrls;
use error::ApiError;
use etcd::Etcd;
pub use metrics_port::serve_metrics;
pub use server::listeners::ClientListener;
pub use server::{ClientPort, serve};

use self::client_url::AllowedHost;
use self::metrics::activity::Load;
use aspen_access::AccessList;
use aspen_access::open_files::HTTP_CONNECTIONS_MAX_COUNT;
use aspen_client::token::HTTP_TOKEN_MAX_BYTES;
use aspen_model::limits;
use aspen_raft::backend::{ClusterController, KeyValueStore, NodeAgents};
use aspen_raft::service::Services;
use aspen_raft::service::offload::Offload;
use aspen_raft::service::reply_memory::ReplyMemory;
use aspen_store::memory::MemorySizes;

/// Largest head of an HTTP request. The longest token takes a sixteenth of it, and the heads of all unauthenticated
/// connections together take 32 MiB.
pub const HTTP_HEADER_MAX_BYTES: usize = 16 * 1024;

const _: () = assert!(HTTP_TOKEN_MAX_BYTES * 16 <= HTTP_HEADER_MAX_BYTES);

/// Requests that wait for a lock or for an election: one for each connection.
const WAITS_MAX_COUNT: usize = HTTP_CONNECTIONS_MAX_COUNT;

/// Logins in progress beyond the one that each connection may have. Anyone may try, and their bodies take 32 MiB.
const LOGINS_MAX_COUNT: usize = 2_048;

/// The same for calls of gRPC's health service, of which a proxy may send many on one connection.
const HEALTH_CALLS_MAX_COUNT: usize = 2_048;

/// Connections beyond the limit that operators may have, for `aspen status`, `doctor` or `backup`.
const OPERATOR_PLACES_COUNT: usize = 16;

/// Streams that are open at a time: for each connection, one for its watches and one that renews its leases.
pub const STREAMS_MAX_COUNT: usize = 2 * HTTP_CONNECTIONS_MAX_COUNT;

/// Renewals in progress that all streams share: the bursts of 64 streams.
const SHARED_RENEWALS_MAX_COUNT: usize = 65_536;

/// Renders a page of figures in the text format of Prometheus.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// What the HTTP API is made of.
#[derive(Clone)]
pub struct ApiState {
    /// Reads and writes.
    pub kv: Arc<dyn KeyValueStore>,
    /// What serves clients of etcd. The backend hiqlite has none.
    pub service: Option<Services>,
    /// The cluster and its members.
    pub cluster: Arc<dyn ClusterController>,
    /// Single nodes.
    pub agents: Arc<dyn NodeAgents>,
    /// Tickets and known peers.
    pub peers: Arc<dyn PeerExchange>,
    /// Counts the reads and writes of clients.
    pub load: Arc<Load>,
    /// The figures of the node.
    pub render_metrics: RenderMetrics,
    /// The figures of the iroh endpoint.
    pub render_iroh_metrics: RenderMetrics,
    /// Cancelled when the node stops: streams end then, which would go on for ever.
    pub stopping: CancellationToken,
    /// The tokens and keys that are admitted.
    pub access: AccessList,
    /// Host names, beside localhost and IP addresses, that requests without a token may be addressed to.
    pub host_names: Vec<AllowedHost>,
    /// The URLs that members advertise.
    pub client_urls: Arc<ClientUrls>,
    /// The sizes of the queues and pools for requests.
    pub memory: MemorySizes,
}

/// The bounds of one router.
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
            bodies_max_bytes: memory.bodies_bytes,
            request_timeout: Duration::from_millis(limits::HTTP_REQUEST_TIMEOUT_MS),
        }
    }

    /// Time that a request waits in a queue that makes no progress. It ends before the requests that block the queue time
    /// out, which would count as progress.
    fn wait(&self) -> Duration {
        self.request_timeout * 4 / 5
    }
}

/// What all requests share.
struct Shared {
    api: ApiState,
    bounds: Bounds,
    requests: ClassQueues,
    /// Taken by requests that wait for as long as others want, as for a lock.
    waits: Semaphore,
    logins: Arc<Semaphore>,
    operator_places: Arc<Semaphore>,
    login_queue: LoginQueue,
    health_calls: Arc<Semaphore>,
    conditions: OnceLock<conditions::Subscription>,
    streams: Arc<Semaphore>,
    bodies: BodyMemory,
    large_waiters: LargeWaiters,
    element_turns: ElementTurns,
    writes: WriteWindows,
    /// Has the memory for decoded operations.
    replies: Arc<ReplyMemory>,
    /// Decompresses, counts and parses long bodies.
    parsing: Offload,
    /// Runs calls with many operations. Their deadlines have begun, so they do not wait behind `parsing`.
    large_calls: Offload,
    methods: etcd::Methods,
    figures: RequestFigures,
    tunnel_metrics: TunnelMetrics,
    own_cluster: OwnCluster,
    usage_turns: http::usage::Turns,
    /// Held by the one request whose sender is being looked up.
    caller_lookups: Mutex<()>,
    /// Taken by probes that wait for a read.
    check_reads: Semaphore,
    /// Whether the last of those reads failed: the linearizable one, and the serializable one.
    has_check_read_failed: [AtomicBool; 2],
    /// The bytes of the keys of etcd's watches.
    watch_keys: Arc<Semaphore>,
    whole_lines: etcd::WholeLines,
    /// Renewals in progress beyond those that each stream has for itself.
    renewals: Arc<Semaphore>,
    /// Held by the one defragmentation that is in progress.
    defragmenting: Arc<Mutex<()>>,
}

impl Shared {
    fn connections_max_count(&self) -> usize {
        aspen_access::open_files::connections_max_count().min(self.api.memory.connections_count)
    }

    fn request_limits(&self) -> limits::RequestLimits {
        self.api.service.as_ref().map(|services| services.kv.limits()).unwrap_or_default()
    }
}

/// The whole API: etcd's methods and Aspen's own routes. Clones share it.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
    routes: Router,
}

impl Api {
    /// The API of a node.
    pub fn new(state: ApiState) -> Self {
        let bounds = Bounds::of(&state.memory);
        Self::within(state, bounds)
    }

    fn within(state: ApiState, bounds: Bounds) -> Self {
        let memory = state.memory;
        let shared = Arc::new(Shared {
            replies: state
                .service
                .as_ref()
                .map(|service| service.kv.reply_memory().clone())
                .unwrap_or_default(),
            parsing: Offload::default(),
            large_calls: Offload::default(),
            api: state,
            bounds,
            requests: ClassQueues::new(bounds.requests_max_count, bounds.requests_max_count, &memory),
            waits: Semaphore::new(WAITS_MAX_COUNT),
            logins: Arc::new(Semaphore::new(LOGINS_MAX_COUNT)),
            operator_places: Arc::new(Semaphore::new(OPERATOR_PLACES_COUNT)),
            login_queue: LoginQueue::new(&memory),
            health_calls: Arc::new(Semaphore::new(HEALTH_CALLS_MAX_COUNT)),
            conditions: OnceLock::new(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX_COUNT)),
            bodies: BodyMemory::new(bounds.bodies_max_bytes, &memory),
            large_waiters: LargeWaiters::new(&memory),
            element_turns: ElementTurns::new(&memory),
            writes: WriteWindows::default(),
            methods: etcd::methods(),
            figures: RequestFigures::default(),
            tunnel_metrics: TunnelMetrics::register(),
            own_cluster: OwnCluster::default(),
            usage_turns: http::usage::Turns::default(),
            caller_lookups: Mutex::default(),
            check_reads: Semaphore::new(http::checks::READS_MAX_COUNT),
            has_check_read_failed: Default::default(),
            watch_keys: Arc::new(Semaphore::new(memory.watch_keys_bytes)),
            whole_lines: etcd::WholeLines::new(memory.whole_lines_bytes),
            renewals: Arc::new(Semaphore::new(SHARED_RENEWALS_MAX_COUNT)),
            defragmenting: Arc::default(),
        });
        Self { routes: routes(shared.clone()), shared }
    }

    fn is_short_of_reply_memory(&self) -> bool {
        self.shared.api.service.as_ref().is_some_and(|services| services.kv.is_short_of_reply_memory())
    }

    /// Answers a request. The methods of etcd are looked up in a table: the router allocates 17 times for each request.
    async fn answer(self, connection: Arc<Connection>, mut request: Request) -> Response {
        let sender = Credentials::of(request.headers(), connection, &self.shared.api);
        let response = match self.shared.methods.find(request.uri().path()) {
            Some((path, route)) if request.method() == Method::POST => {
                let serve = |request| route.serve(Etcd(self.shared.clone()), &sender, request);
                let call = route.metrics.begin();
                call.end_with(
                    middleware::enter(&self.shared, Some(path), route.kind(), &sender, request, serve).await,
                )
            }
            Some((path, _)) => {
                let refused =
                    ApiError::WrongMethod { path: path.to_owned(), method: request.method().clone() };
                ([(header::ALLOW, "POST")], refused).into_response()
            }
            None => {
                request.extensions_mut().insert(sender.clone());
                let Ok(response) = self.routes.oneshot(request).await;
                response
            }
        };
        middleware::reply_budget::hold(response, &sender.connection)
    }
}

/// The paths of all of etcd's methods, as gRPC and as JSON, in no order.
pub fn etcd_paths() -> Vec<String> {
    etcd::methods().into_paths()
}

/// The routes of probes, which the client port and the metrics port share.
fn probes() -> Router<Arc<Shared>> {
    // HAProxy checks with OPTIONS, and needs the true status. GET includes HEAD.
    let methods = MethodFilter::GET.or(MethodFilter::OPTIONS);
    Router::new()
        .route("/health", on(methods, http::health::health))
        .route("/version", on(methods, http::health::version))
        .route("/livez", on(methods, http::health::livez))
        .route("/livez/{check}", on(methods, http::health::live_check))
        .route("/readyz", on(methods, http::health::readyz))
        .route("/readyz/{check}", on(methods, http::health::ready_check))
}

/// Aspen's own routes. `openapi.json` describes each of them.
fn routes(shared: Arc<Shared>) -> Router {
    let probes = probes()
        .route("/activity", get(http::health::activity))
        .route("/metrics", get(http::health::metrics))
        .route("/iroh-metrics", get(http::health::iroh_metrics));
    let counted = Router::new()
        .route("/write", post(http::kv::write))
        .route("/read", post(http::kv::read))
        .route("/watch", get(http::watch::watch))
        .route("/history", post(http::history::changes))
        .route("/revision", get(http::history::revision))
        .route("/revision-times", get(http::history::times))
        .route("/readable-prefixes", get(http::prefixes::readable))
        .route("/top", post(http::usage::top))
        .route("/du", post(http::usage::du))
        .route("/leases", get(http::leases::list).post(http::leases::grant))
        .route("/leases/{id}", get(http::leases::show).delete(http::leases::revoke))
        .route("/leases/{id}/renew", post(http::leases::renew))
        .route("/backup", get(http::backup::backup))
        .route("/backup/at", get(http::backup::backup_at))
        .route("/backup/stored", post(http::backup::stored))
        .route("/backup/catalog", get(http::backup::catalog))
        .route("/backup/progress", post(http::backup::progress))
        .route("/restore", post(http::backup::restore))
        .route("/init", post(http::cluster::init))
        .route("/add-learner", post(http::cluster::add_learner))
        .route("/change-membership", post(http::cluster::change_membership))
        .route("/tickets", get(http::cluster::tickets).post(http::cluster::new_ticket))
        .route("/tickets/{id}", delete(http::cluster::revoke_ticket))
        .route("/clients", get(http::clients::list).post(http::clients::add))
        .route("/clients/{name}", delete(http::clients::revoke))
        .route("/audit", get(http::audit::list))
        .route("/replace-member", post(http::cluster::replace_member))
        .route("/transfer-leader", post(http::cluster::transfer_leader))
        .route("/upgrade/finalize", post(http::cluster::finalize_upgrade))
        .route("/cluster", get(http::cluster::cluster))
        .route("/doctor", get(http::cluster::doctor))
        .route("/nodes/{id}", get(http::nodes::report))
        .route("/nodes/{id}/activity", get(http::nodes::activity))
        .route("/nodes/{id}/snapshot", post(http::nodes::snapshot))
        .route("/nodes/{id}/compact-files", post(http::nodes::compact_files))
        .route("/nodes/{id}/elect", post(http::nodes::elect))
        .route("/nodes/{id}/transfer-leader", post(http::nodes::transfer_leader))
        .route("/nodes/{id}/log-filter", post(http::nodes::set_log_filter))
        .route("/nodes/{id}/support-bundle", get(http::nodes::support_bundle))
        .route("/peers", get(http::peers::list).post(http::peers::add))
        .route("/peers/{id}", delete(http::peers::remove));
    probes
        .merge(counted)
        .route("/", get(console::page))
        .route("/console/{file}", get(console::file))
        .route("/openapi.json", get(openapi::description))
        .fallback(middleware::unknown_path)
        .method_not_allowed_fallback(middleware::wrong_method)
        // One layer: each costs a copy of all that is inside it, for every request.
        .layer(from_fn_with_state(shared.clone(), middleware::layer))
        .with_state(shared)
}
