//! A node that ends releases all that it has held, and one that fails leaves its host running.

use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

use aspen::bootstrap::{Builder, ErrorKind};
use aspen::testing::Cluster;

use super::{Data, in_time, own_process, serving, stop, stored, write};
use crate::support::{PATIENCE, eventually, preload, wait_until};

/// A library for `LD_PRELOAD`. While the file that `HOLD` names exists, a sync of the log does not return.
/// Such a sync creates the directory that `HELD` names.
const HELD_SYNC: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int held(long call, int fd) {
  char link[64], path[4096] = {0};
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  int is_log = readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".segment");
  while (is_log && access(getenv("HOLD"), F_OK) == 0) {
    mkdir(getenv("HELD"), 0700);
    usleep(10000);
  }
  return syscall(call, fd);
}

int fsync(int fd) { return held(SYS_fsync, fd); }
int fdatasync(int fd) { return held(SYS_fdatasync, fd); }
"#;

/// glibc's `struct mallinfo2`.
#[repr(C)]
struct HeapStatistics {
    _arenas: [usize; 4],
    mapped_bytes: usize,
    _fast_bins: [usize; 2],
    allocated_bytes: usize,
    _free: [usize; 2],
}

// SAFETY: the function takes nothing, and returns ten numbers of the type `size_t`.
#[expect(unsafe_code, reason = "only the C library knows how much of its heap is in use")]
unsafe extern "C" {
    safe fn mallinfo2() -> HeapStatistics;
}

/// What this process holds.
#[derive(Clone, Copy, Debug)]
struct Usage {
    threads: usize,
    descriptors: usize,
    heap_bytes: usize,
}

impl Usage {
    fn now() -> Self {
        let count = |dir: &str| fs::read_dir(dir).unwrap().count();
        let heap = mallinfo2();
        let heap_bytes = heap.allocated_bytes + heap.mapped_bytes;
        Self { threads: count("/proc/self/task"), descriptors: count("/proc/self/fd"), heap_bytes }
    }

    /// Waits until the process holds no more than this and the `tolerance`.
    async fn await_again(self, tolerance: Self) {
        let until = Instant::now() + PATIENCE / 2;
        eventually("the process has not grown", async || {
            let now = Self::now();
            let is_regained = now.threads <= self.threads + tolerance.threads
                && now.descriptors <= self.descriptors + tolerance.descriptors
                && now.heap_bytes <= self.heap_bytes + tolerance.heap_bytes;
            assert!(is_regained || Instant::now() < until, "the process has grown from {self:?} to {now:?}");
            is_regained
        })
        .await;
    }
}

fn is_locked(dir: &Path) -> bool {
    File::open(dir.join("lock")).unwrap().try_lock_shared().is_err()
}

/// Starts a node for each write. It drops every other node, and stops the rest, including the last one.
async fn write_in_turns(dir: &Path, count: usize, written: &mut Data) {
    for left in (0..count).rev() {
        let node = serving(Builder::on_disk(dir)).await;
        write(node.client(), "key", written).await;
        if left.is_multiple_of(2) {
            stop(&node).await;
            assert!(!is_locked(dir));
        }
    }
}

#[tokio::test]
async fn two_hundred_starts_and_stops_leak_nothing_and_lose_no_write() {
    let Some(dir) = own_process(|_, _| {}) else { return };
    let (dir, mut written) = (dir.join("data"), Data::new());
    write_in_turns(&dir, 10, &mut written).await;
    let warm = Usage::now();
    write_in_turns(&dir, 200, &mut written).await;
    // The test's own record of the writes grows, and the allocator's caches count as in use.
    warm.await_again(Usage { threads: 0, descriptors: 0, heap_bytes: 256 << 10 }).await;

    let node = serving(Builder::on_disk(dir)).await;
    assert_eq!(stored(node.client()).await, written);
    stop(&node).await;
}

async fn restart_third_member(cluster: &mut Cluster, count: usize, written: &mut Data) {
    for _ in 0..count {
        in_time(cluster.stop_member(3)).await.unwrap();
        write(cluster.client(), "key", written).await;
        in_time(cluster.start_member(3)).await.unwrap();
        in_time(cluster.member(3).ready()).await.unwrap();
        assert_eq!(stored(cluster.member(3).client()).await, *written);
    }
}

#[tokio::test]
async fn twenty_restarts_of_a_member_leak_nothing_in_it_or_in_its_peers() {
    if own_process(|_, _| {}).is_none() {
        return;
    }
    let (mut cluster, mut written) = (in_time(Cluster::start(3)).await.unwrap(), Data::new());
    restart_third_member(&mut cluster, 4, &mut written).await;
    let warm = Usage::now();
    restart_third_member(&mut cluster, 20, &mut written).await;
    // The pools and caches of running members vary. One thread or descriptor for each restart exceeds this.
    warm.await_again(Usage { threads: 10, descriptors: 10, heap_bytes: 2 << 20 }).await;
}

#[tokio::test]
async fn a_node_whose_directory_is_removed_ends_and_leaves_its_host_running() {
    let (base, mut written) = (tempfile::tempdir().unwrap(), Data::new());
    let dir = base.path().join("data");
    let (node, other) = (serving(Builder::on_disk(dir.clone())).await, serving(Builder::in_memory()).await);
    node.client().put("key", "value").await.unwrap();
    // A file that the node makes at this moment fails the removal.
    wait_until("the directory is removed", || fs::remove_dir_all(&dir).is_ok());
    let error = in_time(node.ended()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NeedsOperator, "{error}");
    assert!(error.to_string().contains("was removed, replaced or unmounted"), "{error}");
    assert_eq!(in_time(node.ready()).await.unwrap_err().kind(), ErrorKind::NeedsOperator);
    assert!(node.client().put("key", "lost").await.is_err());
    assert!(!dir.exists(), "the node has made an empty cluster");

    write(other.client(), "key", &mut written).await;
    assert_eq!(stored(other.client()).await, written);
    stop(&other).await;
}

#[tokio::test]
async fn a_stuck_writer_is_reported_and_keeps_the_directory_locked_until_it_returns() {
    let Some(base) = own_process(|command, dir| {
        command.env("LD_PRELOAD", preload::build(dir, HELD_SYNC, &[]));
        command.env("HOLD", dir.join("hold")).env("HELD", dir.join("held"));
    }) else {
        return;
    };
    let (dir, mut written) = (base.join("data"), Data::new());
    let node = serving(Builder::on_disk(dir.clone())).await;
    write(node.client(), "key", &mut written).await;
    fs::write(base.join("hold"), "").unwrap();
    tokio::select! {
        reply = node.client().put("in doubt", "") => panic!("the write did not wait for its sync: {reply:?}"),
        () = eventually("a sync hangs", async || base.join("held").exists()) => {}
    }
    let error = in_time(node.stop()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stuck, "{error}");
    drop(node);
    assert!(is_locked(&dir));

    println!("phase: the sync returns");
    fs::remove_file(base.join("hold")).unwrap();
    eventually("the directory is released", async || !is_locked(&dir)).await;
    let node = serving(Builder::on_disk(dir)).await;
    let mut found = stored(node.client()).await;
    found.remove("in doubt");
    assert_eq!(found, written);
    stop(&node).await;
}
