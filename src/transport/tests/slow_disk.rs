//! Three nodes in one process, one of which has a disk that hangs or is slow to read.

use std::time::{Duration, Instant};

use aspen_model::{DiskState, NodeState, RangeRequest};
use aspen_raft::backend::{ClusterController, KeyValueStore};
use aspen_raft::consensus::observe;
use aspen_store::files::durability::fsync_monitor::SYNC_STALLED_MS;
use aspen_store::wal::LOG_DIR;
use bytes::Bytes;

use super::whole_members::{cluster, eventually, leader};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_whose_disk_hangs_hands_over_and_does_not_come_back_with_it() {
    let nodes = cluster().await;
    let stuck = leader(&nodes).await;
    let others: Vec<_> = nodes.iter().filter(|node| node.id() != stuck.id()).collect();
    stuck.put("before").await;

    stuck.disk.hold_syncs(LOG_DIR);
    let hung = Instant::now();
    // The others are a majority and keep it, but the leader's own write begins to hang.
    others[0].put("meanwhile").await;
    let moved = async || others.iter().all(|node| node.leader().is_some_and(|leader| leader != stuck.id()));
    eventually("another node leads", moved).await;
    println!("another node led {:?} after the disk began to hang", hung.elapsed());
    assert!(hung.elapsed() > Duration::from_millis(SYNC_STALLED_MS), "not for a hiccup");
    others[0].put("after").await;
    // Raft on the stuck node waits for its disk, yet clients of that node get their writes done.
    stuck.put("through the stuck node").await;
    let status = stuck.cluster.status();
    assert_eq!(status.state, NodeState::DiskStalled, "{}", status.detail);
    assert_eq!(status.disk.unwrap().state, DiskState::Stalled);

    let second = others[0].leader();
    stuck.disk.release_syncs();
    eventually("it follows", async || stuck.leader() == second).await;
    eventually("it has caught up", async || stuck.has("through the stuck node").await).await;
    assert!(stuck.has("before").await && stuck.has("meanwhile").await && stuck.has("after").await);
    assert_eq!(stuck.pressure.status(Instant::now()).state, DiskState::Stalled, "for a while yet");
    assert_eq!(stuck.cluster.status().state, NodeState::Serving, "but it serves");
    assert_eq!(others[0].leader(), second);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_whose_disk_hangs_costs_the_leader_nothing() {
    let nodes = cluster().await;
    let leading = leader(&nodes).await;
    let stuck = nodes.iter().find(|node| node.id() != leading.id()).unwrap();
    stuck.disk.hold_syncs(LOG_DIR);
    leading.put("meanwhile").await;
    let stalled = async || stuck.cluster.status().state == NodeState::DiskStalled;
    eventually("the follower's disk is seen to hang", stalled).await;
    leading.put("after").await;
    assert!(nodes.iter().all(|node| node.leader() == Some(leading.id())));
    stuck.disk.release_syncs();
    eventually("it has caught up", async || stuck.has("after").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_whose_disk_hangs_answers_heartbeats_only_until_it_counts_as_stalled() {
    let nodes = cluster().await;
    let leading = leader(&nodes).await;
    let stuck = nodes.iter().find(|node| node.id() != leading.id()).unwrap();
    let unheard = || observe::with_metrics(&leading.raft, |it| observe::unheard_for(it, stuck.id()));
    stuck.disk.hold_syncs(LOG_DIR);
    let hung = Instant::now();
    leading.put("meanwhile").await;
    let a_second = Duration::from_secs(1);
    let is_heard_during_the_sync =
        async || unheard().is_some_and(|unheard| unheard + a_second < hung.elapsed());
    eventually("it answers although its sync has lasted a second", is_heard_during_the_sync).await;
    eventually("its answers end", async || unheard() > Some(2 * a_second)).await;
    stuck.disk.release_syncs();
    eventually("it answers again", async || unheard().is_some_and(|unheard| unheard < a_second)).await;
}

#[test]
fn read_that_gets_no_thread_in_time_does_not_say_that_the_disk_hangs() {
    const THREADS: usize = 16;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.max_blocking_threads(THREADS).enable_all().build().unwrap().block_on(async {
        let nodes = cluster().await;
        let busy = leader(&nodes).await;
        busy.put("key").await;
        assert!(busy.has("key").await);
        let range =
            RangeRequest { range_end: Bytes::from("z"), serializable: true, ..RangeRequest::get("a") };

        // Each thread for blocking work is taken until its sender is dropped.
        let taken = [(); THREADS].map(|()| {
            let (sender, dropped) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || dropped.recv());
            sender
        });
        let late = busy.service.kv.read(range.clone()).await.unwrap_err();
        assert_eq!(late.code(), "read_timed_out", "{late}");
        assert!(late.to_string().contains("within 5000 ms: the node is too busy"), "{late}");

        drop(taken);
        assert_eq!(busy.service.kv.read(range).await.unwrap().range.kvs.len(), 1);
    });
}
