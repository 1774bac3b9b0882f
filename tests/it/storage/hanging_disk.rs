//! Disks that hang under real nodes: nothing else hangs with them.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use aspen_model::Role;
use serde_json::json;
use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::disk::FreezableDisk;
use crate::support::http::Answer;
use crate::support::node::Node;
use crate::support::{PATIENCE, eventually, noise, skipped, wait_until};

/// Longer than a disk may hang before it counts as stalled.
const FROZEN_FOR: Duration = Duration::from_secs(8);

/// The longest that a read waits for a disk that hangs, with some time for a busy machine.
const READ_MAX: Duration = Duration::from_millis(6_000);

/// The same for what never waits for a disk.
const PROBE_MAX: Duration = Duration::from_millis(1_000);

/// Writers and readers at a time: more than the runtime has threads.
const AT_ONCE: usize = 16;

/// Requests that log a line each. They are more than a pipe or a socket and the node's queue hold.
const LOGGED_REQUESTS: usize = 5_000;

const LOG_EACH_REQUEST: [&str; 2] = ["--log-filter", "warn,aspen_api::middleware=debug"];

fn write(node: &Node, key: &str, bytes: usize) -> Option<Answer> {
    let body = json!({ "put": { "key": key, "value": noise(0, bytes) } });
    node.try_post("/write", &body).ok()
}

fn read(node: &Node, key: &str) -> Answer {
    node.post("/read", &json!({ "get": { "key": key }, "consistency": "stale" }))
}

/// Asks for something that must be answered at once, whatever the disk does.
fn probe(node: &Node, path: &str) -> Answer {
    let asked = Instant::now();
    let answer = node.get(path);
    let took = asked.elapsed();
    assert!(took < PROBE_MAX, "{path} took {took:?}: {answer:?}");
    answer
}

/// Puts a node whose disk hangs under load until that is over, and holds it to its times.
fn keep_busy<'s>(scope: &'s thread::Scope<'s, '_>, node: &'s Node, is_over: &'s (impl Fn() -> bool + Sync)) {
    for number in 0..AT_ONCE {
        // So small that it takes no time to apply, but where that makes the state's file longer.
        let key = format!("during-{number}");
        scope.spawn(move || {
            while !is_over() {
                write(node, &key, 20_000);
            }
        });
        scope.spawn(move || {
            while !is_over() {
                let asked = Instant::now();
                let answer = read(node, "before");
                let took = asked.elapsed();
                assert!(took < READ_MAX, "a read took {took:?}: {answer:?}");
                if answer.status != 200 {
                    assert_stalled(&answer);
                }
            }
        });
    }
}

fn assert_stalled(answer: &Answer) {
    let error = &answer.json()["error"];
    assert_eq!((answer.status, &error["code"]), (503, &json!("disk_stalled")), "{answer:?}");
    assert_eq!(error["details"]["node_id"], 1, "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_disk_hangs_is_replaced_and_goes_on_answering() {
    let dir = TempDir::new().unwrap();
    let test = "leader_whose_disk_hangs_is_replaced";
    let Some(disk) = FreezableDisk::mount(&dir.path().join("n1"), test) else { return };
    let cluster = Cluster::start_in(dir, 3, &[]).await;
    let nodes = &cluster.nodes;
    assert_eq!(nodes[0].status().await.role, Role::Leader);
    nodes[0].put("before", "written");

    let frozen = disk.freeze();
    let began = Instant::now();
    let is_over = || began.elapsed() >= FROZEN_FOR;
    thread::scope(|scope| {
        // The others commit what the leader's disk does not take, and the leader applies it.
        keep_busy(scope, &nodes[0], &is_over);
        while !is_over() {
            for path in ["/livez", "/metrics", "/cluster", "/nodes/1"] {
                assert_eq!(probe(&nodes[0], path).status, 200, "{path}");
            }
            probe(&nodes[0], "/readyz");
            probe(&nodes[0], "/health");
        }
        assert_eq!(probe(&nodes[0], "/readyz").json()["state"], "disk_stalled");
        assert!(nodes[0].figure("aspen_disk_is_stalled") > 0.0);
        wait_until("another node leads", || probe(&nodes[1], "/cluster").json()["leader"] != 1);
        // Through the node whose disk hangs, to the new leader.
        nodes[0].wait_until_writable();
        assert_eq!(nodes[0].value("is-writable").as_deref(), Some(""));
        drop(frozen);
    });
    let newest = nodes[1].status().await.revision;
    eventually("node 1 has caught up", async || nodes[0].status().await.revision >= newest).await;
    assert_eq!(nodes[0].value("before").as_deref(), Some("written"));
}

fn start_and_overfill_log(node: &mut Node) {
    node.start_serving();
    for _ in 0..LOGGED_REQUESTS {
        assert_eq!(node.get("/livez").status, 200);
    }
    node.put("key", "value");
}

#[test]
fn a_node_serves_while_nobody_reads_its_log_and_says_how_many_lines_it_dropped() {
    let dir = TempDir::new().unwrap();
    let pipe = dir.path().join("pipe");
    let script = r#"mkfifo "$0" && exec "$@" 2<>"$0""#;
    let mut node = Node::new(1, dir.path(), &LOG_EACH_REQUEST).with_launcher(&[
        "sh",
        "-c",
        script,
        pipe.to_str().unwrap(),
    ]);
    start_and_overfill_log(&mut node);

    let mut lines = BufReader::new(File::open(pipe).unwrap()).lines();
    let reader = thread::spawn(move || {
        lines.any(|line| line.unwrap().contains("log lines because the log output was blocked"))
    });
    wait_until("the log reports its gap", || reader.is_finished());
    assert!(reader.join().unwrap(), "the log ended without the report");
}

#[test]
fn a_node_serves_while_journald_hangs() {
    if !Command::new("unshare").args(["--mount", "true"]).output().is_ok_and(|ran| ran.status.success()) {
        return skipped("a_node_serves_while_journald_hangs", "no mount namespace can be made");
    }
    let dir = TempDir::new().unwrap();
    let run = dir.path().join("run");
    std::fs::create_dir_all(run.join("systemd/journal")).unwrap();
    let journal = UnixDatagram::bind(run.join("systemd/journal/socket")).unwrap();
    // Only the node sees this directory as /run.
    let script =
        r#"mount --bind "$0" /run && exec env JOURNAL_STREAM=$(stat -Lc %d:%i /proc/self/fd/2) "$@""#;
    let mut node = Node::new(1, dir.path(), &LOG_EACH_REQUEST)
        .with_flags(["--log-format", "auto"])
        .with_launcher(&["unshare", "--mount", "sh", "-c", script, run.to_str().unwrap()]);
    start_and_overfill_log(&mut node);

    journal.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut lines = std::iter::from_fn(|| {
        let mut line = [0; 4_096];
        let length = journal.recv(&mut line).ok()?;
        Some(String::from_utf8_lossy(&line[..length]).into_owned())
    });
    let request =
        lines.find(|line| line.contains("ASPEN_ROUTE") && line.contains("/livez")).expect("fields arrive");
    assert!(request.contains(" route="), "the message has the fields too: {request}");
    assert!(lines.any(|line| line.contains("log lines because the log output was blocked")));
}
