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

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_model::limits;
use axum::body::Body;
use futures::FutureExt;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use tokio::net::{TcpListener, TcpStream};
use tokio_io_timeout::TimeoutStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection::{Connection, ConnectionPlace, ConnectionPlaces};
use super::gathered::Gathered;
use super::socket_owner::SocketOwner;
use super::{Api, HTTP_HEADER_MAX_BYTES};
use crate::ACCEPT_RETRY_MS;
use crate::api::connection::HTTP_STRANGERS_OF_SOURCE_MAX_COUNT;
use crate::strangers::SeldomLine;

/// Time for the head of a probe's request. A probe sends it at once.
const HTTP_PROBE_HEADER_TIMEOUT_MS: u64 = 2_000;

/// Pause after which a silent HTTP/2 connection is asked whether its other end is there. It is closed if it does not say
/// so within as long again.
const HTTP2_PING_INTERVAL_MS: u64 = 10_000;

/// Requests and streams of one HTTP/2 connection. Programs open one connection for all that they do.
const HTTP2_STREAMS_MAX_COUNT: u32 = 10_000;

/// The bytes that begin every HTTP/2 connection. All of them are awaited here, where the wait has a limit.
const HTTP2_PREFACE: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Pause between two looks at a connection whose first bytes come one by one.
const PREFACE_POLL_INTERVAL_MS: u64 = 5;

/// Time in which the client must take some more of a reply.
const HTTP_WRITE_TIMEOUT_MS: u64 = 10_000;

/// Serves `api` on `listener` until `shutdown`; then finishes what is in work, within a bound. What
/// goes wrong on one connection ends that connection and nothing else.
pub async fn serve(listener: TcpListener, api: Api, shutdown: CancellationToken) {
    let mut places = ConnectionPlaces::default();
    let mut closed = SeldomLine::default();
    let connections = TaskTracker::new();
    while let Some(accepted) = unless(&shutdown, listener.accept()).await {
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
            connections.spawn(serve_in(place, stream, api.clone(), shutdown.clone()));
        } else if let Some(count) = closed.note(Instant::now()) {
            tracing::warn!(
                "one address has more HTTP connections without a token than the {HTTP_STRANGERS_OF_SOURCE_MAX_COUNT} that it may have: {count} more were closed, the last one from {addr}"
            );
        }
    }
    drop(listener);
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

async fn serve_in(place: ConnectionPlace, stream: TcpStream, api: Api, shutdown: CancellationToken) {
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
            serve_connection(stream, known, api, shutdown).await;
            drop(place);
        }
        ConnectionPlace::ForProbe(given_up) => {
            let known = Connection::new(caller, None, true);
            given_up.run_until_cancelled(serve_connection(stream, known, api, shutdown)).await;
        }
    }
}

/// Whether a client speaks HTTP/2. Its first bytes are looked at, and stay where they are.
async fn speaks_http2(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0; HTTP2_PREFACE.len()];
    loop {
        let length = stream.peek(&mut first).await?;
        if length == 0 || first[..length] != HTTP2_PREFACE[..length] {
            return Ok(false);
        }
        if length == first.len() {
            return Ok(true);
        }
        tokio::time::sleep(Duration::from_millis(PREFACE_POLL_INTERVAL_MS)).await;
    }
}

async fn serve_connection(stream: TcpStream, known: Connection, api: Api, shutdown: CancellationToken) {
    let is_for_probe = known.is_for_probe;
    let header_timeout_ms =
        if is_for_probe { HTTP_PROBE_HEADER_TIMEOUT_MS } else { limits::HTTP_HEADER_TIMEOUT_MS };
    let header_timeout = Duration::from_millis(header_timeout_ms);
    let preface = unless(&shutdown, tokio::time::timeout(header_timeout, speaks_http2(&stream))).await;
    let Some(Ok(Ok(is_http2))) = preface else { return };
    let known = Arc::new(known);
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
        return finish(connection, &shutdown).await;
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
async fn finish<C>(connection: C, shutdown: &CancellationToken)
where
    C: GracefulConnection<Error: std::fmt::Display>,
{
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
}
