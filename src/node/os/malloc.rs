//! How many heaps the C library's allocator keeps.
//!
//! glibc gives threads heaps of their own, up to eight for each processor, and what is free in one is of no
//! use to the others. A node's pages are read by one thread and let go by another, so that its heaps fill
//! with holes: under a minute of load it held twice what it used, and went on growing.

/// Heaps of the C library's allocator in one process.
#[cfg(target_env = "gnu")]
const MEMORY_ARENAS_MAX_COUNT: i32 = 4;

/// Size from which a freed block goes back to the kernel. By default glibc raises it up to 32 MiB, and each Argon2 hash
/// can then leave a hole of 19 MiB that is too small for the next, aligned one.
#[cfg(target_env = "gnu")]
const MAPPED_MIN_BYTES: i32 = 8 * 1024 * 1024;

/// The same if memory is scarce, where the holes of large requests matter too.
#[cfg(target_env = "gnu")]
const SCARCE_MAPPED_MIN_BYTES: i32 = 256 * 1024;

/// Bounds the heaps. To be called while the process has one thread: a heap that exists stays.
pub fn bound() {
    #[cfg(target_env = "gnu")]
    if aspen_store::memory::MemorySizes::within(super::memory::limit_bytes()).is_scarce {
        set(libc::M_ARENA_MAX, 1);
        set(libc::M_MMAP_THRESHOLD, SCARCE_MAPPED_MIN_BYTES);
    } else {
        set(libc::M_ARENA_MAX, MEMORY_ARENAS_MAX_COUNT);
        set(libc::M_MMAP_THRESHOLD, MAPPED_MIN_BYTES);
        // glibc keeps this relation by itself only while neither is set.
        set(libc::M_TRIM_THRESHOLD, 2 * MAPPED_MIN_BYTES);
    }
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
