//! A node does not take a pause of its process for a stall of its disk.

use std::time::Duration;

use crate::support::node::Node;
use crate::support::writers::Load;
use crate::support::{let_pass, preload, wait_until};

/// Longer than a sync may take before its disk counts as stalled.
const PAUSE: Duration = Duration::from_millis(3_500);

fn has_stopped(node: &Node) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().flatten();
    let mut states = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    states.all(|stat| stat.contains(") T "))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_is_paused_during_a_sync_does_not_blame_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    let library = preload::build(dir.path(), include_str!("paused_sync.c"), &[]);
    let pause = dir.path().join("pause");
    let mut node = Node::new(1, dir.path(), &[])
        .with_env("LD_PRELOAD", library.to_str().unwrap())
        .with_env("PAUSE_ONCE", pause.to_str().unwrap());
    node.start_serving();
    let load = Load::start(&node.client());
    load.progress(8).await;
    std::fs::write(pause, "").unwrap();
    wait_until("the node has stopped in a sync", || has_stopped(&node));
    let_pass(PAUSE);
    node.signal("CONT");
    load.progress(50).await;
    load.stop().await;
    // A busy machine can make the disk slow, but a stall lasts for 30 s.
    assert_ne!(node.get("/cluster").ok()["disk"]["state"], "stalled");
    assert!(!node.log().contains("is stalled"));
}
