//! Tunes glibc's allocator: limits its number of heaps (arenas), and makes it return free memory.
//!
//! By default glibc gives threads their own heaps, up to eight per core, and memory that is free in one heap
//! cannot be used by the others. In a node, one thread reads a database page and another frees it, so the
//! heaps fragment. Without a limit, a node holds twice the memory that it uses after a minute of load, and
//! keeps growing.

#[cfg(target_env = "gnu")]
mod trim;

/// The most heaps (arenas) that glibc's allocator may create in this process.
#[cfg(target_env = "gnu")]
const MEMORY_ARENAS_MAX_COUNT: i32 = 4;

/// If the process's memory limit is below this, glibc's allocator gets only one heap. After a database
/// defragmentation has filled the store's caches, each heap can retain twice the memory of a cache. Four such
/// heaps would use up nearly all of a smaller limit.
#[cfg(target_env = "gnu")]
const SEVERAL_ARENAS_MIN_BYTES: u64 = 2 * aspen_store::memory::AMPLE_BYTES;

/// glibc's mmap threshold: a block of at least this size goes back to the kernel when it is freed.
///
/// It is fixed so that the 19 MiB block of an Argon2 password hash stays out of the heap. By default glibc
/// raises the threshold up to 32 MiB. Each hash can then leave a hole in the heap that is too small for the
/// next hash's aligned block.
#[cfg(target_env = "gnu")]
const MAPPED_MIN_BYTES: i32 = 8 * 1024 * 1024;

/// glibc's mmap threshold if memory is scarce: a block of at least this size goes back to the kernel when it
/// is freed. It is low because a node with little memory cannot afford the holes that freed request buffers
/// would leave in the heap.
#[cfg(target_env = "gnu")]
const SCARCE_MAPPED_MIN_BYTES: i32 = 256 * 1024;

/// Limits the number of glibc's allocator heaps, and sets its thresholds for returning memory to the kernel.
/// Call this while the process still has only one thread, because a heap is never removed once it exists.
#[cfg_attr(not(target_env = "gnu"), expect(unused_variables))]
pub fn limit_heaps(memory_limit_bytes: Option<u64>) {
    #[cfg(target_env = "gnu")]
    for (parameter, value) in settings(super::memory::limit_bytes(memory_limit_bytes)) {
        set(parameter, value);
    }
}

/// Returns the allocator's free memory to the kernel after each burst of work, until the runtime ends.
pub fn trim_after_bursts() {
    #[cfg(target_env = "gnu")]
    tokio::spawn(trim::after_bursts());
}

#[cfg(target_env = "gnu")]
fn settings(limit_bytes: u64) -> Vec<(i32, i32)> {
    let arenas_count = if limit_bytes < SEVERAL_ARENAS_MIN_BYTES { 1 } else { MEMORY_ARENAS_MAX_COUNT };
    let mut settings = vec![(libc::M_ARENA_MAX, arenas_count)];
    if aspen_store::memory::MemorySizes::within(limit_bytes).is_scarce {
        settings.push((libc::M_MMAP_THRESHOLD, SCARCE_MAPPED_MIN_BYTES));
    } else {
        settings.push((libc::M_MMAP_THRESHOLD, MAPPED_MIN_BYTES));
        // Set the trim threshold to twice the mmap threshold. glibc keeps that ratio by itself only while
        // neither is set explicitly.
        settings.push((libc::M_TRIM_THRESHOLD, 2 * MAPPED_MIN_BYTES));
    }
    settings
}

#[cfg(target_env = "gnu")]
fn set(parameter: i32, value: i32) {
    // SAFETY: mallopt takes two numbers by value and touches no memory of ours. It must not run while another
    // thread allocates, and there is no other thread yet.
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
