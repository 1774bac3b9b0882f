//! The memory limit of the process: whether it is enough, and how much of it a node in memory may fill with its files.
//!
//! The lowest limit counts: the machine's memory, the control groups, and the resource limits. The files get half of what the
//! process itself leaves of that. The other half is for requests, replies and caches.

use std::fs;
use std::path::Path;

use bytesize::ByteSize;
use rustix::process::{Resource, getrlimit};

/// Part of the memory, as a divisor, that the files may take.
const FILES_DIVISOR: u64 = 2;

/// Memory that a busy node takes however little it stores: its code, threads, the tail of its log and unsaved changes.
const PROCESS_BYTES: u64 = 128 * 1024 * 1024;

/// Smallest capacity. An empty node needs a few megabytes to start.
const CAPACITY_MIN_BYTES: u64 = 16 * 1024 * 1024;

/// Memory that a node needs beside its page cache under a steady load of small writes, with its requests in flight.
const BESIDE_CACHE_BYTES: u64 = PROCESS_BYTES + 64 * 1024 * 1024;

/// Warns if the kernel may kill a node with this page cache, which could not log anything then. It blocks for a moment.
pub(super) fn warn_if_low(cache_bytes: u64) {
    let (limit, needed) = (ByteSize(limit_bytes()), ByteSize(BESIDE_CACHE_BYTES + cache_bytes));
    if limit < needed {
        tracing::warn!(
            "the memory limit of {limit} is too low: with a page cache of {}, the node needs at least {needed}, and may be killed under load. Raise the limit, or lower storage_options.cache_bytes",
            ByteSize(cache_bytes)
        );
    }
}

/// The capacity for files that have taken `held_bytes` so far. It blocks for a moment.
pub(super) fn capacity_bytes(held_bytes: u64) -> u64 {
    // Other programs take memory too. A unit with `ProcSubset=pid` cannot see how much.
    let available = available_bytes(&read("/proc/meminfo")).unwrap_or(u64::MAX);
    let of_limit = limit_bytes().saturating_sub(PROCESS_BYTES) / FILES_DIVISOR;
    of_limit.min(held_bytes.saturating_add(available / FILES_DIVISOR)).max(CAPACITY_MIN_BYTES)
}

fn limit_bytes() -> u64 {
    let limits = [
        physical_bytes(),
        cgroup_limit(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup")),
        getrlimit(Resource::Data).current,
        getrlimit(Resource::As).current,
    ];
    limits.into_iter().flatten().min().unwrap_or(u64::MAX)
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn physical_bytes() -> Option<u64> {
    // SAFETY: sysconf takes a number by value and touches no memory of ours.
    #[expect(unsafe_code, reason = "the hardened unit hides /proc/meminfo")]
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    // SAFETY: as above.
    #[expect(unsafe_code, reason = "the number of pages is of no use without their size")]
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    u64::try_from(pages).ok()?.checked_mul(u64::try_from(page_bytes).ok()?)
}

fn available_bytes(meminfo: &str) -> Option<u64> {
    let kib = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    kib.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest memory limit of the groups that `/proc/self/cgroup` lists and of their ancestors, in cgroup v2 or v1. In a
/// container the process's own group may be mounted as the root.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[&str]) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"]),
            _ => return None,
        };
        let dirs = Path::new(group.trim_start_matches('/')).ancestors().map(|group| mount.join(group));
        let paths = dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file)));
        paths.filter_map(|path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("system.slice/memory.max", "300\n"),
            ("system.slice/aspen.service/memory.max", "max\n"),
            ("system.slice/throttled.service/memory.high", "200\n"),
            ("memory/memory.limit_in_bytes", "100\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }
        for (groups, limit) in [
            ("0::/system.slice/aspen.service\n", Some(300)),
            ("0::/system.slice/throttled.service\n", Some(200)),
            ("5:cpu:/system.slice\n4:memory:/docker/1f\n0::/\n", Some(100)),
            ("0::/user.slice\n", None),
            ("", None),
        ] {
            assert_eq!(cgroup_limit(root.path(), groups), limit, "{groups}");
        }
    }

    #[test]
    fn the_files_get_at_most_half_of_the_machine() {
        assert_eq!(available_bytes("MemFree: 1 kB\nMemAvailable:    2 kB\n"), Some(2048));
        assert!((1..=physical_bytes().unwrap() / 2).contains(&capacity_bytes(u64::MAX)));
    }
}
