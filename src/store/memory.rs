//! The sizes of a node's caches, queues and pools, as a function of its memory.
//!
//! The constants are the sizes with [`AMPLE_BYTES`] or more. With less, all shrink by the same factor. Their sum exceeds the
//! memory, because no ordinary load fills all pools at once.
//!
//! # Invariants
//! - No size changes what a request does, so members may have different ones.
//! - A request or reply that is larger than its pool is served alone.

use aspen_model::limits;

/// Memory from which nothing shrinks.
pub const AMPLE_BYTES: u64 = 1024 * 1024 * 1024;

/// Least memory for a node under load. Nothing shrinks further below it.
pub const MEMORY_MIN_BYTES: u64 = 96 * 1024 * 1024;

/// What an idle node takes: its heap, its stacks and the code that it runs.
const IDLE_NODE_BYTES: u64 = 48 * 1024 * 1024;

const STATE_CACHE_BYTES: usize = 128 * 1024 * 1024;
pub(crate) const UNSAVED_MAX_BYTES: usize = 96 * 1024 * 1024;
const LOG_TAIL_MAX_BYTES: usize = 16 * 1024 * 1024;
pub(crate) const LOG_QUEUE_MAX_BYTES: usize = 64 * 1024 * 1024;
const QUEUED_MAX_COUNT: usize = 32_768;
const LARGE_WAITING_MAX_COUNT: usize = 4_096;
const STREAM_WINDOW_MAX_BYTES: usize = 128 * 1024;
const FEW_OPERATIONS_MAX_BYTES: usize = 32 * 1024 * 1024;
const MANY_OPERATIONS_MAX_BYTES: usize = 64 * 1024 * 1024;
const SMALL_REPLIES_MAX_BYTES: usize = 64 * 1024 * 1024;
const LARGE_REPLIES_MAX_BYTES: usize = 128 * 1024 * 1024;
const KEPT_CHUNKS_MAX_BYTES: usize = 128 * 1024 * 1024;
const WHOLE_WRITES_MAX_BYTES: usize = 256 * 1024 * 1024;
const WHOLE_LINES_MAX_BYTES: usize = 64 * 1024 * 1024;
const WATCH_EVENTS_MAX_BYTES: usize = 64 * 1024 * 1024;
const WORKSPACE_BYTES: usize = 64 * 1024 * 1024;

/// A large write takes three times as much: for its first changes, for its latest ones, and for the cache of its file.
const SPILL_THRESHOLD_BYTES: usize = UNSAVED_MAX_BYTES / 6;

/// Memory from which the deletion of a million keys needs no file, and so delays other writes less.
const VAST_BYTES: u64 = 4 * AMPLE_BYTES;
const VAST_SPILL_THRESHOLD_BYTES: usize = 1024 * 1024 * 1024;

/// With this window, a put of a megabyte takes fewer than three round trips.
const VAST_STREAM_WINDOW_BYTES: usize = 512 * 1024;

/// It stays below the 2 GiB that HTTP/2 lets one connection leave unread.
const WAITING_BODIES_MAX_BYTES: usize = 1792 * 1024 * 1024;

/// 256 bytes for each of two million watches.
const WATCH_KEYS_MAX_BYTES: usize = 512 * 1024 * 1024;

/// Two frames, so that a client can send one while the node reads the other.
const STREAM_WINDOW_MIN_BYTES: usize = 32 * 1024;

/// Memory below which a node checks one password at a time, and its allocator saves memory instead of time.
const SCARCE_BYTES: u64 = 256 * 1024 * 1024;

/// One for each 96 KiB. A connection with a request takes about half of that, and the pools need the rest.
const CONNECTIONS_COUNT: usize = 10_420;

const _: () = assert!(limits::APPEND_BATCH_MAX_BYTES < LOG_TAIL_MAX_BYTES);
const _: () = assert!(limits::ENTRY_MAX_BYTES * 4 <= KEPT_CHUNKS_MAX_BYTES);

/// The most that each component of a node may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySizes {
    /// The state's page cache, which includes redb's write buffer.
    pub cache_bytes: usize,
    /// Changes since the last checkpoint. Applying waits at this size.
    pub unsaved_bytes: usize,
    /// The changes of one write. Further ones go to a temporary file.
    pub spill_threshold_bytes: usize,
    /// The newest log entries, for which replication and apply need no disk read.
    pub log_tail_bytes: usize,
    /// Entries that wait for the disk. Further appends wait: a stalled disk must slow Raft down, not fill the memory.
    pub log_queue_bytes: usize,
    /// Client connections. Only scarce memory limits them, because idle ones take little.
    pub connections_count: usize,
    /// Client requests in flight.
    pub requests_count: usize,
    /// Requests that wait for their turn. Each holds its head, and what has arrived of its body.
    pub queued_count: usize,
    /// Small request bodies, and as much for large ones.
    pub bodies_bytes: usize,
    /// Large bodies that wait for that memory. If memory is scarce, only as many wait for their turn.
    pub large_waiting_count: usize,
    /// What an HTTP/2 client may send of a body that waits.
    pub stream_window_bytes: usize,
    /// The decoded operations of requests that have few.
    pub few_operations_bytes: usize,
    /// Those of other requests.
    pub many_operations_bytes: usize,
    /// Keys and values in replies that were complete after their first step.
    pub small_replies_bytes: usize,
    /// Keys and values in the pages, and in the chunks of long replies, that are being read or sent.
    pub large_replies_bytes: usize,
    /// Chunks that are kept while the length of their reply is measured, so that they are read once.
    pub kept_chunks_bytes: usize,
    /// Reservations of writes whose replies hold all of their keys, and whose size is not known before they are applied.
    /// They come from Aspen's own API, or from a cluster of version 1.
    pub whole_writes_bytes: usize,
    /// A watch's lines of JSON that are sent as one HTTP chunk, as etcd sends them. Some clients parse chunk by chunk.
    pub whole_lines_bytes: usize,
    /// One sort of a large range, or one listing of a lease with many keys.
    pub workspace_bytes: usize,
    /// The keys of all watches of etcd's API.
    pub watch_keys_bytes: usize,
    /// The events that wait for all watchers, as if they shared no values. Further ones are read from the history later.
    pub watch_events_bytes: usize,
    /// Whether a few megabytes matter more than a second core.
    pub is_scarce: bool,
}

impl MemorySizes {
    /// The sizes with ample memory.
    pub const LARGEST: Self = Self::within(VAST_BYTES);

    /// What clients may have sent of all large bodies that wait for memory.
    pub const fn waiting_bodies_bytes(&self) -> usize {
        let bytes = self.large_waiting_count * self.stream_window_bytes;
        if bytes < WAITING_BODIES_MAX_BYTES { bytes } else { WAITING_BODIES_MAX_BYTES }
    }

    /// The sizes for a node that may use so much memory.
    pub const fn within(limit_bytes: u64) -> Self {
        let window_bytes = if limit_bytes < VAST_BYTES {
            scaled(STREAM_WINDOW_MAX_BYTES, limit_bytes)
        } else {
            VAST_STREAM_WINDOW_BYTES
        };
        Self {
            cache_bytes: scaled(STATE_CACHE_BYTES, limit_bytes),
            unsaved_bytes: scaled(UNSAVED_MAX_BYTES, limit_bytes),
            spill_threshold_bytes: if limit_bytes < VAST_BYTES {
                scaled(SPILL_THRESHOLD_BYTES, limit_bytes)
            } else {
                VAST_SPILL_THRESHOLD_BYTES
            },
            log_tail_bytes: scaled(LOG_TAIL_MAX_BYTES, limit_bytes),
            log_queue_bytes: scaled(LOG_QUEUE_MAX_BYTES, limit_bytes),
            connections_count: if limit_bytes < SCARCE_BYTES {
                scaled(CONNECTIONS_COUNT, limit_bytes)
            } else {
                usize::MAX
            },
            requests_count: scaled(limits::CLIENT_REQUESTS_MAX_COUNT, limit_bytes),
            queued_count: scaled(QUEUED_MAX_COUNT, limit_bytes),
            bodies_bytes: scaled(limits::CLIENT_REQUESTS_MAX_BYTES / 2, limit_bytes),
            large_waiting_count: scaled(LARGE_WAITING_MAX_COUNT, limit_bytes),
            stream_window_bytes: window_bytes.next_multiple_of(STREAM_WINDOW_MIN_BYTES),
            few_operations_bytes: scaled(FEW_OPERATIONS_MAX_BYTES, limit_bytes),
            many_operations_bytes: scaled(MANY_OPERATIONS_MAX_BYTES, limit_bytes),
            small_replies_bytes: scaled(SMALL_REPLIES_MAX_BYTES, limit_bytes),
            large_replies_bytes: scaled(LARGE_REPLIES_MAX_BYTES, limit_bytes),
            kept_chunks_bytes: scaled(KEPT_CHUNKS_MAX_BYTES, limit_bytes),
            whole_writes_bytes: scaled(WHOLE_WRITES_MAX_BYTES, limit_bytes),
            whole_lines_bytes: scaled(WHOLE_LINES_MAX_BYTES, limit_bytes),
            workspace_bytes: scaled(WORKSPACE_BYTES, limit_bytes),
            watch_keys_bytes: scaled(WATCH_KEYS_MAX_BYTES, limit_bytes),
            watch_events_bytes: if limit_bytes < VAST_BYTES {
                scaled(WATCH_EVENTS_MAX_BYTES, limit_bytes)
            } else {
                16 * WATCH_EVENTS_MAX_BYTES
            },
            is_scarce: limit_bytes < SCARCE_BYTES,
        }
    }
}

impl Default for MemorySizes {
    fn default() -> Self {
        Self::LARGEST
    }
}

/// Shrinks a size in proportion to the memory that an idle node leaves.
const fn scaled(largest: usize, limit_bytes: u64) -> usize {
    let limit_bytes = match limit_bytes {
        ..MEMORY_MIN_BYTES => MEMORY_MIN_BYTES,
        AMPLE_BYTES.. => AMPLE_BYTES,
        _ => limit_bytes,
    };
    (largest as u64 * (limit_bytes - IDLE_NODE_BYTES) / (AMPLE_BYTES - IDLE_NODE_BYTES)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_limit_between_the_least_and_the_largest() {
        assert_eq!(MemorySizes::within(0), MemorySizes::within(MEMORY_MIN_BYTES));
        assert_eq!(MemorySizes::within(u64::MAX), MemorySizes::LARGEST);
        let sizes = [96, 256, 512, 1024].map(|mib| MemorySizes::within(mib << 20));
        assert_eq!(sizes.map(|sizes| sizes.cache_bytes >> 20), [6, 27, 60, 128]);
        assert_eq!(sizes.map(|sizes| sizes.stream_window_bytes >> 10), [32, 32, 64, 128]);
    }
}
