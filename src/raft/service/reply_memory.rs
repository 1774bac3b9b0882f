//! Memory for replies, so that many large ones at once, or clients that are slow to take theirs, do not use up the node's.
//!
//! A reply holds memory for the bytes that it has, until they are sent. If there is too little, requests wait in order.
//! Small replies have a pool of their own, so they never wait behind large ones.
//!
//! # Invariants
//! A request that holds memory of one of these pools does not wait for more of the same pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aspen_model::{KvError, RangeResponse, ReplyShare, Request, limits};
use aspen_store::memory::MemorySizes;
use aspen_store::state::query::FIRST_STEP_MAX_BYTES;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory that an operation of a transaction takes from its decoding until its reply is sent: its request, its listing and
/// its response. An element of any other list in a request counts the same.
const OPERATION_BYTES: usize = 1_024;

/// Operations of a request that hold no memory that is counted. A write of Kubernetes has three.
pub const UNCOUNTED_OPERATIONS_MAX_COUNT: usize = 8;

/// Operations of a request that does not wait behind larger ones. A flat transaction within etcd's default limits has fewer.
pub const FEW_OPERATIONS_MAX_COUNT: usize = 512;

/// Time that a request waits for memory. A client that takes nothing of its reply loses its connection sooner.
const WAIT_MS: u64 = 28_000;

const _: () = assert!(WAIT_MS + limits::REQUEST_TIMEOUT_MS < limits::HTTP_REQUEST_TIMEOUT_MS);

/// The memory of one node.
#[derive(Debug)]
pub struct ReplyMemory {
    pub(crate) small: Pool,
    pub(crate) large: Pool,
    pub(crate) kept_chunks: Pool,
    whole_writes: Pool,
    pub(crate) workspaces: Pool,
    pub(crate) workspace_bytes: usize,
    few_operations: Pool,
    many_operations: Pool,
}

#[derive(Debug)]
pub(crate) struct Pool {
    free: Arc<Semaphore>,
    max_bytes: usize,
    waiting: AtomicUsize,
    /// Requests that have got their memory after a wait.
    served: AtomicUsize,
}

/// Memory that is held until this is dropped.
#[derive(Debug)]
pub struct Reserved(OwnedSemaphorePermit);

/// Counts a request as waiting until it is dropped.
struct Waiting<'p>(&'p AtomicUsize);

impl Default for ReplyMemory {
    fn default() -> Self {
        Self::new(&MemorySizes::LARGEST)
    }
}

impl ReplyMemory {
    pub(crate) fn new(sizes: &MemorySizes) -> Self {
        Self {
            small: Pool::new(sizes.small_replies_bytes),
            large: Pool::new(sizes.large_replies_bytes),
            kept_chunks: Pool::new(sizes.kept_chunks_bytes),
            whole_writes: Pool::new(sizes.whole_writes_bytes),
            few_operations: Pool::new(sizes.few_operations_bytes),
            many_operations: Pool::new(sizes.many_operations_bytes),
            workspaces: Pool::new(2 * sizes.workspace_bytes),
            workspace_bytes: sizes.workspace_bytes,
        }
    }

    /// Reserves the most that the reply to a write may hold, if that holds all of its keys. It must be called before the
    /// write is proposed.
    ///
    /// # Errors
    /// [`KvError::RepliesFull`] if memory stays short.
    pub async fn reserve_for_write(&self, request: &Request) -> Result<Option<Reserved>, KvError> {
        match request.reads() && !request.may_defer_keys {
            true => self.whole_writes.reserve(limits::TXN_READ_MAX_BYTES).await.map(Some),
            false => Ok(None),
        }
    }

    /// Reserves memory for the operations of a request and for their responses. It must be called before they are decoded.
    ///
    /// # Errors
    /// [`KvError::RepliesFull`] if memory stays short.
    pub async fn reserve_operations(&self, count: usize) -> Result<Option<Reserved>, KvError> {
        if count <= UNCOUNTED_OPERATIONS_MAX_COUNT {
            return Ok(None);
        }
        let pool =
            if count <= FEW_OPERATIONS_MAX_COUNT { &self.few_operations } else { &self.many_operations };
        // Writes hold this memory while they wait for their turn, so a burst may take long.
        let mut served = pool.served.load(Ordering::Relaxed);
        let has_progressed = move || {
            let before = std::mem::replace(&mut served, pool.served.load(Ordering::Relaxed));
            served != before
        };
        pool.reserve_while(count.saturating_mul(OPERATION_BYTES), has_progressed).await.map(Some)
    }

    /// Holds memory for a page that was read already.
    ///
    /// # Errors
    /// [`KvError::RepliesFull`] if memory stays short.
    pub async fn hold_page(&self, page: &RangeResponse) -> Result<ReplyShare, KvError> {
        let bytes = page.encoded_len();
        let pool = if bytes <= FIRST_STEP_MAX_BYTES { &self.small } else { &self.large };
        Ok(pool.reserve(bytes).await?.keep(bytes))
    }

    /// Whether a request is waiting for memory.
    pub(crate) fn is_short(&self) -> bool {
        let pools = [
            &self.small,
            &self.large,
            &self.whole_writes,
            &self.workspaces,
            &self.few_operations,
            &self.many_operations,
        ];
        pools.iter().any(|pool| pool.waiting.load(Ordering::Relaxed) > 0)
    }
}

impl Pool {
    fn new(max_bytes: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(max_bytes)),
            max_bytes,
            waiting: AtomicUsize::new(0),
            served: AtomicUsize::new(0),
        }
    }

    /// Reserves memory if it is free and no other request waits for it.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reserved> {
        self.free.clone().try_acquire_many_owned(self.permits(bytes)).ok().map(Reserved)
    }

    /// Reserves memory after the requests that came earlier.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Reserved, KvError> {
        self.reserve_while(bytes, || false).await
    }

    /// The same, but after each timeout it asks whether to wait on.
    async fn reserve_while(
        &self,
        bytes: usize,
        mut waits_on: impl FnMut() -> bool,
    ) -> Result<Reserved, KvError> {
        if let Some(reserved) = self.try_reserve(bytes) {
            return Ok(reserved);
        }
        let _waiting = Waiting::among(&self.waiting);
        // Boxed, so that the requests that need not wait carry neither this nor a timer.
        let mut acquiring = Box::pin(self.free.clone().acquire_many_owned(self.permits(bytes)));
        loop {
            match Box::pin(tokio::time::timeout(Duration::from_millis(WAIT_MS), &mut acquiring)).await {
                Ok(acquired) => {
                    self.served.fetch_add(1, Ordering::Relaxed);
                    return Ok(Reserved(acquired.expect("the semaphore is never closed")));
                }
                Err(_) if waits_on() => {}
                Err(_) => return Err(KvError::RepliesFull { max_bytes: self.max_bytes }),
            }
        }
    }

    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.max_bytes)).expect("a pool's size fits 32 bits")
    }
}

impl<'p> Waiting<'p> {
    fn among(waiting: &'p AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        metrics::gauge!("aspen_replies_waiting").increment(1);
        Self(waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
        metrics::gauge!("aspen_replies_waiting").decrement(1);
    }
}

impl Reserved {
    /// Releases all but so many bytes. Those are held until the share is dropped.
    pub fn keep(mut self, bytes: usize) -> ReplyShare {
        drop(self.0.split(self.0.num_permits().saturating_sub(bytes)));
        ReplyShare::new(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const REPLIES_MAX_BYTES: usize = MemorySizes::LARGEST.large_replies_bytes;

    #[tokio::test(start_paused = true)]
    async fn large_replies_wait_in_order_and_small_ones_pass_them() {
        let memory = ReplyMemory::default();
        let all = memory.large.reserve(REPLIES_MAX_BYTES).await.unwrap();
        let (mut first, mut second) = (pin!(memory.large.reserve(1_000)), pin!(memory.large.reserve(1)));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending() && memory.is_short());
        assert!(memory.small.try_reserve(1_000).is_some());

        let share = all.keep(REPLIES_MAX_BYTES - 999);
        assert!(poll!(&mut second).is_pending(), "there is enough for it, but the first one came earlier");
        drop(share);
        assert!(first.await.is_ok() && second.await.is_ok() && !memory.is_short());
    }

    #[tokio::test(start_paused = true)]
    async fn operations_wait_for_as_long_as_others_are_served() {
        let memory = &ReplyMemory::default();
        let hold_all = |time_ms| async move {
            let reserved = memory.reserve_operations(usize::MAX).await;
            tokio::time::sleep(Duration::from_millis(time_ms)).await;
            reserved.is_ok()
        };
        let served = futures::future::join_all([WAIT_MS - 10, WAIT_MS - 10, 5 * WAIT_MS, 0].map(hold_all));
        assert_eq!(served.await, [true, true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_memory_ends_and_names_the_pool() {
        let memory = ReplyMemory::default();
        let _all = memory.large.reserve(REPLIES_MAX_BYTES).await.unwrap();
        let refused = memory.large.reserve(1).await.unwrap_err();
        assert_eq!(
            (refused, memory.is_short()),
            (KvError::RepliesFull { max_bytes: REPLIES_MAX_BYTES }, false)
        );
    }
}
