//! An ordinary join causes no warning.

use std::time::Duration;

use serde_json::json;

use crate::support::let_pass;
use crate::support::node::Node;

/// Longer than a node defers the warning about a key that may belong to a joining node.
const JOINING_GRACE: Duration = Duration::from_secs(6);

#[test]
fn nodes_that_join_with_a_ticket_cause_no_warning_about_unknown_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = vec![Node::new(1, dir.path(), &[])];
    nodes[0].start_serving();
    for id in 2..=3 {
        let ticket = nodes[0].post("/tickets", &json!({})).ok();
        let mut node =
            Node::new(id, dir.path(), &["--join", ticket["ticket"].as_str().unwrap()]).without_id();
        node.start_serving();
        nodes.push(node);
    }
    let_pass(JOINING_GRACE);
    for node in &nodes {
        let log = node.log();
        assert!(!log.contains("code 403") && !log.contains("rejected a"), "node {}", node.id);
    }
}
