//! A node counts the reads, writes and watches of its own clients, and every member can show them.

use std::io::Write;

use aspen_model::{Activity, ActivitySample};
use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::wait_until;

/// The samples at a path; none while the agent cannot be reached yet.
fn samples(asked: &Node, path: &str) -> Vec<ActivitySample> {
    serde_json::from_str::<Activity>(&asked.get(path).body)
        .map(|activity| activity.samples)
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_count_on_the_node_that_answered_and_show_through_any_member() {
    let cluster = Cluster::start(2, &[]).await;
    let leading = cluster.leader().await;
    let (leader, follower) = (&cluster.nodes[leading], &cluster.nodes[1 - leading]);
    let counts = |node: &Node| (node.figure("aspen_puts_total"), node.figure("aspen_gets_total"));
    let (of_leader, (puts, gets)) = (counts(leader), counts(follower));

    follower.put("a", "1");
    follower.put("a", "2");
    follower.post("/v3/kv/put", &json!({"key": "Yg==", "value": "Yg=="})).ok();
    follower.value("a");
    follower.post("/v3/kv/range", &json!({"key": "Yg=="})).ok();
    assert_eq!(counts(follower), (puts + 3.0, gets + 2.0));
    assert_eq!(counts(leader), of_leader, "a forwarded write counts once");

    let mut watch = connect(follower.http());
    write!(watch, "GET /watch?key=a HTTP/1.1\r\nhost: {}\r\n\r\n", follower.http()).unwrap();
    let path = format!("/nodes/{}/activity", follower.id);
    wait_until("the watch shows", || samples(leader, &path).last().is_some_and(|last| last.watchers == 1));
    assert_eq!(follower.figure("aspen_watchers"), 1.0);
    let seen = samples(leader, &path);
    assert!(seen.iter().any(|sample| sample.puts_per_s > 0.0 && sample.put_ms > Some(0.0)), "{seen:?}");
    assert!(seen.iter().any(|sample| sample.gets_per_s > 0.0 && sample.get_ms > Some(0.0)), "{seen:?}");
    assert!(seen.iter().all(|sample| sample.at_ms % 2_000 == 0), "{seen:?}");
    assert!(samples(follower, "/activity").starts_with(&seen));
    assert!(!follower.log().contains("Activity"), "a console that polls must not fill the log");

    drop(watch);
    wait_until("the node is idle", || {
        samples(follower, "/activity").last().is_some_and(|last| last.watchers == 0 && last.put_ms.is_none())
    });
}
