//! Supports replies of any size. An `Answer` holds a response. If the response is large, the `Answer` also
//! holds readers that fetch its remaining keys in chunks while it is sent.
//!
//! # Invariants
//!
//! - All keys of an answer come from the same point in the history, whatever is written or compacted
//!   meanwhile.
//! - Once it has begun, a read of one chunk from this node's state ends within
//!   [`limits::REQUEST_TIMEOUT_MS`]. A read through the leader has a longer timeout.
//! - A chunk is returned with a memory reservation for its bytes.

use std::sync::Arc;

use aspen_model::response_op::Response;
use aspen_model::{KeyValue, KvError, ReplyShare, Revision, limits};
use aspen_raft::forward::read_messages::{LeaderRead, Position};
use aspen_store::memory::fair_queue::Permit;
use aspen_store::mvcc::listing::Listing;
use aspen_store::runtime;
use aspen_store::state::query::{self, PartialResponse};
use aspen_store::state::store::View;
use prost::encoding::message;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::reply_memory::ReplyMemory;
use super::via_leader::{self, Cursor};
use crate::replica::Replica;
use crate::{deadline, millis, unreadable};

/// The size limit of one chunk of a reply's keys. Only a chunk with a single large key may exceed it. Reading
/// a chunk takes a fraction of a millisecond.
const CHUNK_BYTES: usize = 256 * 1024;

/// How many chunks of long replies are read at a time. The limit leaves the remaining reader threads and
/// cores to small requests.
const LONG_STEPS_MAX_COUNT: usize = 4;

/// The size limit of a reply that is held in memory all at once instead of sent in chunks. It is chosen so
/// that such a reply, encoded as JSON, stays within the client library's limit on response size.
const WHOLE_MAX_BYTES: usize = 32 * 1024 * 1024;

/// The resources that all long replies share to read their keys in chunks: the local replica, the memory
/// pools, and a limit on concurrent chunk reads.
pub(crate) struct Steps {
    replica: Arc<Replica>,
    replies: Arc<ReplyMemory>,
    turns: Semaphore,
}

impl Steps {
    pub(crate) fn new(replica: Arc<Replica>, replies: Arc<ReplyMemory>) -> Self {
        Self { replica, replies, turns: Semaphore::new(LONG_STEPS_MAX_COUNT) }
    }
}

/// The response to a read or a write of keys. A large response is incomplete: its remaining keys are read
/// later, in chunks, through `missing`.
pub struct Answer {
    /// For a write, its revision. For a read, the newest revision of the state that was read.
    pub revision: Revision,
    pub response: Response,
    /// The memory reservation for the keys in `response`.
    pub share: ReplyShare,
    /// The keys that are still to be read for `response`. Each item has the index of an operation in
    /// [`query::operations`], and a reader of that operation's remaining keys.
    pub missing: Vec<(usize, Keys)>,
    pub effect: Effect,
}

/// Whether the request that is being answered has changed the state.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    None,
    /// The request is a write that was applied. The `Instant` is when the request began.
    Applied(Instant),
}

impl Effect {
    /// Converts an error that prevents completing the reply into the error for the client. If the write was
    /// applied already, the result is `OutcomeUnknown`, so that the client does not assume that the write was
    /// refused.
    pub fn blame(self, error: KvError) -> KvError {
        let Self::Applied(began) = self else { return error };
        tracing::warn!("a write took effect, but its reply could not be completed: {error}");
        KvError::OutcomeUnknown { waited_ms: millis(began.elapsed()) }
    }
}

/// A reader for the remaining keys of one operation. A clone has its own position, so it can read the same
/// keys again.
#[derive(Clone)]
pub struct Keys {
    steps: Arc<Steps>,
    origin: Origin,
    /// The progress of the read. It is `None` while a chunk is being read, and stays `None` if reading that
    /// chunk fails.
    listing: Option<Box<Listing>>,
    workspace: Option<Workspace>,
}

/// The memory in which a read sorts its keys.
#[derive(Clone)]
struct Workspace {
    permits: Vec<Arc<Permit>>,
    bytes: usize,
}

/// Where the remaining keys come from: a view of this node's state, or a cursor on the leader.
#[derive(Clone)]
enum Origin {
    Here(View),
    Leader(Arc<Cursor>, Position),
}

impl Answer {
    /// Builds an answer from the leader's first reply to a query. Returns `None` if the reply is malformed:
    /// it has no response, or lists remaining keys for an operation that is not in the response.
    pub(crate) fn of_leader(
        steps: &Arc<Steps>,
        found: via_leader::FirstStep,
        share: ReplyShare,
    ) -> Option<Self> {
        let via_leader::FirstStep { revision, begun, cursor } = found;
        let mut response = begun.response.response?;
        let count = query::operations(&mut response).len();
        let mut missing = Vec::new();
        for (operation, progress) in begun.remaining.into_iter().flat_map(|(_, listings)| listings) {
            let cursor = cursor.clone().filter(|_| (operation as usize) < count)?;
            let at = Position { cursor: cursor.id, operation, steps: 0 };
            let origin = Origin::Leader(cursor, at);
            let listing = Some(Box::new(Listing::mirror(progress)));
            missing
                .push((operation as usize, Keys { steps: steps.clone(), origin, listing, workspace: None }));
        }
        Some(Self { revision, response, share, missing, effect: Effect::None })
    }

    pub(crate) fn new(
        steps: &Arc<Steps>,
        (found, view): (PartialResponse, Option<View>),
        share: ReplyShare,
    ) -> Self {
        let keys = |(operation, listing)| {
            let origin = Origin::Here(view.clone().expect("missing keys come with a view"));
            (operation, Keys { steps: steps.clone(), origin, listing: Some(listing), workspace: None })
        };
        let missing = found.missing.into_iter().map(keys).collect();
        Self { revision: found.revision, response: found.response, share, missing, effect: Effect::None }
    }

    /// Completes the response, by reading all its remaining keys into memory.
    ///
    /// # Errors
    ///
    /// [`KvError::RangeTooLarge`] if those keys take more than 32 MiB, or more than a lower limit on a node
    /// with little memory. Also the errors of [`Keys::next`]. For a write that was applied, any of these
    /// errors becomes `OutcomeUnknown`.
    pub async fn into_whole(self) -> Result<Self, KvError> {
        let effect = self.effect;
        self.read_missing().await.map_err(|error| effect.blame(error))
    }

    async fn read_missing(mut self) -> Result<Self, KvError> {
        let Some((_, first)) = self.missing.first() else { return Ok(self) };
        let steps = first.steps.clone();
        let mut bytes = 0;
        let max_bytes = WHOLE_MAX_BYTES.min(steps.replies.whole_max_bytes);
        for (_, keys) in &self.missing {
            bytes += keys.clone().memory_bytes(max_bytes - bytes).await?;
            if bytes > max_bytes {
                return Err(KvError::RangeTooLarge { max_bytes });
            }
        }
        let mut reserved = steps.replies.large.reserve(bytes).await?;
        let mut operations = query::operations(&mut self.response);
        for (operation, mut keys) in self.missing.drain(..) {
            let mut kvs = Vec::new();
            while !keys.listing().is_done() {
                reserved = keys.reserve_workspace_before(reserved, bytes).await?;
                kvs.append(&mut keys.step(keys.chunk_bytes(), |kvs| kvs).await?);
            }
            query::complete(operations[operation], kvs, keys.listing());
        }
        Ok(Self { share: ReplyShare::new((self.share, reserved)), ..self })
    }

    /// Reads one page of the remaining keys into the response. A page holds up to
    /// [`limits::RANGE_MAX_BYTES`], or less on a node with little memory. The page's first key is included
    /// even if it exceeds that limit.
    pub(crate) async fn into_page(mut self) -> Result<Self, KvError> {
        let Some((_, mut keys)) = self.missing.pop() else { return Ok(self) };
        let steps = keys.steps.clone();
        let mut max_bytes = limits::RANGE_MAX_BYTES.min(steps.replies.whole_max_bytes);
        let mut reserved = steps.replies.large.reserve(max_bytes).await?;
        let mut kvs = Vec::new();
        while !keys.listing().is_done() {
            reserved = keys.reserve_workspace_before(reserved, max_bytes).await?;
            kvs.append(&mut keys.step(max_bytes - held_bytes(&kvs), |kvs| kvs).await?);
            match keys.listing().needs_bytes() {
                Some(bytes) if kvs.is_empty() => {
                    drop(reserved);
                    (reserved, max_bytes) = (steps.replies.large.reserve(bytes).await?, bytes);
                }
                Some(_) => keys.listing_mut().end_page(),
                None => {}
            }
        }
        self.share = reserved.into_share(held_bytes(&kvs));
        query::complete(&mut self.response, kvs, keys.listing());
        Ok(self)
    }
}

impl Keys {
    /// The progress of the read, which includes the count of the keys once all are read.
    pub fn listing(&self) -> &Listing {
        self.listing.as_ref().expect("no keys are read after a step has failed")
    }

    fn listing_mut(&mut self) -> &mut Listing {
        self.listing.as_mut().expect("no keys are read after a step has failed")
    }

    /// Reads the next chunk of keys, which may be empty, and passes it to `map` on a thread that may block.
    /// Returns the result of `map`, and the memory reservation for the chunk.
    ///
    /// # Errors
    ///
    /// [`KvError::RepliesFull`] if memory stays short. Other errors if the disk fails or hangs, or a read
    /// through the leader fails.
    pub async fn next<T: Send + 'static>(
        &mut self,
        map: impl FnOnce(Vec<KeyValue>) -> T + Send + 'static,
    ) -> Result<(T, ReplyShare), KvError> {
        self.reserve_workspace().await?;
        let reserved = self.steps.replies.large.reserve(self.chunk_bytes()).await?;
        let (bytes, mapped) = self.step(self.chunk_bytes(), |kvs| (held_bytes(&kvs), map(kvs))).await?;
        Ok((mapped, reserved.into_share(bytes)))
    }

    /// Reads the next keys, up to `max_bytes`, on behalf of a lagging member that has sent its read to this
    /// node.
    pub(crate) async fn next_within(
        &mut self,
        max_bytes: usize,
    ) -> Result<(Vec<KeyValue>, ReplyShare), KvError> {
        self.reserve_workspace().await?;
        let reserved = self.steps.replies.large.reserve(max_bytes).await?;
        let kvs = self.step(max_bytes, |kvs| kvs).await?;
        let share = reserved.into_share(held_bytes(&kvs));
        Ok((kvs, share))
    }

    /// Reads the next chunk, and encodes it as a repeated protobuf field with the number `field`, which must
    /// be below 16.
    ///
    /// # Errors
    /// Those of [`Self::next`].
    pub async fn next_encoded(&mut self, field: u32) -> Result<(Vec<u8>, ReplyShare), KvError> {
        self.reserve_workspace().await?;
        let reserved = self.steps.replies.large.reserve(self.chunk_bytes()).await?;
        self.encode_in(reserved, field).await
    }

    /// Reads and encodes the next chunk of keys, like [`Self::next_encoded`], for a caller that keeps the
    /// chunk in memory while it reads further chunks. It takes memory only from the `spare` pool, and never
    /// waits for memory. Returns `None` if that pool has too little, or the read needs memory for sorting.
    ///
    /// # Errors
    ///
    /// If the disk fails or hangs, or a read through the leader fails.
    pub async fn next_to_keep(&mut self, field: u32) -> Result<Option<(Vec<u8>, ReplyShare)>, KvError> {
        match self.steps.replies.spare.try_acquire(self.chunk_bytes()) {
            Some(reserved) if !self.listing().needs_sort_memory() => {
                self.encode_in(reserved, field).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Measures the protobuf length of the unread keys, and returns the read's progress (a `Listing`), which
    /// includes that length. Measuring stops early once the length exceeds `max_bytes`.
    ///
    /// # Errors
    /// Those of [`Self::next`].
    pub async fn measure(mut self, max_bytes: usize) -> Result<Listing, KvError> {
        self.listing_mut().begin_measuring();
        if let (Origin::Leader(cursor, at), false) = (&self.origin, self.listing().is_done()) {
            let step = cursor.step(LeaderRead::Measure { at: *at, max_bytes: max_bytes as u64 }).await?;
            return Ok(Listing::mirror(step.progress));
        }
        while !self.listing().is_done() && self.listing().measured_bytes() <= max_bytes {
            self.reserve_workspace().await?;
            self.step(CHUNK_BYTES, drop).await?;
        }
        Ok(*self.listing.expect("no step has failed"))
    }

    /// Measures the memory that the unread keys would take. Measuring stops early once the total exceeds
    /// `max_bytes`.
    async fn memory_bytes(mut self, max_bytes: usize) -> Result<usize, KvError> {
        if let Origin::Here(_) = self.origin {
            return Ok(self.measure(max_bytes).await?.measured_memory_bytes());
        }
        // The leader can measure only the encoded length, so the keys are fetched to learn their size in
        // memory.
        let mut bytes = 0;
        while !self.listing().is_done() && bytes <= max_bytes {
            bytes += self.next(|kvs| held_bytes(&kvs)).await?.0;
        }
        Ok(bytes)
    }

    fn chunk_bytes(&self) -> usize {
        self.listing().needs_bytes().unwrap_or(0).max(CHUNK_BYTES)
    }

    async fn reserve_workspace(&mut self) -> Result<(), KvError> {
        if self.listing().needs_sort_memory() {
            debug_assert!(self.workspace.is_none(), "a read that holds a workspace waits for no other");
            let (reserved, bytes) =
                self.steps.replies.reserve_for_sort(self.listing().sort_min_bytes()).await?;
            self.workspace = Some(Workspace { permits: vec![Arc::new(reserved)], bytes });
            self.listing_mut().grant_sort_memory(bytes);
        }
        Ok(())
    }

    /// Gives a sort that began beside others more memory once those have ended, so that it takes fewer
    /// passes.
    fn grow_workspace(&mut self) {
        let Some(Workspace { permits, bytes }) = &mut self.workspace else { return };
        let Some((added, total_bytes)) = self.steps.replies.add_to_sort(*bytes) else { return };
        permits.push(Arc::new(added));
        *bytes = total_bytes;
        self.listing_mut().grant_sort_memory(total_bytes);
    }

    /// Reserves memory for sorting (a workspace) if the read needs it. `reserved` is the reply's memory
    /// reservation, of `bytes` bytes, and an equal reservation is returned.
    ///
    /// `reserved` is released before waiting for the workspace, and is acquired again afterwards. Keeping it
    /// could deadlock, because reads that hold workspaces may be waiting for reply memory.
    async fn reserve_workspace_before(&mut self, reserved: Permit, bytes: usize) -> Result<Permit, KvError> {
        if !self.listing().needs_sort_memory() {
            return Ok(reserved);
        }
        drop(reserved);
        self.reserve_workspace().await?;
        self.steps.replies.large.reserve(bytes).await
    }

    async fn encode_in(&mut self, reserved: Permit, field: u32) -> Result<(Vec<u8>, ReplyShare), KvError> {
        let max_bytes = self.chunk_bytes();
        let chunk = match &self.origin {
            Origin::Here(view) => {
                let view = view.clone();
                let replica = self.steps.replica.clone();
                self.step_here(|listing| replica.reader.step_encoded(view, listing, max_bytes, field)).await?
            }
            Origin::Leader(..) => self.step(max_bytes, move |kvs| encode(field, &kvs)).await?,
        };
        let share = reserved.into_share(chunk.capacity());
        Ok((chunk, share))
    }

    async fn step<T: Send + 'static>(
        &mut self,
        max_bytes: usize,
        map: impl FnOnce(Vec<KeyValue>) -> T + Send + 'static,
    ) -> Result<T, KvError> {
        let view = match &mut self.origin {
            Origin::Here(view) => view.clone(),
            Origin::Leader(cursor, at) => {
                self.listing = None;
                let step =
                    Box::pin(cursor.step(LeaderRead::Next { at: *at, max_bytes: max_bytes as u64 })).await?;
                if held_bytes(&step.keys.kvs) > max_bytes {
                    return Err(unreadable("the leader sent more keys than were asked for"));
                }
                at.steps += 1;
                self.listing = Some(Box::new(Listing::mirror(step.progress)));
                return runtime::blocking(move || map(step.keys.kvs)).await.map_err(unreadable);
            }
        };
        let replica = self.steps.replica.clone();
        self.step_here(|listing| replica.reader.step(view, listing, max_bytes, map)).await
    }

    /// Reads one chunk from this node's state with `step`, within the limit on concurrent reads and the
    /// request timeout.
    async fn step_here<T, F>(&mut self, step: impl FnOnce(Box<Listing>) -> F) -> Result<T, KvError>
    where
        F: Future<Output = Result<(Box<Listing>, T), KvError>>,
    {
        self.grow_workspace();
        let Steps { replica, turns, .. } = &*self.steps;
        // Waiting for a permit needs no timeout, because each read that holds a permit has its own timeout.
        let _turn = turns.acquire().await.expect("the semaphore is never closed");
        let listing = self.listing.take().expect("no keys are read after a step has failed");
        let (listing, mapped) = replica.read_in_time(deadline(), step(listing)).await??;
        if listing.is_done() {
            self.workspace = None;
        }
        self.listing = Some(listing);
        Ok(mapped)
    }
}

fn encode(field: u32, kvs: &[KeyValue]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(message::encoded_len_repeated(field, kvs));
    message::encode_repeated(field, kvs, &mut bytes);
    bytes
}

/// The estimated memory that `kvs` take: the keys, the values, and a fixed overhead for each pair.
fn held_bytes(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(|kv| kv.key.len() + kv.value.len() + limits::KV_OVERHEAD_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_reply_to_an_applied_write_is_no_refusal() {
        let short = KvError::RepliesFull { max_bytes: 1 };
        assert_eq!(Effect::None.blame(short.clone()), short);
        assert_eq!(Effect::Applied(Instant::now()).blame(short).code(), "outcome_unknown");
    }
}
