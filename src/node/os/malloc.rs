//! How many heaps the C library's allocator keeps.
//!
//! glibc gives threads heaps of their own, up to eight for each core, and free memory in one heap is of no
//! use to the others. A node's pages are read by one thread and freed by another, so the heaps fragment:
//! without a limit, a minute of load makes a node hold twice what it uses, and it keeps growing.

/// The most heaps of the C library's allocator in one process.
#[cfg(target_env = "gnu")]
const MEMORY_ARENAS_MAX_COUNT: i32 = 4;

/// If the process may use less memory than this, the allocator gets only one heap. A defragmentation fills the store's caches,
/// and each heap can then retain as much memory as two caches take. Four heaps would therefore take about all the memory for
/// which the caches were sized.
#[cfg(target_env = "gnu")]
const SEVERAL_ARENAS_MIN_BYTES: u64 = 2 * aspen_store::memory::AMPLE_BYTES;

/// glibc's mmap threshold: a block of at least this size goes back to the kernel when it is freed. By default glibc raises the
/// threshold up to 32 MiB. Each Argon2 password hash can then leave a hole of 19 MiB in the heap, which is too small for the
/// aligned block of the next hash.
#[cfg(target_env = "gnu")]
const MAPPED_MIN_BYTES: i32 = 8 * 1024 * 1024;

/// glibc's mmap threshold if memory is scarce: a block of at least this size goes back to the kernel when it is freed. It is
/// low, because even the holes that large requests leave in the heap matter then.
#[cfg(target_env = "gnu")]
const SCARCE_MAPPED_MIN_BYTES: i32 = 256 * 1024;

/// Limits the number of heaps. It must be called while the process has one thread, because a heap that exists
/// is never removed.
pub fn limit_heaps() {
    #[cfg(target_env = "gnu")]
    for (parameter, value) in settings(super::memory::limit_bytes()) {
        set(parameter, value);
    }
}

#[cfg(target_env = "gnu")]
fn settings(limit_bytes: u64) -> Vec<(i32, i32)> {
    let arenas_count = if limit_bytes < SEVERAL_ARENAS_MIN_BYTES { 1 } else { MEMORY_ARENAS_MAX_COUNT };
    let mut settings = vec![(libc::M_ARENA_MAX, arenas_count)];
    if aspen_store::memory::MemorySizes::within(limit_bytes).is_scarce {
        settings.push((libc::M_MMAP_THRESHOLD, SCARCE_MAPPED_MIN_BYTES));
    } else {
        settings.push((libc::M_MMAP_THRESHOLD, MAPPED_MIN_BYTES));
        // glibc keeps the trim threshold at twice the mmap threshold only while neither is set explicitly.
        settings.push((libc::M_TRIM_THRESHOLD, 2 * MAPPED_MIN_BYTES));
    }
    settings
}

#[cfg(target_env = "gnu")]
fn set(parameter: i32, value: i32) {
    // SAFETY: mallopt takes two numbers by value and touches no memory of ours. It must not run beside
    // an allocation of another thread, and there is no other thread yet.
    #[expect(unsafe_code, reason = "the C library offers nothing else to a program that runs already")]
    let taken = unsafe { libc::mallopt(parameter, value) };
    if taken == 0 {
        tracing::debug!(parameter, value, "the C library refused a setting of malloc");
    }
}

#[cfg(test)]
#[cfg(target_env = "gnu")]
mod tests {
    use super::*;

    #[test]
    fn a_node_whose_caches_follow_its_limit_has_one_heap() {
        let has_one = |mib: u64| settings(mib << 20).contains(&(libc::M_ARENA_MAX, 1));
        assert_eq!([96, 256, 1024, 2048].map(has_one), [true, true, true, false]);
    }
}
