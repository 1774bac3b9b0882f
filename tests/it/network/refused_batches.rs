//! A kernel that begins to refuse batches of UDP packets.

use rand::distr::{Alphanumeric, SampleString};

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::preload;

#[tokio::test(flavor = "multi_thread")]
async fn open_connections_outlast_refused_udp_batches() {
    let dir = tempfile::tempdir().unwrap();
    let library = preload::build(dir.path(), include_str!("refused_batches.c"), &[]);
    let refuse = dir.path().join("refuse");
    let node = |id| {
        let node = Node::new(id, dir.path(), &[]).with_env("LD_PRELOAD", library.to_str().unwrap());
        node.with_env("REFUSE_WHILE", refuse.to_str().unwrap())
    };
    let nodes = (1..=3).map(node).collect();
    let three = Cluster::form(dir, nodes).await;
    // Compression does not shorten a random value, so it takes many packets.
    let random_value = || Alphanumeric.sample_string(&mut rand::rng(), 20_000);
    three.nodes.iter().for_each(|node| node.put("key", &random_value()));

    std::fs::write(refuse, "").unwrap();
    // `put` makes one attempt, which would time out on a connection that loses its large messages.
    for node in &three.nodes {
        let value = random_value();
        node.put("key", &value);
        assert_eq!(node.client().get("key").await.unwrap().unwrap().value, value);
    }
}
