//! Retries requests to an S3 store, and limits how long each may take.
//!
//! # Invariants
//! - The time limit covers everything that an attempt waits for: DNS, a proxy, TLS and the response.
//! - A request with a large body gets extra time for the transfer, so that a short `--timeout` still works on
//!   a slow link.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use aspen_store::mutex::lock;
use tokio::time::Instant;

use crate::error::storage::Failure;

/// How long after a request's first failure it may still be retried, unless `--timeout` is given.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a request waits for an unresponsive store, unless `--timeout` is given. It allows for two
/// attempts at the slow request that completes a multipart upload.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The shortest time for which a request waits for the store, even if `--timeout` is shorter. It is enough to
/// open a connection through a proxy.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// Timeout for opening a connection, including its DNS lookup and its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after the first failed attempt. It doubles with each further failure, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(250);

/// Longest pause between two attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The slowest upload rate that the timeouts allow for in a single request. It is half of the total rate that
/// a large backup needs, because a multipart upload sends two parts at a time.
const RATE_MIN_BYTES_PER_S: f64 = 256.0 * 1024.0;

/// The value of `--timeout`, if given. The time limits of S3 requests are derived from it.
#[derive(Clone, Copy)]
pub(super) struct Limits(pub(super) Option<Duration>);

impl Limits {
    pub(super) fn stall(self) -> Duration {
        self.0.map_or(STALL_TIMEOUT, |timeout| timeout.max(STALL_TIMEOUT_MIN))
    }

    /// Returns the timeout for opening a connection. It is less than half of the request's timeout. That
    /// leaves time for a second attempt, and lets the error say that no connection was made.
    pub(super) fn connect(self) -> Duration {
        CONNECT_TIMEOUT.min(self.stall() / 5 * 2)
    }

    /// Repeats `attempt` while its failure is transient, until the time limit for retries is reached.
    pub(super) async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        self,
        activity: &Activity,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Failure> {
        let mut pause = BACKOFF_MIN;
        let mut deadline = None;
        let mut last = None;
        // Time that failed attempts may have spent on sending the body. It does not count against the
        // timeout.
        let mut sending = Duration::ZERO;
        loop {
            let began = Instant::now();
            let failure = match activity.unless_stalled(self.stall() + sending, attempt()).await {
                Some(Err(failure)) if failure.is_transient() => failure,
                Some(result) => return result,
                None => {
                    let stalled =
                        || Failure::Network(format!("it did not respond within {:?}", self.stall()));
                    return Err(last.unwrap_or_else(stalled));
                }
            };
            sending += began.elapsed().min(activity.transfer);
            let deadline = *deadline.get_or_insert_with(|| match self.0 {
                Some(timeout) => activity.last() + sending + timeout,
                None => Instant::now() + RETRY_TIMEOUT,
            });
            if Instant::now() + pause >= deadline {
                return Err(failure);
            }
            tokio::time::sleep(pause).await;
            (pause, last) = (BACKOFF_MAX.min(2 * pause), Some(failure));
        }
    }
}

/// The timeout state of one S3 request. The timeout restarts whenever the store shows progress, and is
/// extended by the time needed to send the request's body.
pub(super) struct Activity {
    /// When the request began, or when the store last showed that it is working on it.
    last: Mutex<Instant>,
    transfer: Duration,
}

impl Activity {
    pub(super) fn begin(body_bytes: usize) -> Self {
        let transfer = Duration::from_secs_f64(body_bytes as f64 / RATE_MIN_BYTES_PER_S);
        Self { last: Mutex::new(Instant::now()), transfer }
    }

    pub(super) fn record(&self) {
        *lock(&self.last) = Instant::now();
    }

    fn last(&self) -> Instant {
        *lock(&self.last)
    }

    async fn unless_stalled<T>(&self, limit: Duration, attempt: impl Future<Output = T>) -> Option<T> {
        let mut attempt = pin!(attempt);
        let limit = limit + self.transfer;
        while self.last().elapsed() < limit {
            if let Ok(done) = tokio::time::timeout_at(self.last() + limit, &mut attempt).await {
                return Some(done);
            }
        }
        None
    }
}
