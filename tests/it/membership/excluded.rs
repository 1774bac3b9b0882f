//! What an operator gets from a node that takes no part in its cluster.

use aspen_model::NodeId;
use aspen_store::metadata::Metadata;
use aspen_store::metadata::proofs::{Exclusion, Proofs};
use serde_json::json;

use super::{cluster, wait_for_log};
use crate::support::cluster::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn a_barred_node_shows_one_state_and_refuses_to_campaign() {
    let mut three = Cluster::start(3, &["--healing", "off"]).await;
    let leader = three.leader().await;
    let witness = NodeId(three.nodes[leader].id);
    let node = &mut three.nodes[(leader + 1) % 3];
    let key = node.peer().info.public_key;
    assert!(node.terminate().success());
    let metadata = Metadata::open(&node.dir, None, key).unwrap();
    let owner = Some((metadata.cluster_id().unwrap(), metadata.node_id()));
    let exclusion = Some(Exclusion::RolledBack { witness });
    metadata.save_proofs(Proofs { owner, exclusion, ..Proofs::default() }).unwrap();
    drop(metadata);

    node.start();
    wait_for_log(node, &["waiting for its cluster", "(state: applying)"]);
    let status = cluster(node);
    let detail = status["detail"].as_str().unwrap();
    assert!(detail.ends_with("(state: barred)") && detail.matches("(state: ").count() == 1, "{detail}");

    let answer = node.post(&format!("/nodes/{}/elect", node.id), &json!({}));
    assert!(answer.body.contains("it may not campaign while its state is barred"), "{answer:?}");
}
