//! Closes connections on which no request was authorized.
//!
//! # Invariants
//! A client that has had a response gets notice before its connection is closed: `Connection: close` on
//! HTTP/1.1, and GOAWAY on HTTP/2. Otherwise a load balancer's next probe could cross the close, and be lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use hyper::header::{CONNECTION, HeaderMap, HeaderValue};

use super::connection::Connection;

/// An HTTP/2 connection is closed after this many responses if none of its requests was authorized. Such a
/// client might send requests without ever reading the responses.
const UNAUTHENTICATED_ANSWERS_MAX_COUNT: usize = 4_096;

/// Limits the responses on a connection until one of its requests is authorized.
pub(super) struct ResponseLimit {
    pub(super) connection: Arc<Connection>,
    pub(super) is_http2: bool,
    pub(super) count: AtomicUsize,
}

impl ResponseLimit {
    /// Counts the response that has these `headers`, and announces the close if it is the last one.
    pub(super) fn apply(&self, headers: &mut HeaderMap) {
        if self.connection.authenticated.is_cancelled() {
            return;
        }
        if !self.is_http2 {
            // HTTP/1.1 can announce a close only in a response, and this connection may not idle until the
            // next one.
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        } else if self.count.fetch_add(1, Ordering::Relaxed) >= UNAUTHENTICATED_ANSWERS_MAX_COUNT {
            self.connection.end_gracefully();
        }
    }
}

/// Closes an HTTP/2 connection after `timeout` if it may not idle (see `Connection::try_keep`) or exceeds the
/// node's connection limit. Calls that were already sent are answered. Never returns.
pub(super) async fn expiry(known: &Connection, timeout: Duration) {
    tokio::time::sleep(timeout).await;
    // Extend the timeout while a health call, such as a load balancer's watch, is in progress. Such a call
    // needs no token, so it never authenticates its connection.
    while !known.is_for_probe && known.has_health_call() && !known.try_keep() {
        tokio::time::sleep(timeout).await;
    }
    // Wait for the login that is in progress, if there is one. The semaphore is fair, so a later login cannot
    // prolong this wait.
    drop(known.login.acquire().await);
    if known.is_for_probe || !known.try_keep() {
        known.end_gracefully();
    }
    std::future::pending::<()>().await;
}
