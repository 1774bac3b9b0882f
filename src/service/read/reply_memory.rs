//! Limits two kinds of memory: that of the decoded operations in requests, and that of replies. Each of these
//! two budgets is divided into pools. A reply holds a reservation for its bytes until they are sent.
//!
//! The other memory budgets for client requests are in the API's admission control. These two are in the
//! service layer for two reasons: only it knows how much memory a reply takes, and it also serves reads for
//! other members.
//!
//! # Invariants
//!
//! A request that holds memory from a pool never waits for more from the same pool. It reserves memory for
//! sorting (a workspace) before the memory for a large reply.

use std::time::Duration;

use aspen_model::{KvError, RangeResponse, ReplyShare, Request, limits};
use aspen_store::memory::MemorySizes;
use aspen_store::memory::fair_queue::{FairQueue, Flow, Permit};
use aspen_store::mvcc::listing::SORT_GRANT_MAX_BYTES;
use aspen_store::state::query::FIRST_STEP_MAX_BYTES;
use prost::Message;

/// The memory that is reserved for each operation of a transaction, from its decoding until its reply is
/// sent. It covers the operation's request, the state of its range read, and its response. The same amount is
/// reserved for each element of any other list in a request.
pub const OPERATION_BYTES: usize = 1_024;

/// A request with at most this many operations reserves no memory for them. This covers a Kubernetes write,
/// which has three operations.
pub const UNCOUNTED_OPERATIONS_MAX_COUNT: usize = 8;

/// A request with at most this many operations reserves their memory from a separate pool, so it does not
/// wait behind larger requests. This covers every non-nested transaction that is within etcd's default
/// limits.
pub const FEW_OPERATIONS_MAX_COUNT: usize = 512;

/// A sort gets at least 1/N of the memory for sorting, where N is this number. Four sorts then run at once.
const SORT_SHARE_DIVISOR: usize = 8;

/// The most memory for the keys of one lease. A gRPC message must stay below 2 GiB.
const LEASE_KEYS_MAX_BYTES: usize = 1024 * 1024 * 1024;

/// A request that waits for memory fails once its pool has released no memory for this long. A client that
/// stops reading its reply cannot cause this by itself, because a shorter timeout releases that reply's
/// memory.
const WAIT_MS: u64 = 28_000;

const _: () = assert!(WAIT_MS + limits::REQUEST_TIMEOUT_MS < limits::HTTP_REQUEST_TIMEOUT_MS);

/// The pools into which a node divides its memory for decoded operations and for replies.
pub struct ReplyMemory {
    /// The memory pool for small replies, whose keys are read at once instead of in chunks. It is separate so
    /// that they never wait behind large replies.
    pub(crate) small: Pool,
    /// Memory for the pages of paginated reads, the chunks of long replies, and write replies that hold all
    /// their keys at once.
    pub(crate) large: Pool,
    /// Optional memory, without which a reply can still be sent. It is used to cache chunks so that they are
    /// read only once, and to hold whole lines of JSON.
    pub spare: FairQueue,
    /// Memory for sorting large ranges, and for listing the keys of large leases.
    pub(crate) workspaces: Pool,
    /// The size limit for the keys and values of a reply that is held in memory all at once. Encoding such a
    /// reply needs three times that much memory in addition.
    pub(crate) whole_max_bytes: usize,
    /// The size limit for the encoded list of one lease's keys. It is higher than the limit for other
    /// replies, because gRPC sends the list without copying it.
    pub(crate) lease_keys_max_bytes: usize,
    few_operations: Pool,
    many_operations: Pool,
}

/// A memory pool whose waiting requests are counted in the metrics. The number of waiting requests is limited
/// elsewhere, by the memory budget for open calls.
pub(crate) struct Pool(pub(crate) FairQueue);

/// A guard that counts one request as waiting for memory, until the guard is dropped.
struct Waiting;

impl Default for ReplyMemory {
    fn default() -> Self {
        Self::new(&MemorySizes::LARGEST)
    }
}

impl ReplyMemory {
    pub(crate) fn new(sizes: &MemorySizes) -> Self {
        let queue = |bytes| FairQueue::new(bytes, usize::MAX);
        let eighth = sizes.output_bytes / 8;
        Self {
            small: Pool(queue(eighth)),
            large: Pool(queue(4 * eighth)),
            spare: queue(eighth),
            workspaces: Pool(queue(2 * eighth)),
            whole_max_bytes: sizes.headroom_bytes / 4,
            lease_keys_max_bytes: if sizes.is_scarce {
                sizes.headroom_bytes / 2
            } else {
                LEASE_KEYS_MAX_BYTES.min(sizes.headroom_bytes)
            },
            few_operations: Pool(queue(sizes.operations_bytes / 3)),
            many_operations: Pool(queue(sizes.operations_bytes / 3 * 2)),
        }
    }

    /// Reserves memory for the largest reply that a write may have. It must be called before the write is
    /// proposed.
    ///
    /// Only a write whose reply must hold all returned keys at once needs this. That is a write that returns
    /// keys, and that either uses Aspen's own API or runs in a cluster of version 1. For other writes, it
    /// returns `None`: their keys, if any, can be read from the history while the reply is sent.
    ///
    /// # Errors
    ///
    /// [`KvError::RepliesFull`] if memory stays short.
    pub async fn reserve_for_write(&self, request: &Request) -> Result<Option<Permit>, KvError> {
        match request.reads() && !request.may_defer_keys {
            true => self.large.reserve(limits::TXN_READ_MAX_BYTES).await.map(Some),
            false => Ok(None),
        }
    }

    /// Reserves memory for the operations of a request and for their responses. It must be called before they
    /// are decoded.
    ///
    /// # Errors
    /// [`KvError::RepliesFull`] if memory stays short.
    pub async fn reserve_operations(&self, flow: Flow, count: usize) -> Result<Option<Permit>, KvError> {
        if count <= UNCOUNTED_OPERATIONS_MAX_COUNT {
            return Ok(None);
        }
        let pool =
            if count <= FEW_OPERATIONS_MAX_COUNT { &self.few_operations } else { &self.many_operations };
        pool.reserve_for(flow, count.saturating_mul(OPERATION_BYTES)).await.map(Some)
    }

    /// Reserves reply memory for a page of keys that has already been read, and returns the reservation.
    ///
    /// # Errors
    /// [`KvError::RepliesFull`] if memory stays short.
    pub async fn hold_page(&self, page: &RangeResponse) -> Result<ReplyShare, KvError> {
        let bytes = page.encoded_len();
        let pool = if bytes <= FIRST_STEP_MAX_BYTES { &self.small } else { &self.large };
        Ok(pool.reserve(bytes).await?.into_share(bytes))
    }

    /// Reserves at least `min_bytes` for a sort, and returns the reservation with its bytes.
    ///
    /// A sort takes half of what is free, so that the next one need not wait for it. But in very little
    /// memory it would take many passes, so it never takes less than its share of the pool.
    pub(crate) async fn reserve_for_sort(&self, min_bytes: usize) -> Result<(Permit, usize), KvError> {
        let usage = self.workspaces.0.usage();
        let free_bytes = usage.capacity.saturating_sub(usage.amount);
        let share_bytes = usage.capacity / SORT_SHARE_DIVISOR;
        let bytes = (free_bytes / 2).max(share_bytes).min(SORT_GRANT_MAX_BYTES).max(min_bytes);
        Ok((self.workspaces.reserve(bytes).await?, bytes))
    }

    /// Reserves more for a sort that has `held_bytes`, if it would get much more by beginning now. Returns
    /// the added reservation, and the sort's new total. It never waits, and overtakes no waiting sort.
    pub(crate) fn add_to_sort(&self, held_bytes: usize) -> Option<(Permit, usize)> {
        let usage = self.workspaces.0.usage();
        let free_bytes = usage.capacity.saturating_sub(usage.amount);
        let bytes = usize::midpoint(free_bytes, held_bytes).min(SORT_GRANT_MAX_BYTES);
        if bytes < held_bytes + held_bytes / 2 {
            return None;
        }
        Some((self.workspaces.0.try_acquire(bytes - held_bytes)?, bytes))
    }

    /// Whether any request is waiting for memory for its operations or its reply.
    pub fn is_short(&self) -> bool {
        let Self { small, large, workspaces, few_operations, many_operations, .. } = self;
        [small, large, workspaces, few_operations, many_operations]
            .iter()
            .any(|pool| pool.0.has_waiter_of(|_| true))
    }
}

impl Pool {
    /// Reserves memory. If too little is free, it waits in a queue in which the clients' connections take
    /// turns.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Permit, KvError> {
        self.reserve_for(Flow::current(), bytes).await
    }

    async fn reserve_for(&self, flow: Flow, bytes: usize) -> Result<Permit, KvError> {
        if let Some(permit) = self.0.try_acquire(bytes) {
            return Ok(permit);
        }
        metrics::gauge!("aspen_replies_waiting").increment(1);
        let _waiting = Waiting;
        let permit = self.0.acquire(flow, bytes, Duration::from_millis(WAIT_MS)).await;
        permit.ok_or_else(|| KvError::RepliesFull { max_bytes: self.0.usage().capacity })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        metrics::gauge!("aspen_replies_waiting").decrement(1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const REPLIES_MAX_BYTES: usize = MemorySizes::LARGEST.output_bytes / 2;

    #[tokio::test(start_paused = true)]
    async fn large_replies_wait_in_order_and_small_ones_pass_them() {
        let memory = ReplyMemory::default();
        let all = memory.large.reserve(REPLIES_MAX_BYTES).await.unwrap();
        let (mut first, mut second) = (pin!(memory.large.reserve(1_000)), pin!(memory.large.reserve(1)));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending() && memory.is_short());
        assert!(memory.small.0.try_acquire(1_000).is_some());

        let share = all.into_share(REPLIES_MAX_BYTES - 999);
        assert!(poll!(&mut second).is_pending(), "there is enough for it, but the first one came earlier");
        drop(share);
        assert!(first.await.is_ok() && second.await.is_ok() && !memory.is_short());
    }

    #[tokio::test(start_paused = true)]
    async fn four_sorts_run_at_once_and_one_that_has_waited_grows_when_they_have_ended() {
        let memory = ReplyMemory::new(&MemorySizes::within(256 << 20));
        let mut held = Vec::new();
        for _ in 0..4 {
            held.push(memory.reserve_for_sort(1).await.unwrap());
        }
        let capacity = memory.workspaces.0.usage().capacity;
        assert_eq!(held[0].1, capacity / 2);

        let mut fifth = pin!(memory.reserve_for_sort(1));
        assert!(poll!(&mut fifth).is_pending());
        assert!(memory.add_to_sort(capacity / 8).is_none());
        drop(held);
        let (_first_part, bytes) = fifth.await.unwrap();
        assert_eq!(bytes, capacity / 8);

        let (_added, bytes) = memory.add_to_sort(bytes).unwrap();
        assert_eq!((bytes, memory.workspaces.0.usage().amount), (capacity / 2, capacity / 2));
        assert!(memory.add_to_sort(bytes).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn operations_wait_for_as_long_as_others_are_served() {
        let memory = &ReplyMemory::default();
        let hold_all = |time_ms| async move {
            let reserved = memory.reserve_operations(Flow(1), 1 << 20).await;
            tokio::time::sleep(Duration::from_millis(time_ms)).await;
            reserved.is_ok()
        };
        let served = futures::future::join_all([WAIT_MS - 10, WAIT_MS - 10, 5 * WAIT_MS, 0].map(hold_all));
        assert_eq!(served.await, [true, true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transaction_overtakes_the_backlog_of_another_connection() {
        let (memory, began) = (ReplyMemory::default(), tokio::time::Instant::now());
        let run = async |(flow, count)| {
            let _held = memory.reserve_operations(Flow(flow), count).await.unwrap();
            let waited_s = began.elapsed().as_secs();
            tokio::time::sleep(Duration::from_secs(10)).await;
            waited_s
        };
        let waits_s =
            futures::future::join_all(std::iter::repeat_n((1, 128), 2_000).chain([(2, 9)]).map(run)).await;
        assert_eq!(waits_s[1_999..], [70, 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_memory_ends_and_names_the_pool() {
        let memory = ReplyMemory::default();
        let _all = memory.large.reserve(REPLIES_MAX_BYTES).await.unwrap();
        let refused = memory.large.reserve(1).await.err().unwrap();
        assert_eq!(
            (refused, memory.is_short()),
            (KvError::RepliesFull { max_bytes: REPLIES_MAX_BYTES }, false)
        );
    }
}
