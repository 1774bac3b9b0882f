//! Accepts connections, serves HTTP on them, and times out slow clients.
//!
//! # Invariants
//!
//! These limits apply to a slow or unresponsive client, from the first byte to the last:
//!
//! - The number of connections is limited; see [`connection`] and [`backoff`].
//! - A request's head (its request line and headers) may take at most `HTTP_HEADER_MAX_BYTES`.
//! - On HTTP/1.1, the head must arrive within [`limits::HTTP_HEADER_TIMEOUT_MS`]. Until one of a connection's
//!   requests is authorized, a response closes it; see [`unauthenticated`].
//! - Once a request is authorized, its connection may idle indefinitely, as long as the client answers TCP's
//!   keep-alive probes.
//! - [`limits::HTTP_REQUEST_TIMEOUT_MS`] limits each wait for more of a request's body, and then the work on
//!   the request. Locks, elections and defragmentation may take longer.
//! - etcd's clients keep idle HTTP/2 connections open. Such a connection must answer each ping (see
//!   [`http2`]).
//! - An HTTP/2 connection from another machine is closed if it sends no authorized request within
//!   [`limits::HTTP_HEADER_TIMEOUT_MS`]. It may stay open if it has a client certificate, or if a client has
//!   authenticated from its address before. A login in progress is answered first, and a gRPC health watch
//!   keeps the connection open.
//! - While this node cannot serve, the HTTP/2 connections of some clients wait unanswered, without a timeout;
//!   see [`rotation`].
//! - A client must keep reading its reply; see [`write_timeout`] and `admission/sending.rs`.
//! - When the node stops, requests in flight get [`limits::STOP_TIMEOUT_MS`] to finish, and then their
//!   connection is closed.
//!
//! Input that is not HTTP gets status 400 without a body, and its connection is closed.

mod authority;
mod backoff;
mod calls;
pub(crate) mod connection;
mod frames;
mod http2;
mod idle;
mod inflow;
pub(crate) mod known_sources;
pub(crate) mod listeners;
mod rotation;
mod system;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
mod unauthenticated;
mod write_coalescing;
mod write_timeout;

use std::convert::Infallible;
use std::io::{self, Cursor};
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(crate) use aspen_access::peer_uid;
use aspen_model::limits;
use aspen_store::mutex::lock_anyway;
use axum::body::Body;
use futures::future::{BoxFuture, OptionFuture};
use futures::{FutureExt, StreamExt};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::GracefulConnection;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use self::backoff::Backoff;
use self::calls::Calls;
use self::connection::{Channel, Connection, ConnectionSlot, LimitsHit};
use self::known_sources::Origin;
use self::listeners::{Accepted, ClientListener};
use self::peer_uid::{SocketOwner, may_use_private_socket};
use self::tls::Tls;
use self::unauthenticated::{ResponseLimit, expiry};
use self::write_coalescing::CoalescingStream;
use self::write_timeout::WriteTimeout;
use super::{Api, HTTP_HEADER_MAX_BYTES};
use aspen_access::connection_limit::{ACCEPT_RETRY_MS, Slot};
use aspen_access::log_throttle::LogThrottle;
use aspen_access::tunneled::{Halves, Tunneled};
use idle::HeadTimer;

/// Time in which a connection that exceeds the connection limit must send its request's headers. It is short,
/// but enough for a health probe, which sends them at once.
const HTTP_PROBE_HEADER_TIMEOUT_MS: u64 = 2_000;

/// Idle time before the first TCP keep-alive probe, and the interval between later probes. The value is
/// etcd's. The probes close the idle connections of machines that are gone.
const TCP_KEEPALIVE_INTERVAL_MS: u64 = 30_000;

/// The bytes with which a client begins every HTTP/2 connection. This module reads all of them before it
/// passes the connection to hyper, so that the wait for them has a timeout.
const HTTP2_PREFACE: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of hyper's read buffer and write buffer for an HTTP/1.1 connection. hyper's default of 400 KiB is
/// more than the memory that the node reserves for a connection.
const HTTP1_BUFFER_MAX_BYTES: usize = 2 * HTTP_HEADER_MAX_BYTES;

/// Where clients' connections come from: the listening sockets, with their TLS settings, and the tunnels of
/// `aspen connect`.
pub struct ClientPort {
    listeners: Vec<ClientListener>,
    tls: Option<Tls>,
    tunneled: mpsc::Receiver<Tunneled>,
}

impl ClientPort {
    /// Creates the port. Also returns the channel through which the caller passes in connections from
    /// `aspen connect` tunnels.
    pub fn new(listeners: Vec<ClientListener>, tls: Option<Tls>) -> (Self, mpsc::Sender<Tunneled>) {
        let (sender, tunneled) = mpsc::channel(1);
        (Self { listeners, tls, tunneled }, sender)
    }
}

/// The state that the tasks of all connections share.
struct Server {
    api: Api,
    tls: Option<Tls>,
    backoff: Backoff,
    failed_handshakes: Mutex<LogThrottle>,
    late_handshakes: Mutex<LogThrottle>,
    withdrawn_certificates: Mutex<LogThrottle>,
    shutdown: CancellationToken,
}

/// Serves `api` until `shutdown`, and then gives the requests in flight a limited time to finish. A failure
/// on one connection ends only that connection.
pub fn serve(
    ClientPort { listeners, tls, mut tunneled }: ClientPort,
    api: Api,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _files = tls
            .clone()
            .map(|tls| AbortOnDropHandle::new(tokio::spawn(async move { tls.follow_files().await })));
        let server = Arc::new(Server {
            api,
            tls,
            backoff: Backoff::new(),
            failed_handshakes: Mutex::default(),
            late_handshakes: Mutex::default(),
            withdrawn_certificates: Mutex::default(),
            shutdown,
        });
        let slots = &server.api.shared.slots;
        let mut limits_hit = LimitsHit::default();
        let connections = TaskTracker::new();
        let mut incoming = futures::stream::select_all(listeners.into_iter().map(ClientListener::incoming));
        loop {
            let accepted = tokio::select! {
                () = server.shutdown.cancelled() => break,
                Some(accepted) = incoming.next() => accepted,
                Some(tunneled) = tunneled.recv() => {
                    connections.spawn(serve_tunneled(slots.admit_client(tunneled.key), tunneled, server.clone()));
                    continue;
                }
            };
            let (stream, addr) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    if !is_connection_error(&error) {
                        tracing::warn!(%error, "cannot accept an HTTP connection, retrying");
                        tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                    }
                    continue;
                }
            };
            let charge = server.api.charge_connection();
            let slot = match stream {
                _ if charge.is_none() => Some(slots.admit_for_probe()),
                Accepted::InProcess(_) => Some(ConnectionSlot::Granted { slot: None, unauthenticated: None }),
                _ => slots.admit(addr),
            };
            let Some(slot) = slot else {
                limits_hit.warn_of_closed(addr);
                continue;
            };
            if let ConnectionSlot::ForProbe(_) = slot {
                let limit = if charge.is_some() {
                    slots.limit_reached(addr)
                } else {
                    "no memory for more".to_owned()
                };
                limits_hit.warn_of_brief(&limit, addr);
            }
            let served = serve_in(slot, slots.origin(addr), stream, server.clone());
            connections.spawn(served.map(move |()| drop(charge)));
        }
        drop((incoming, tunneled));
        connections.close();
        connections.wait().await;
    })
}

/// Runs `work` until `shutdown` is cancelled, and returns `None` in that case. Unlike in
/// `run_until_cancelled`, the shutdown wins if both are ready.
async fn unless<F: Future>(shutdown: &CancellationToken, work: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        () = shutdown.cancelled() => None,
        output = work => Some(output),
    }
}

/// Whether an error of `accept` concerns only the new connection, and not the listener.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset
    )
}

/// Serves a connection from an `aspen connect` tunnel. Closes it instead if `slot` is `None` because the
/// connection limit is reached, or if the node has no memory for it.
async fn serve_tunneled(slot: Option<Slot>, Tunneled { halves, key, listen }: Tunneled, server: Arc<Server>) {
    let Some(_held) = slot.zip(server.api.charge_connection()) else { return };
    let known = Connection::new(SocketOwner::default(), None, false).over(Channel::Tunnel { key, listen });
    serve_http(halves, Arc::new(known), &server).await;
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let interval = Duration::from_millis(TCP_KEEPALIVE_INTERVAL_MS);
    system::limit_unsent_bytes(&socket);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(interval).with_interval(interval))?;
    stream.set_nodelay(true)
}

async fn serve_in(slot: ConnectionSlot, origin: Option<Origin>, stream: Accepted, server: Arc<Server>) {
    let caller = match &stream {
        Accepted::Tcp(tcp) | Accepted::PlainTcp(tcp) => configure(tcp).and_then(|()| SocketOwner::of(tcp)),
        Accepted::Unix(unix) | Accepted::Private(unix) => SocketOwner::of_unix(unix),
        Accepted::InProcess(_) => Ok(SocketOwner::this_process()),
    };
    let caller = match caller {
        Ok(caller) => caller,
        Err(error) => {
            tracing::debug!(%error, "an HTTP connection ended before its first byte");
            return;
        }
    };
    if matches!(stream, Accepted::Private(_)) && !may_use_private_socket(caller.user.get().copied()) {
        return;
    }
    // Without a token the Unix user decides who gets the keys. One who cannot be identified gets none.
    let access = &server.api.shared.api.access;
    if !access.needs_token() && !access.is_open_to_local_users() {
        caller.user().await.inspect_err(|error| tracing::debug!(%error, "cannot identify a caller")).ok();
    }
    match slot {
        ConnectionSlot::Granted { slot, unauthenticated } => {
            let mut known = Connection::new(caller, unauthenticated, false);
            known.origin = origin;
            serve_socket(stream, known, &server).await;
            drop(slot);
        }
        ConnectionSlot::ForProbe(given_up) => {
            let _frees_its_slot = given_up.clone().drop_guard();
            let mut known = Connection::new(caller, None, true);
            known.origin = origin;
            let operator_slot = known.operator_slot.clone();
            let mut served = pin!(serve_socket(stream, known, &server));
            if given_up.run_until_cancelled(served.as_mut()).await.is_none() && operator_slot.get().is_some()
            {
                served.await;
            }
        }
    }
}

async fn serve_socket(stream: Accepted, mut known: Connection, server: &Server) {
    known.node_has_tls = server.tls.is_some();
    let (halves, channel) = match (stream, &server.tls) {
        (Accepted::Tcp(stream), Some(tls)) => return serve_tls(stream, tls, known, server).await,
        (Accepted::Tcp(tcp) | Accepted::PlainTcp(tcp), _) => (box_halves(tcp.into_split()), Channel::Plain),
        (Accepted::Private(unix), _) => (box_halves(unix.into_split()), Channel::Private),
        (Accepted::Unix(unix), _) => (box_halves(unix.into_split()), Channel::Unix),
        (Accepted::InProcess(stream), _) => (box_halves(tokio::io::split(stream)), Channel::InProcess),
    };
    serve_http(halves, Arc::new(known.over(channel)), server).await;
}

fn box_halves(
    (read, write): (impl AsyncRead + Send + Unpin + 'static, impl AsyncWrite + Send + Unpin + 'static),
) -> Halves {
    (Box::new(read), Box::new(write))
}

async fn serve_tls(stream: TcpStream, tls: &Tls, known: Connection, server: &Server) {
    let Ok(addr) = stream.peer_addr() else { return };
    let handshake = Box::pin(tls.accept(stream, header_timeout(&known)));
    let (stream, certificate) = match unless(&server.shutdown, handshake).await {
        Some(Ok(accepted)) => accepted,
        Some(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
            let mut failed = lock_anyway(&server.failed_handshakes);
            if let Some(count) = failed.note(Instant::now()) {
                tracing::warn!(count, "a TLS handshake with {addr} failed: {error}");
            }
            return;
        }
        Some(Err(error)) if error.kind() == io::ErrorKind::TimedOut && !known.is_for_probe => {
            let mut late = lock_anyway(&server.late_handshakes);
            if let Some(count) = late.note(Instant::now()) {
                tracing::warn!(
                    count,
                    "a TLS handshake with {addr} timed out, so its connection was closed: check the CPU load of this node and of that client, and the network between them"
                );
            }
            return;
        }
        _ => return,
    };
    let known = Arc::new(known.over(Channel::Tls(certificate)));
    let served = serve_http(box_halves(tokio::io::split(stream)), known.clone(), server);
    let Channel::Tls(Some(certificate)) = &known.channel else { return served.await };
    tokio::select! {
        biased;
        reason = tls.withdrawn(certificate) => {
            let mut withdrawn = lock_anyway(&server.withdrawn_certificates);
            if let Some(count) = withdrawn.note(Instant::now()) {
                let name = certificate.name.escape_debug();
                tracing::warn!(count, "disconnected the client '{name}' at {addr}, which needs a new certificate: {reason}");
            }
        }
        () = served => {}
    }
}

fn header_timeout(known: &Connection) -> Duration {
    Duration::from_millis(if known.is_for_probe {
        HTTP_PROBE_HEADER_TIMEOUT_MS
    } else {
        limits::HTTP_HEADER_TIMEOUT_MS
    })
}

/// Reads until the bytes so far show whether the client speaks HTTP/2, and returns those bytes. If it does,
/// they include its SETTINGS.
async fn first_bytes(read: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut first = Vec::with_capacity(HTTP2_PREFACE.len());
    while first.iter().zip(&HTTP2_PREFACE).all(|(sent, expected)| sent == expected)
        && rotation::settings(&first).is_none()
        && read.read_buf(&mut first).await? > 0
    {}
    Ok(first)
}

async fn serve_http((mut read, write): Halves, known: Arc<Connection>, server: &Server) {
    let api = server.api.clone();
    let shutdown = &server.shutdown;
    let is_for_probe = known.is_for_probe;
    let header_timeout = header_timeout(&known);
    let first = unless(shutdown, tokio::time::timeout(header_timeout, first_bytes(&mut read))).await;
    let Some(Ok(Ok(mut first))) = first else { return };
    let is_http2 = first.starts_with(&HTTP2_PREFACE);
    let rotating = server.api.shared.api.service.as_ref().filter(|_| is_http2 && rotation::concerns(&first));
    if let Some(service) = rotating
        && unless(shutdown, rotation::enter(&service.replica, &mut read, &mut first)).await != Some(true)
    {
        return;
    }
    let mut beyond_limit = None;
    if is_http2 && is_for_probe {
        beyond_limit = server.backoff.admit(known.source(), &mut read, &mut first).await;
        if beyond_limit.is_none() {
            return;
        }
    }
    let read = Cursor::new(first).chain(read);
    let of_connection = known.clone();
    let ending = known.ending.get_or_init(|| shutdown.child_token()).clone();
    let limit = Arc::new(ResponseLimit { connection: known.clone(), is_http2, count: AtomicUsize::new(0) });
    let service = service_fn(move |request: Request<Incoming>| {
        let answer = api.clone().answer(of_connection.clone(), request.map(Body::new));
        let limit = (!of_connection.authenticated.is_cancelled()).then(|| limit.clone());
        answer.map(move |mut response| {
            if let Some(limit) = limit {
                limit.apply(response.headers_mut());
            }
            Ok::<_, Infallible>(response)
        })
    });
    let write = WriteTimeout::new(write, known.clone());
    if !is_http2 {
        let timer = HeadTimer::new(known.authenticated.clone());
        let stream = timer.observe(read, write);
        let connection = http1_builder(timer, &known).serve_connection(TokioIo::new(stream), service);
        return finish(connection, shutdown).await;
    }
    let throttled_until = (is_for_probe || known.is_unauthenticated()).then(|| known.authenticated.clone());
    let stream = tokio::io::join(http2::Reader::new(read, known.inflow.clone(), throttled_until), write);
    let memory = &server.api.shared.api.memory;
    let stream = TokioIo::new(CoalescingStream::new(stream, memory.stream_window_bytes));
    let (calls, running_calls) = Calls::new();
    let connection = http2::builder(calls, memory).serve_connection(stream, service);
    tokio::select! {
        // The order of the branches matters. `expiry` is first, so that it is polled before Tokio's
        // cooperative budget can run out. The connection is last, so that it sends the responses that the
        // calls have just produced.
        biased;
        () = expiry(&known, header_timeout) => {}
        Some(()) = OptionFuture::from(rotating.map(|it| rotation::leave(&it.replica, &ending).boxed())) => {}
        () = running_calls => {}
        () = finish(connection, &ending) => {}
    }
    if let Some(admitted) = &mut beyond_limit
        && !ending.is_cancelled()
    {
        admitted.note_closed_by_client();
    }
}

fn http1_builder(timer: HeadTimer, known: &Connection) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(timer)
        .header_read_timeout(header_timeout(known))
        .max_header_size(HTTP_HEADER_MAX_BYTES)
        .max_buf_size(HTTP1_BUFFER_MAX_BYTES)
        .keep_alive(!known.is_for_probe)
        // Some of etcd's clients find a header only in Go's spelling, such as `Content-Length`.
        .title_case_headers(true);
    builder
}

/// Serves a connection until it ends. After `shutdown`, its requests get [`limits::STOP_TIMEOUT_MS`] to
/// finish.
fn finish<C>(connection: C, shutdown: &CancellationToken) -> BoxFuture<'_, ()>
where
    C: GracefulConnection<Error: std::fmt::Display + Send> + Send + 'static,
{
    // Without the box, the compiler cannot prove that a connection over `Halves` is `Send`.
    Box::pin(async move {
        let mut connection = pin!(connection);
        let result = match unless(shutdown, connection.as_mut()).await {
            Some(result) => result,
            None => {
                connection.as_mut().graceful_shutdown();
                let bound = Duration::from_millis(limits::STOP_TIMEOUT_MS);
                tokio::time::timeout(bound, connection).await.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = result {
            tracing::debug!(%error, "an HTTP connection ended early");
        }
    })
}
