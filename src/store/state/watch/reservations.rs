//! Reserves the memory for events from the history, once for all watches that send the same long value.
//!
//! Those watches get the memory at the same time. If their clients do not read, their streams stall and are reset at the same time too.
//!
//! # Invariants
//! A watch that shares a reservation holds at most `UNCOUNTED_EVENTS_MAX_BYTES` of events that are its own. Encoders must
//! not copy more than that of a long value, unless they charge the copy.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use aspen_model::ReplyShare;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use tokio::time::Instant;

use super::UNCOUNTED_EVENTS_MAX_BYTES;
use super::history::Changed;
use crate::memory::fair_queue::{FairQueue, Flow};
use crate::mvcc::encoding::ChangeId;

/// Time after which a watch that gets no memory reads again, and so learns of a compaction.
const MEMORY_WAIT_MS: u64 = 30_000;

/// Time for which more watches may join a granted reservation. A steady flow of them could otherwise keep it for ever.
const JOINABLE_MS: u64 = 2_000;

/// Waits for the memory, and returns it with the time of the grant. Returns `None` if the wait times out.
type Grant = BoxFuture<'static, Option<(ReplyShare, Instant)>>;

/// Holds a place in the queue, and then the memory, until its last clone is dropped.
pub(super) type Reservation = Shared<Grant>;

/// The reservations that more watches may join, by change and by the bytes of its long keys and values. Those bytes are part of the map's
/// key because some watches also hold the previous value.
#[derive(Default)]
pub(super) struct Reservations(Mutex<BTreeMap<(ChangeId, usize), WeakShared<Grant>>>);

impl Reservations {
    /// Begins or joins the reservation for these changes. Returns `None` if they are too small to need one.
    pub(super) fn reserve(&self, memory: &FairQueue, flow: Flow, changes: &[Changed]) -> Option<Reservation> {
        let bytes: usize = changes.iter().map(Changed::bytes).sum();
        let last = changes.last().filter(|_| bytes > UNCOUNTED_EVENTS_MAX_BYTES)?;
        let own = grant(memory.clone(), flow, bytes).boxed().shared();
        if bytes - last.shared_bytes() > UNCOUNTED_EVENTS_MAX_BYTES {
            return Some(own);
        }
        let name = (last.at, last.shared_bytes());
        let mut joinable = self.0.lock().expect("no code panics while it holds this lock");
        joinable.retain(|_, other| other.upgrade().is_some_and(|other| is_joinable(&other)));
        let reservation = joinable.get(&name).and_then(WeakShared::upgrade).unwrap_or(own);
        joinable.extend(reservation.downgrade().map(|weak| (name, weak)));
        Some(reservation)
    }
}

async fn grant(memory: FairQueue, flow: Flow, bytes: usize) -> Option<(ReplyShare, Instant)> {
    let permit = memory.acquire(flow, bytes, Duration::from_millis(MEMORY_WAIT_MS)).await?;
    Some((ReplyShare::new(permit), Instant::now()))
}

fn is_joinable(reservation: &Reservation) -> bool {
    reservation.peek().is_none_or(|granted| {
        granted.as_ref().is_some_and(|(_, at)| at.elapsed() < Duration::from_millis(JOINABLE_MS))
    })
}
