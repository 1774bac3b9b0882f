//! Counts and limits the memory of what clients keep open: connections, calls, watches, and the bytes that
//! are buffered for them.
//!
//! This memory budget is called the open account, and a reservation in it is a charge. A charge succeeds or
//! fails at once, because a waiting call would take memory too. As the account fills, it refuses the lowest
//! [`Priority`] first. Each connection also has a small private allowance, so a client with a few small calls
//! is served however full the account is.
//!
//! # Invariants
//! - The sum of all charges stays within the account's capacity.
//! - Connections and streams may stay idle for ever, so new ones are refused early enough to leave memory for
//!   writes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_store::mutex::lock_anyway;
use axum::extract::Request;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::row::{Effect, Row};
use crate::server::connection::Connection;

/// The memory that is charged for each connection: its buffers, its task and `ALLOWANCE_BYTES`. An idle TLS
/// connection uses about three quarters of this.
pub(crate) const CONNECTION_BYTES: usize = 36 * 1024 + ALLOWANCE_BYTES;

/// The private memory that each connection may use even while the shared budget is full. It is enough for two
/// small calls, or a stream with a watch.
const ALLOWANCE_BYTES: usize = 16 * 1024;

/// The memory that is charged for each call in addition to its headers: its future, its HTTP/2 stream, and a
/// short body or reply.
pub(crate) const CALL_BYTES: usize = 7 * 1024;

/// The memory that a stream takes in addition to that of a call: its state, and a few short messages.
pub(crate) const STREAM_BYTES: usize = 6 * 1024;

/// Each of the four highest priorities has a memory reserve that lower priorities cannot use. Each reserve is
/// 1/N of the `OpenAccount`'s capacity, where N is this number, but at most `RESERVE_MAX_BYTES`.
const RESERVE_DIVISOR: usize = 64;

/// Maximum size of each priority's memory reserve, which lower priorities cannot use. It is enough for
/// thousands of calls.
const RESERVE_MAX_BYTES: usize = 16 * 1024 * 1024;

/// Optional buffers, which only improve speed, get 1/N of the `OpenAccount`'s capacity, where N is this
/// number.
const SPARE_DIVISOR: usize = 20;

/// Sets the rate limit on refused calls: the node allows `capacity_bytes / BYTES_PER_REFUSAL` refusals per
/// second. Refusals take memory too, because h2 keeps half a kilobyte for five seconds for each refused
/// stream.
const BYTES_PER_REFUSAL: usize = 20 * 1024;

/// The burst size of the rate limit on refused calls: the node may refuse at once as many calls as the rate
/// allows in this time. After such a burst, each further refusal pauses reading from the call's connection,
/// for up to about this long.
const REFUSAL_BURST: Duration = Duration::from_secs(2);

/// The priority of a memory charge. The higher it is, the fuller the `OpenAccount` may be for the charge to
/// succeed. The variants go from the lowest priority to the highest.
///
/// `Stream` and `Connection` must also stay within a lower limit, `idle_limit_bytes`, so they can be refused
/// before `Bulk`.
#[derive(Clone, Copy)]
pub(crate) enum Priority {
    /// Calls on a connection that has had no authorized request yet, or that exceeds the connection limit.
    Unauthenticated,
    /// Writes, and the buffered bytes of request bodies that are waiting. Both come in bursts and can be
    /// retried.
    Bulk,
    /// Streams, watches, and calls that wait for a lock.
    Stream,
    /// All other calls, such as reads, and the messages of streams.
    Call,
    Connection,
    /// A reply that has already been built, such as the metrics page.
    Reply,
}

/// The memory budget for what clients keep open: connections, calls, watches and their buffers. Clones share
/// the same budget.
#[derive(Clone)]
pub(crate) struct OpenAccount {
    used_bytes: Arc<AtomicUsize>,
    /// The part of `used_bytes` that has the priority `Bulk`.
    used_bulk_bytes: Arc<AtomicUsize>,
    used_spare_bytes: Arc<AtomicUsize>,
    /// The state of the rate limit on refused calls. Each refusal moves this time further into the future. If
    /// it is then more than `REFUSAL_BURST` ahead of now, reading from the refused call's connection is
    /// paused.
    refusals_end: Arc<Mutex<Instant>>,
    capacity_bytes: usize,
}

/// Reserved memory, counted against the `OpenAccount` or against a connection's private allowance. Dropping
/// it releases the bytes.
pub(crate) struct Charge {
    used_bytes: Arc<AtomicUsize>,
    used_bulk_bytes: Option<Arc<AtomicUsize>>,
    bytes: usize,
}

impl OpenAccount {
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        let refusals_end = Arc::new(Mutex::new(Instant::now()));
        Self {
            used_bytes: Arc::default(),
            used_bulk_bytes: Arc::default(),
            used_spare_bytes: Arc::default(),
            refusals_end,
            capacity_bytes,
        }
    }

    /// Reserves `bytes` of this budget. Returns `None` if that would exceed the limit for `priority`.
    pub(crate) fn try_charge(&self, priority: Priority, bytes: usize) -> Option<Charge> {
        let idle_max_bytes = self.idle_limit_bytes(priority) + self.used_bulk_bytes.load(Ordering::Relaxed);
        let mut charge =
            Charge::within(&self.used_bytes, bytes, self.limit_bytes(priority).min(idle_max_bytes))?;
        if let Priority::Bulk = priority {
            self.used_bulk_bytes.fetch_add(bytes, Ordering::Relaxed);
            charge.used_bulk_bytes = Some(self.used_bulk_bytes.clone());
        }
        Some(charge)
    }

    /// Reserves `bytes` for an optional buffer, or returns `None` if they do not fit. Optional buffers have a
    /// separate part of the budget, so they never cause a request to be refused.
    pub(crate) fn try_spare(&self, bytes: usize) -> Option<Charge> {
        Charge::within(&self.used_spare_bytes, bytes, self.capacity_bytes / SPARE_DIVISOR)
    }

    /// Reserves `bytes` of this budget or, if it is too full for `priority`, of the connection's small
    /// private allowance. Fails with `OpenFull` if neither has enough.
    pub(crate) fn charge(
        &self,
        connection: &Connection,
        priority: Priority,
        bytes: usize,
    ) -> Result<Charge, ApiError> {
        self.try_charge_for(connection, priority, bytes).ok_or_else(|| self.refuse(connection))
    }

    /// Like [`Self::charge`], for a caller that can wait. A failure does not count as a refusal.
    #[inline]
    pub(crate) fn try_charge_for(
        &self,
        connection: &Connection,
        priority: Priority,
        bytes: usize,
    ) -> Option<Charge> {
        self.try_charge(priority, bytes)
            .or_else(|| Charge::within(&connection.used_allowance_bytes, bytes, ALLOWANCE_BYTES))
    }

    /// Counts a refusal against the rate limit on refusals, and returns the `OpenFull` error. If the limit is
    /// exceeded, reading from `connection` is paused, because refusals take memory too.
    fn refuse(&self, connection: &Connection) -> ApiError {
        let per_second = u32::try_from(self.capacity_bytes / BYTES_PER_REFUSAL).unwrap_or(u32::MAX);
        let mut end = lock_anyway(&self.refusals_end);
        let now = Instant::now();
        *end = (*end).clamp(now, now + 2 * REFUSAL_BURST) + Duration::from_secs(1) / per_second;
        connection.inflow.pause_until(now + end.duration_since(now + REFUSAL_BURST));
        ApiError::OpenFull { max_bytes: self.capacity_bytes }
    }

    /// Reserves the memory for a call before its body is read: `CALL_BYTES` plus the size of its headers and
    /// URL.
    pub(crate) fn charge_call(
        &self,
        connection: &Connection,
        row: Row,
        request: &Request,
    ) -> Result<Charge, ApiError> {
        let priority = match row.effect {
            _ if connection.is_unauthenticated() || connection.is_for_probe => Priority::Unauthenticated,
            Effect::WritesKeys => Priority::Bulk,
            _ if row.may_idle => Priority::Stream,
            _ => Priority::Call,
        };
        let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        let head_bytes =
            fields.sum::<usize>() + request.uri().path_and_query().map_or(0, |target| target.as_str().len());
        self.charge(connection, priority, CALL_BYTES + head_bytes)
    }

    /// Returns the second limit that a charge of this priority must stay within, besides `limit_bytes`.
    /// Memory charged as `Priority::Bulk`, mostly writes, does not count towards it, so that a flood of
    /// writes does not lock out new connections.
    pub(crate) fn idle_limit_bytes(&self, priority: Priority) -> usize {
        match priority {
            Priority::Stream => self.limit_bytes(Priority::Bulk) - 3 * self.reserve_bytes(),
            Priority::Connection => self.limit_bytes(Priority::Bulk) - 2 * self.reserve_bytes(),
            _ => self.limit_bytes(priority),
        }
    }

    /// The charged memory that counts towards [`Self::idle_limit_bytes`].
    pub(crate) fn idle_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed).saturating_sub(self.used_bulk_bytes.load(Ordering::Relaxed))
    }

    fn limit_bytes(&self, priority: Priority) -> usize {
        let all_bytes = self.capacity_bytes - self.capacity_bytes / SPARE_DIVISOR;
        match priority {
            Priority::Unauthenticated => all_bytes / 3 * 2,
            _ => all_bytes - self.reserve_bytes() * (Priority::Reply as usize - priority as usize),
        }
    }

    fn reserve_bytes(&self) -> usize {
        RESERVE_MAX_BYTES.min(self.capacity_bytes / RESERVE_DIVISOR)
    }
}

impl Charge {
    /// Adds `bytes` to the counter `used_bytes`, and returns a `Charge` that subtracts them when dropped.
    /// Returns `None` if the counter would exceed `max_bytes`.
    pub(crate) fn within(used_bytes: &Arc<AtomicUsize>, bytes: usize, max_bytes: usize) -> Option<Self> {
        let add = |used: usize| Some(used + bytes).filter(|sum| *sum <= max_bytes);
        used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Self { used_bytes: used_bytes.clone(), used_bulk_bytes: None, bytes })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for counter in self.used_bulk_bytes.iter().chain([&self.used_bytes]) {
            counter.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use aspen_store::memory::MemorySizes;

    use super::Priority::{Bulk, Call, Reply, Stream};
    use super::*;

    #[test]
    fn a_flood_leaves_room_for_higher_priorities_and_for_the_allowance_of_each_connection() {
        let account = OpenAccount::new(MemorySizes::within(0).open_bytes);
        let [flooding, modest] =
            [(); 2].map(|()| Connection::new(crate::server::peer_uid::SocketOwner::default(), None, false));
        let fill = |connection, priority| {
            Vec::from_iter(std::iter::from_fn(|| account.charge(connection, priority, CALL_BYTES).ok()))
        };
        let priorities = [Bulk, Stream, Call, Priority::Connection, Reply];
        let floods = priorities.map(|priority| fill(&flooding, priority));
        assert!(floods.iter().all(|charges| charges.len() > 40));
        assert_eq!(fill(&modest, Bulk).len(), ALLOWANCE_BYTES / CALL_BYTES);
        drop(floods);
        assert_eq!(account.used_bytes.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_flood_of_refusals_pauses_a_connection() {
        let account = OpenAccount::new(1_000 * BYTES_PER_REFUSAL);
        let connection = Connection::new(crate::server::peer_uid::SocketOwner::default(), None, false);
        let pause_s_after = |count| {
            (0..count).for_each(|_| drop(account.refuse(&connection)));
            connection.inflow.take_pause().map(|until| (until - Instant::now()).as_secs())
        };
        assert_eq!([1_900, 1_200, 100_000].map(pause_s_after), [None, Some(1), Some(2)]);
    }

    #[test]
    fn four_gibibytes_hold_each_load_that_the_released_limits_allow() {
        let memory = MemorySizes::within(4 << 30);
        for (priority, bytes) in [
            (Priority::Connection, 32_768 * CONNECTION_BYTES),
            (Stream, (65_536 + 32_768) * (CALL_BYTES + STREAM_BYTES)),
            (Bulk, 4_096 * (CALL_BYTES + memory.stream_window_bytes + 16 * 1024)),
        ] {
            assert!(
                OpenAccount::new(memory.open_bytes).try_charge(priority, bytes).is_some(),
                "{bytes} bytes"
            );
        }
    }
}
