//! The accept loop: connections in, each with a bound on everything that it can wait for.
//!
//! # Invariants
//! What bounds a slow or a silent client, from the first byte to the last:
//! * connections: see [`super::connection`],
//! * a request's head: `HTTP_HEADER_MAX_BYTES`,
//! * its arrival, and idling between requests: [`limits::HTTP_HEADER_TIMEOUT_MS`],
//! * a request's body and the work on it: [`limits::HTTP_REQUEST_TIMEOUT_MS`],
//! * with HTTP/2, which clients of etcd keep open and silent: an answer to a ping each `HTTP2_PING_INTERVAL_MS`, and a
//!   request that was let in within [`limits::HTTP_HEADER_TIMEOUT_MS`] where a stranger opened the connection,
//! * taking a reply: some of it each `HTTP_WRITE_TIMEOUT_MS`; with HTTP/2, some of each reply that holds memory,
//! * stopping: [`limits::STOP_TIMEOUT_MS`] for what is in work, then the connection is cut.
//!
//! Bytes that are no HTTP are answered with a bare 400 and the end of the connection.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use aspen_model::{PublicKey, limits};
use axum::body::Body;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio_io_timeout::TimeoutStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::connection::{Channel, Connection, ConnectionPlace, ConnectionPlaces};
use super::gathered::Gathered;
use super::socket_owner::SocketOwner;
use super::tls::Tls;
use super::{Api, HTTP_HEADER_MAX_BYTES};
use crate::ACCEPT_RETRY_MS;
use crate::api::connection::HTTP_STRANGERS_OF_SOURCE_MAX_COUNT;
use crate::strangers::{Place, SeldomLine};

/// Time for the head of a probe's request. A probe sends it at once.
const HTTP_PROBE_HEADER_TIMEOUT_MS: u64 = 2_000;

/// Pause after which a silent HTTP/2 connection is asked whether its other end is there. It is closed if it does not say
/// so within as long again.
const HTTP2_PING_INTERVAL_MS: u64 = 10_000;

/// Requests and streams of one HTTP/2 connection. Programs open one connection for all that they do.
const HTTP2_STREAMS_MAX_COUNT: u32 = 10_000;

/// The bytes that begin every HTTP/2 connection. All of them are awaited here, where the wait has a limit.
const HTTP2_PREFACE: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Time in which the client must take some more of a reply.
const HTTP_WRITE_TIMEOUT_MS: u64 = 10_000;

/// Connections that may wait to be accepted. The default of 128 overflows when the clients of a dead member all arrive at
/// once, and each dropped one waits a second before it tries again.
const BACKLOG_MAX_COUNT: u32 = 4_096;

/// The two directions of a connection, whatever carries it.
pub type Halves = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

/// A connection that came through `aspen connect`.
pub struct Tunneled {
    /// Its bytes.
    pub halves: Halves,
    /// The key of the client.
    pub key: PublicKey,
    /// The address at which programs reach that client.
    pub listen: SocketAddr,
}

/// The sources of connections.
pub struct ClientPort {
    listener: TcpListener,
    tls: Option<Tls>,
    tunneled: mpsc::Receiver<Tunneled>,
}

impl ClientPort {
    /// Opens a socket for clients.
    ///
    /// # Errors
    /// If the address cannot be used.
    pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
        let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(addr)?;
        socket.listen(BACKLOG_MAX_COUNT)
    }

    /// Returns the port, and the sender for connections that come through tunnels.
    pub fn new(listener: TcpListener, tls: Option<Tls>) -> (Self, mpsc::Sender<Tunneled>) {
        let (sender, tunneled) = mpsc::channel(1);
        (Self { listener, tls, tunneled }, sender)
    }
}

/// The state that the tasks of all connections share.
struct Server {
    api: Api,
    tls: Option<Tls>,
    failed_handshakes: Mutex<SeldomLine>,
    shutdown: CancellationToken,
}

/// Serves `api` until `shutdown`; then finishes what is in work, within a bound. A failure on one connection ends that
/// connection and nothing else.
pub async fn serve(
    ClientPort { listener, tls, mut tunneled }: ClientPort,
    api: Api,
    shutdown: CancellationToken,
) {
    let _files =
        tls.clone().map(|tls| AbortOnDropHandle::new(tokio::spawn(async move { tls.follow_files().await })));
    let server = Arc::new(Server { api, tls, failed_handshakes: Mutex::default(), shutdown });
    let mut places = ConnectionPlaces::default();
    let mut closed = SeldomLine::default();
    let connections = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            () = server.shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
            Some(tunneled) = tunneled.recv() => {
                connections.spawn(serve_tunneled(places.admit_client(tunneled.key), tunneled, server.clone()));
                continue;
            }
        };
        let (stream, addr) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !is_connection_error(&error) {
                    tracing::warn!(%error, "cannot accept an HTTP connection, trying again");
                    tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                }
                continue;
            }
        };
        if let Some(place) = places.admit(addr) {
            connections.spawn(serve_in(place, stream, server.clone()));
        } else if let Some(count) = closed.note(Instant::now()) {
            tracing::warn!(
                "one address has more HTTP connections without a token than the {HTTP_STRANGERS_OF_SOURCE_MAX_COUNT} that it may have: {count} more were closed, the last one from {addr}"
            );
        }
    }
    drop((listener, tunneled));
    connections.close();
    connections.wait().await;
}

/// What `work` gives, or nothing once `shutdown` is asked for.
async fn unless<F: Future>(shutdown: &CancellationToken, work: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        () = shutdown.cancelled() => None,
        output = work => Some(output),
    }
}

/// Errors of the connection that was to be accepted, not of accepting.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset
    )
}

/// Without a place, the connection is closed.
async fn serve_tunneled(
    place: Option<Place>,
    Tunneled { halves, key, listen }: Tunneled,
    server: Arc<Server>,
) {
    let Some(_place) = place else { return };
    let known = Connection::new(SocketOwner::default(), None, false).over(Channel::Tunnel { key, listen });
    serve_http(halves, Arc::new(known), &server).await;
}

async fn serve_in(place: ConnectionPlace, stream: TcpStream, server: Arc<Server>) {
    let caller = match stream.set_nodelay(true).and_then(|()| SocketOwner::of(&stream)) {
        Ok(caller) => caller,
        Err(error) => {
            tracing::debug!(%error, "an HTTP connection ended before its first byte");
            return;
        }
    };
    match place {
        ConnectionPlace::Placed { place, stranger } => {
            let known = Connection::new(caller, stranger, false);
            serve_socket(stream, known, &server).await;
            drop(place);
        }
        ConnectionPlace::ForProbe(given_up) => {
            let known = Connection::new(caller, None, true);
            given_up.run_until_cancelled(serve_socket(stream, known, &server)).await;
        }
    }
}

async fn serve_socket(stream: TcpStream, known: Connection, server: &Server) {
    let Some(tls) = &server.tls else {
        let (read, write) = stream.into_split();
        return serve_http((Box::new(read), Box::new(write)), Arc::new(known), server).await;
    };
    let Ok(addr) = stream.peer_addr() else { return };
    let handshake = tokio::time::timeout(header_timeout(&known), Box::pin(tls.accept(stream)));
    let (stream, certificate) = match unless(&server.shutdown, handshake).await {
        Some(Ok(Ok(accepted))) => accepted,
        Some(Ok(Err(error))) if error.kind() == io::ErrorKind::InvalidData => {
            let mut failed = server.failed_handshakes.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(count) = failed.note(Instant::now()) {
                tracing::warn!(count, "a TLS handshake with {addr} failed: {error}");
            }
            return;
        }
        _ => return,
    };
    let (known, (read, write)) = (Arc::new(known.over(Channel::Tls(certificate))), tokio::io::split(stream));
    let served = serve_http((Box::new(read), Box::new(write)), known.clone(), server);
    let Channel::Tls(Some(certificate)) = &known.channel else { return served.await };
    tokio::select! {
        biased;
        () = tls.withdrawn(certificate) => tracing::debug!("a connection ends, whose certificate is no longer admitted"),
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

/// Reads until the first bytes show whether the client speaks HTTP/2.
async fn first_bytes(read: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut first = Vec::with_capacity(HTTP2_PREFACE.len());
    while first.len() < HTTP2_PREFACE.len()
        && HTTP2_PREFACE.starts_with(&first)
        && read.read_buf(&mut first).await? > 0
    {}
    Ok(first)
}

async fn serve_http((mut read, write): Halves, known: Arc<Connection>, server: &Server) {
    let (api, shutdown) = (server.api.clone(), &server.shutdown);
    let (is_for_probe, header_timeout) = (known.is_for_probe, header_timeout(&known));
    let first = unless(shutdown, tokio::time::timeout(header_timeout, first_bytes(&mut read))).await;
    let Some(Ok(Ok(first))) = first else { return };
    let is_http2 = first.starts_with(&HTTP2_PREFACE);
    let stream = tokio::io::join(Cursor::new(first).chain(read), write);
    let of_connection = known.clone();
    // The future is boxed once, so that hyper and Tokio move a pointer and not kilobytes.
    let service = service_fn(move |request: Request<Incoming>| {
        Box::pin(api.clone().answer(of_connection.clone(), request.map(Body::new))).never_error()
    });
    let mut stream = TimeoutStream::new(stream);
    let write_timeout = Duration::from_millis(HTTP_WRITE_TIMEOUT_MS);
    stream.set_write_timeout(Some(write_timeout));
    let stream = Box::pin(stream);
    if !is_http2 {
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(header_timeout)
            .max_header_size(HTTP_HEADER_MAX_BYTES)
            .keep_alive(!is_for_probe)
            .serve_connection(TokioIo::new(stream), service);
        return finish(connection, shutdown).await;
    }
    if is_for_probe {
        return;
    }
    let ping_interval = Duration::from_millis(HTTP2_PING_INTERVAL_MS);
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(ping_interval)
        .keep_alive_timeout(ping_interval)
        .max_concurrent_streams(HTTP2_STREAMS_MAX_COUNT)
        .max_header_list_size(u32::try_from(HTTP_HEADER_MAX_BYTES).expect("it is some kilobytes"))
        .serve_connection(TokioIo::new(Gathered::new(stream)), service);
    // The others idle for as long as they like.
    let let_in = async {
        tokio::time::sleep(header_timeout).await;
        if !known.is_strangers() {
            std::future::pending::<()>().await;
        }
    };
    // Requests in work on the same connection get the time that they have when the node stops.
    let ending = shutdown.child_token();
    let replies_are_taken = async {
        while known.untaken.next_turn() {
            tokio::time::sleep(write_timeout).await;
        }
        tracing::debug!("an HTTP/2 connection ends, whose client leaves a reply untaken");
        ending.cancel();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = finish(connection, &ending) => {}
        () = replies_are_taken => {}
        () = let_in => tracing::debug!("an HTTP/2 connection was closed, on which no request was let in"),
    }
}

/// Serves a connection to its end, or for some time more once `shutdown` is asked for.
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
