//! The example of a client, run as it stands against a node.

use crate::support::cluster::client_of;
use crate::support::node::Node;

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../examples/client.rs"]
mod client;

#[tokio::test(flavor = "multi_thread")]
async fn example_over_http_says_what_it_did() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let said = client::run(&client_of([node.http()])).await.unwrap();
    let expected = [
        "visitors/name is front door",
        "3 visitors, in 3 writes",
        "2500 keys begin with visitor/",
        "2502 keys are deleted",
    ];
    assert_eq!(said, expected);
}
