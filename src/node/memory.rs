//! Sizes a node's caches and memory pools from its memory limit. Memory that the settings require, such as
//! for a larger cache or larger requests, is subtracted first.
//!
//! An in-memory node keeps its log and state as files in memory. These files may take up to half of what
//! remains of the memory limit after `PROCESS_BYTES`. Their capacity never falls below `CAPACITY_MIN_BYTES`.

use aspen_model::limits;
use aspen_store::memory::{AMPLE_BYTES, MEMORY_MIN_BYTES, MemorySizes};
use bytesize::ByteSize;

use crate::config::{Config, Storage};
use crate::os::memory::{available_bytes, limit, limit_bytes};

/// The files of an in-memory node (its log and state) may take up to 1/N of the memory limit that remains
/// after `PROCESS_BYTES`, where N is this number. They may also grow by no more than 1/N of the machine's
/// free memory. `CAPACITY_MIN_BYTES` overrides both limits.
const FILES_DIVISOR: u64 = 2;

/// The part of the memory limit that an in-memory node reserves for the process itself, before it sizes its
/// in-memory files.
const PROCESS_BYTES: u64 = 128 * 1024 * 1024;

/// The smallest capacity for the files of an in-memory node. An empty node needs a few megabytes to start.
const CAPACITY_MIN_BYTES: u64 = 16 * 1024 * 1024;

/// The page cache of an in-memory node is at most 1/N of the capacity for its files, where N is this number.
/// The cache is kept small because it only duplicates data that is already in memory.
const CACHE_DIVISOR: u64 = 16;

/// How many copies of one write request a leader can hold in memory at once, used to reserve memory for large
/// requests. They include the JSON, the decoded request, the log entry, the messages to two followers, and
/// the copies for the log and the state.
const REQUEST_COPIES_COUNT: u64 = 10;

/// Chooses the sizes of the node's caches and pools, and logs them. It warns in advance if the memory limit
/// is so low that the kernel may kill the node, because a killed node cannot log the reason.
pub(crate) fn sizes(config: &Config) -> MemorySizes {
    let (limit, source) = limit(config.memory_limit_bytes);
    let limit = ByteSize(limit);
    tracing::info!("the memory limit of {limit} comes from {source}");
    let files_bytes =
        matches!(config.storage, Storage::Memory).then(|| capacity_bytes(config.memory_limit_bytes, 0));
    let cache_max_bytes = files_bytes.map_or(u64::MAX, |bytes| bytes / CACHE_DIVISOR);
    let cache_bytes = config.storage_options.cache_bytes.map(|bytes| bytes.min(cache_max_bytes));
    let cache_beyond_default = |limit_bytes: u64| {
        // Compute by how much the configured cache exceeds the default cache. The code below subtracts this
        // excess from the memory limit. Limits above `AMPLE_BYTES` have a larger default cache, but the
        // reduced limit may no longer qualify for it. So compare with the default for a limit of at most
        // `AMPLE_BYTES`.
        let default_bytes = MemorySizes::within(limit_bytes.min(AMPLE_BYTES)).cache_bytes;
        cache_bytes.unwrap_or(0).saturating_sub(default_bytes as u64)
    };
    let larger_request_bytes = config.kv.max_request_bytes.saturating_sub(limits::REQUEST_MAX_BYTES) as u64;
    let reserved_bytes = files_bytes.unwrap_or(0) + REQUEST_COPIES_COUNT * larger_request_bytes;

    let needed = ByteSize(MEMORY_MIN_BYTES + reserved_bytes + cache_beyond_default(MEMORY_MIN_BYTES));
    if limit < needed {
        tracing::warn!(
            "the memory limit of {limit} is too low: the node needs at least {needed}, and may be killed under load. Raise the limit, or lower storage_options.cache_bytes or kv.max_request_bytes if they are set"
        );
    }
    let left_bytes = limit.0.saturating_sub(reserved_bytes);
    let sizes = MemorySizes::within(left_bytes.saturating_sub(cache_beyond_default(left_bytes)));
    let cache = ByteSize(cache_bytes.unwrap_or(cache_max_bytes.min(sizes.cache_bytes as u64)));
    let [unsaved, bodies, replies, open] =
        [sizes.unsaved_bytes, sizes.input_bytes, sizes.output_bytes, sizes.open_bytes]
            .map(|bytes| ByteSize(bytes as u64));
    tracing::info!(
        "with {limit} of memory, the page cache gets {cache}, changes since the last checkpoint {unsaved}, request bodies {bodies}, replies {replies}, and open connections, requests and watches {open}; {} writes can run at once",
        sizes.requests_count
    );
    MemorySizes { cache_bytes: usize::try_from(cache.0).unwrap_or(usize::MAX), ..sizes }
}

/// Returns how many bytes the files of an in-memory node may take in total, given that they already take
/// `held_bytes`. This function blocks briefly.
pub(crate) fn capacity_bytes(memory_limit_bytes: Option<u64>, held_bytes: u64) -> u64 {
    let available = available_bytes().unwrap_or(u64::MAX);
    let of_limit = limit_bytes(memory_limit_bytes).saturating_sub(PROCESS_BYTES) / FILES_DIVISOR;
    of_limit.min(held_bytes.saturating_add(available / FILES_DIVISOR)).max(CAPACITY_MIN_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_get_at_most_half_of_the_limit() {
        assert!((1..=limit_bytes(None) / 2).contains(&capacity_bytes(None, u64::MAX)));
        assert_eq!(capacity_bytes(Some(192 << 20), u64::MAX), 32 << 20);
    }
}
