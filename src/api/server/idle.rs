//! Lets an authenticated HTTP/1.1 connection idle between requests, as etcd does.
//!
//! hyper has a single timeout that covers both the idle time and the arrival of the next request's headers.
//! This module gives hyper a timer for that timeout which does not start while an authenticated connection is
//! idle.
//!
//! # Invariants
//! * On an unauthenticated connection, the timeout covers the idle time and the headers together.
//! * On an authenticated connection, the timeout starts with the first byte that arrives after the last
//!   response.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{InspectReader, InspectWriter};
use tokio_util::sync::CancellationToken;

/// The timer that hyper uses to time out the arrival of request headers on one connection. It does not run
/// while an authenticated connection is idle. hyper's HTTP/1 server uses its timer for nothing else.
#[derive(Clone)]
pub(super) struct HeadTimer(Arc<State>);

struct State {
    authenticated: CancellationToken,
    /// Whether bytes were read since the last write.
    is_receiving: AtomicBool,
}

impl HeadTimer {
    /// Creates the timer for a new connection. Once the token `authenticated` is cancelled, the connection's
    /// idle time no longer counts toward the timeout.
    pub(super) fn new(authenticated: CancellationToken) -> Self {
        Self(Arc::new(State { authenticated, is_receiving: AtomicBool::new(true) }))
    }

    /// Joins `read` and `write` into one stream that reports each read and write to this timer. hyper must
    /// use that stream, so that the timer knows when the connection is idle.
    pub(super) fn observe<R: AsyncRead, W: AsyncWrite>(
        &self,
        read: R,
        write: W,
    ) -> impl AsyncRead + AsyncWrite + use<R, W> {
        let (on_read, on_write) = (self.0.clone(), self.0.clone());
        tokio::io::join(
            InspectReader::new(read, move |_: &[u8]| on_read.is_receiving.store(true, Ordering::Relaxed)),
            InspectWriter::new(write, move |_: &[u8]| on_write.is_receiving.store(false, Ordering::Relaxed)),
        )
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, timeout: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(HeadTimeout { state: self.0.clone(), timeout, running: None })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}

struct HeadTimeout {
    state: Arc<State>,
    timeout: Duration,
    running: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl Sleep for HeadTimeout {}

impl Future for HeadTimeout {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { state, timeout, running } = self.get_mut();
        let is_idle = running.is_none() && !state.is_receiving.load(Ordering::Relaxed);
        if is_idle && state.authenticated.is_cancelled() {
            // No waker is needed here. The socket wakes the task when bytes arrive, and hyper polls this
            // timer again after each read that leaves the headers incomplete.
            return Poll::Pending;
        }
        running.get_or_insert_with(|| Box::pin(tokio::time::sleep(*timeout))).as_mut().poll(context)
    }
}
