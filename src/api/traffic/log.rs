//! A rate-limited log for one kind of request, such as slow or denied requests.
//!
//! The lines are logged at the info level. If they were warnings, any client could push the node's real
//! problems out of a support bundle.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use aspen_model::json::KeyName;

use super::lock_anyway;
use super::origin::{Address, Origin};

/// The length of the time window in which the number of logged lines is limited.
const WINDOW_MS: u64 = 10_000;

/// Maximum number of lines that are logged in each `WINDOW_MS`. It is far below the rate at which journald
/// drops a service's lines.
const LINES_MAX_COUNT: usize = 20;

/// Maximum number of lines about one client address in each `WINDOW_MS`, so that one client cannot crowd out
/// the others.
const LINES_OF_ADDRESS_MAX_COUNT: usize = 5;

#[derive(Debug, Default)]
pub(super) struct RequestLog(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    began: Option<Instant>,
    logged: Vec<Address>,
    omitted: u64,
}

/// What is logged of a request.
pub(super) struct Line<'a> {
    pub(super) origin: &'a Origin,
    pub(super) route: Option<&'a str>,
    pub(super) key: Option<&'a KeyName>,
    pub(super) lease: Option<i64>,
    pub(super) request_bytes: u64,
    pub(super) response_bytes: Option<u64>,
    pub(super) status: Option<u16>,
    pub(super) elapsed: Option<Duration>,
}

impl RequestLog {
    #[cold]
    pub(super) fn write(&self, message: &str, line: &Line<'_>) {
        let Some(omitted) = lock_anyway(&self.0).admit(line.origin.address) else { return };
        // Omit the request's size for authentication routes, because it would reveal the length of a
        // password.
        let may_have_password = line.route.is_some_and(|route| route.to_lowercase().contains("auth/"));
        tracing::info!(
            client = line.origin.client(),
            user = line.origin.user(),
            route = line.route,
            key = line.key.map(|key| key.bytes.escape_ascii().to_string()),
            lease = line.lease,
            request_bytes = (!may_have_password).then_some(line.request_bytes),
            response_bytes = line.response_bytes,
            status = line.status,
            elapsed_ms = line.elapsed.and_then(|elapsed| u64::try_from(elapsed.as_millis()).ok()),
            omitted = (omitted > 0).then_some(omitted),
            "{message}"
        );
    }
}

impl Window {
    /// Applies the rate limits to a line about `address`. Returns `None` if the line must be omitted.
    /// Otherwise returns how many lines were omitted since the last one that was logged.
    fn admit(&mut self, address: Address) -> Option<u64> {
        if self.began.is_none_or(|began| began.elapsed() >= Duration::from_millis(WINDOW_MS)) {
            self.began = Some(Instant::now());
            self.logged.clear();
        }
        let of_address = self.logged.iter().filter(|logged| **logged == address).count();
        if self.logged.len() >= LINES_MAX_COUNT || of_address >= LINES_OF_ADDRESS_MAX_COUNT {
            self.omitted += 1;
            return None;
        }
        self.logged.push(address);
        Some(std::mem::take(&mut self.omitted))
    }
}
