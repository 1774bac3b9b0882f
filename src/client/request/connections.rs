//! The connections that a client keeps open between requests.
//!
//! Behind a load balancer, each connection to the same address can lead to a different member, and the client
//! cannot see which member that is. So to get away from a failed member, the client discards its entire
//! connection pool. Requests in flight keep their connections until they end.

use std::sync::Mutex;
use std::time::Duration;

use aspen_model::limits;
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};

use crate::in_process::MemberConnector;
use crate::mutex::lock;
use crate::session_pool::SESSION_SLOTS_MAX_COUNT;

/// Time after which the client closes an idle connection. It is shorter than the node's idle timeout, so that
/// the node does not close a connection on which the client has just sent a request.
const IDLE_TIMEOUT_MS: u64 = 5_000;

const _: () = assert!(IDLE_TIMEOUT_MS < limits::HTTP_HEADER_TIMEOUT_MS);

/// An HTTP client with its own connection pool. Clones share the connections.
pub(super) type Pool = legacy::Client<MemberConnector, Full<Bytes>>;

#[derive(Debug)]
pub(super) struct Connections {
    connector: MemberConnector,
    current: Mutex<Option<Pool>>,
}

impl Connections {
    pub(super) fn new(connector: MemberConnector) -> Self {
        Self { connector, current: Mutex::default() }
    }

    pub(super) fn current_pool(&self) -> Pool {
        let mut current = lock(&self.current);
        current.get_or_insert_with(|| self.empty_pool()).clone()
    }

    pub(super) fn empty_pool(&self) -> Pool {
        legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_millis(IDLE_TIMEOUT_MS))
            .pool_max_idle_per_host(SESSION_SLOTS_MAX_COUNT)
            .build(self.connector.clone())
    }

    /// Makes later requests use this pool, or an empty pool if it is `None`.
    pub(super) fn replace_pool(&self, pool: Option<Pool>) {
        *lock(&self.current) = pool;
    }
}
