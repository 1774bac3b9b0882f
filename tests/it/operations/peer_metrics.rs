//! The series that a node exports for each of its peers.

use crate::support::cluster::Cluster;
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn series_of_a_removed_member_are_dropped_and_counters_of_a_dead_one_stay() {
    let mut cluster = Cluster::start(4, &[]).await;
    let [node, _, dead, removed] = &mut cluster.nodes[..] else { panic!("there are four nodes") };
    let series_count = |id: u64| {
        let page = node.get("/metrics").body;
        page.matches(&format!("{{To=\"{id}\"")).count() + page.matches(&format!("{{From=\"{id}\"")).count()
    };
    let received_from_dead = || node.figure("etcd_network_peer_received_bytes_total{From=\"3\"}");
    wait_until("each peer has three counters and a histogram", || (2..=4).all(|id| series_count(id) == 22));
    let received_bytes = received_from_dead();
    assert!(received_bytes > 0.0);

    dead.kill();
    wait_until("the dead member has no round trips", || series_count(3) == 3);
    node.aspen("member remove 4");
    removed.kill();
    wait_until("the removed member has no series", || series_count(4) == 0);
    assert_eq!(series_count(2), 22);
    assert!(received_from_dead() >= received_bytes);
    assert!(node.get("/metrics").body.contains("aspen_build_info{"), "other idle series stay");
}
