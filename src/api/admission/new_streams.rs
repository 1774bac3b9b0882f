//! Slows down the clients whose new stream or watch does not fit in the open account, and logs the shortage.
//!
//! etcd's Go client opens a refused watch stream again within 100 ms. It logs in again, and creates all
//! watches of the stream again. So only a late refusal keeps such clients from using up the node's CPU time.
//!
//! # Invariants
//! A call waits here only while it holds a charge.

use std::sync::Mutex;
use std::time::Duration;

use aspen_store::mutex::lock_anyway;
use tokio::time::Instant;

use super::open::{Charge, Priority};
use crate::Shared;
use crate::error::ApiError;
use crate::row::Row;
use crate::server::connection::Connection;

/// How long a new stream is held before it is refused. It is short, because another member may have memory,
/// and a lease may depend on the stream.
pub(crate) const NEW_STREAM_WAIT_MS: u64 = 1_000;

/// How long a new watch waits for memory before its stream is ended. It outlasts a burst of other calls.
pub(crate) const NEW_WATCH_WAIT_MS: u64 = 5_000;

/// Time between two attempts to charge a waiting stream or watch. Notifying the waiters instead would cost
/// every call.
const CHARGE_INTERVAL_MS: u64 = 100;

/// The memory of a refusal that is held back: its HTTP/2 stream, its response and a timer.
const HELD_REFUSAL_BYTES: usize = 3 * 1024;

/// A shortage is logged again only after all streams and watches have fitted for this long.
const SHORTAGE_GAP_MS: u64 = 600_000;

/// The last time at which a stream or a watch did not fit.
#[derive(Default)]
pub(crate) struct StreamShortage(Mutex<Option<Instant>>);

impl StreamShortage {
    fn note(&self) {
        let previous = lock_anyway(&self.0).replace(Instant::now());
        if previous.is_none_or(|at| at.elapsed() >= Duration::from_millis(SHORTAGE_GAP_MS)) {
            tracing::warn!(
                "the node has no memory for more watches and streams, so it delays new ones and then refuses them. \
                 If this lasts, give the node more memory, or spread the clients over more members"
            );
        }
    }
}

impl Shared {
    /// Reserves `bytes` for a new stream or watch. Fails with `OpenFull` if they do not fit within `wait_ms`.
    pub(crate) async fn await_stream_charge(
        &self,
        connection: &Connection,
        bytes: usize,
        wait_ms: u64,
    ) -> Result<Charge, ApiError> {
        for _ in 0..wait_ms / CHARGE_INTERVAL_MS {
            if let Some(charge) = self.open.try_charge_for(connection, Priority::Stream, bytes) {
                return Ok(charge);
            }
            self.stream_shortage.note();
            tokio::time::sleep(Duration::from_millis(CHARGE_INTERVAL_MS)).await;
        }
        self.open.charge(connection, Priority::Stream, bytes)
    }

    /// Returns the wait before a call that got no memory at all is refused. Only the streams and lock waits
    /// of admitted clients are held, and only if the memory for optional buffers covers them.
    pub(crate) fn refusal_delay(
        &self,
        connection: &Connection,
        row: Row,
    ) -> impl Future<Output = ()> + use<> {
        let charge = if row.may_idle && !connection.is_unauthenticated() && !connection.is_for_probe {
            self.stream_shortage.note();
            self.open.try_spare(HELD_REFUSAL_BYTES)
        } else {
            None
        };
        async move {
            if let Some(_charge) = charge {
                tokio::time::sleep(Duration::from_millis(NEW_STREAM_WAIT_MS)).await;
            }
        }
    }
}
