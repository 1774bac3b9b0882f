//! The leadership moves on demand, and before a leader stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use aspen_client::KvClient;
use aspen_model::NodeId;
use bytes::Bytes;
use serde_json::{Value as Json, json};

use super::{cluster, voters, wait_for_log, wait_until_missed};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::{eventually, programs, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn the_leadership_goes_to_whom_it_is_handed_and_to_nobody_who_cannot_take_it() {
    let mut three = Cluster::start(3, &[]).await;
    for _ in 0..3 {
        let leader = three.leader().await;
        let (to, through) = (three.nodes[(leader + 1) % 3].id, &three.nodes[(leader + 2) % 3]);
        let answer = through.post("/transfer-leader", &json!({ "to": to })).ok();
        assert_eq!(answer["leader"], to, "{answer}");
        wait_until("all follow it", || three.nodes.iter().all(|node| cluster(node)["leader"] == to));
        through.put("under", &format!("node {to}"));
        // Everybody's log says who leads, and everybody knows what the leader knows of the members.
        let term = &cluster(through)["term"];
        for node in &three.nodes {
            wait_for_log(node, &[&format!("node {to} leads in term {term}")]);
        }
        wait_until("a follower lists how far each member has got", || {
            let listed = programs::aspen()
                .args(["--addr", &through.http().to_string(), "--json", "member", "list"])
                .output()
                .expect("the client's binary starts");
            let listed: Json = serde_json::from_slice(&listed.stdout).expect("members are listed in JSON");
            let members = listed.as_array().expect("members are a list");
            let is_known = |member: &Json| {
                let leads = member["node_id"] == to;
                member["matched_index"].is_u64() && (leads || member["last_heard_ms"].is_u64())
            };
            members.len() == 3 && members.iter().all(is_known)
        });
    }
    let leader = three.leader().await;
    let old = three.nodes[leader].id;
    let led = three.nodes[(leader + 1) % 3]
        .client()
        .admin()
        .transfer_leader(None)
        .await
        .expect("somebody takes it");
    assert_ne!(led, NodeId(old));

    let leader = three.leader().await;
    let dead = (leader + 1) % 3;
    three.nodes[dead].kill();
    let id = three.nodes[dead].id;
    wait_until_missed(&three.nodes[leader], id);
    let answer = three.nodes[leader].post("/transfer-leader", &json!({ "to": id }));
    assert_eq!(
        (answer.status, answer.json()["error"]["code"].as_str()),
        (409, Some("not_handed_over")),
        "{answer:?}"
    );
    let answer = three.nodes[leader].post("/transfer-leader", &json!({ "to": 9 }));
    assert_eq!(
        (answer.status, answer.json()["error"]["code"].as_str()),
        (404, Some("unknown_node")),
        "{answer:?}"
    );
    assert_eq!(cluster(&three.nodes[leader])["role"], "leader");
    three.nodes[leader].put("still", "taken");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_under_load_fails_no_write_and_needs_no_election_timeout() {
    // The timeout is long, so that a write that waits for it differs from one that waits for a busy machine.
    const ELECTION_TIMEOUT_MS: u64 = 3_000;
    // A hand-over and a client's new connection take some round trips, which are slow where writes are slow.
    const PAUSE_MAX_WRITES: u32 = 15;
    const PAUSE_MARGIN: Duration = Duration::from_millis(700);
    const RESTARTS: usize = 5;
    let dir = tempfile::tempdir().unwrap();
    let nodes = (1..=3).map(|id| {
        Node::new(id, dir.path(), &[])
            .with_env("ASPEN_RAFT__ELECTION_TIMEOUT_MIN_MS", &ELECTION_TIMEOUT_MS.to_string())
            .with_env("ASPEN_RAFT__ELECTION_TIMEOUT_MAX_MS", &(ELECTION_TIMEOUT_MS + 1_000).to_string())
    });
    let nodes = nodes.collect();
    let mut three = Cluster::form(dir, nodes).await;

    let (mut pauses, mut writes) = (Vec::new(), Vec::new());
    for _ in 0..RESTARTS {
        let leader = three.leader().await;
        let stop = Arc::new(AtomicBool::new(false));
        let writers =
            [1, 2, 3, 4].map(|writer| tokio::spawn(time_writes(three.client(), writer, stop.clone())));
        let node = &mut three.nodes[leader];
        let before = node.status().await;
        eventually("the writers have begun", async || node.status().await.revision > before.revision).await;

        assert!(node.terminate().success(), "{}", node.log());
        let log = node.last_log();
        let (_, stopping) = log.split_once("transferred the leadership to node").expect(&log);
        assert!(!stopping.contains("ERROR") && !stopping.contains("cannot be reached"), "{log}");
        node.start_serving();
        assert_eq!(voters(node), [1, 2, 3]);
        assert_eq!(node.status().await.term, before.term + 1, "the hand-over is the only election");

        stop.store(true, Ordering::SeqCst);
        let times = futures::future::try_join_all(writers).await.expect("no write fails").concat();
        pauses.extend(times.iter().max().copied());
        writes.extend(times);
    }
    pauses.sort();
    writes.sort();
    let usual = writes[writes.len() / 2];
    println!("a write usually took {usual:?}, and the longest of each restart {pauses:?}");
    assert!(pauses[RESTARTS - 1] < Duration::from_millis(ELECTION_TIMEOUT_MS), "{pauses:?}");
    // The median ignores a single stall of the machine.
    assert!(pauses[RESTARTS / 2] <= PAUSE_MARGIN + usual * PAUSE_MAX_WRITES, "{pauses:?}");
}

/// Writes until `stop` is set, and returns the time of each write.
async fn time_writes(client: KvClient, writer: u32, stop: Arc<AtomicBool>) -> Vec<Duration> {
    let mut times = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let began = Instant::now();
        let put = client.put(Bytes::from(format!("load/{writer}")), Bytes::from("value")).await;
        put.unwrap_or_else(|error| panic!("writer {writer}: {error}"));
        times.push(began.elapsed());
    }
    times
}
