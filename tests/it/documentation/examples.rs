//! The examples of the libraries, run against a node or with one of their own.

use aspen_client::KvClient;
use tempfile::TempDir;

use crate::support::cluster::client_of;
use crate::support::node::{Node, free_tcp_port, free_udp_port};

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../../examples/client.rs"]
mod client;

#[path = "../../../examples/embedded.rs"]
mod embedded;

#[allow(dead_code, reason = "it names a fixed port, so it is only compiled")]
#[path = "../../../examples/hello.rs"]
mod hello;

fn start_node() -> (TempDir, Node, KvClient) {
    let dir = tempfile::tempdir().expect("there is a temporary directory");
    let mut node = Node::new(1, dir.path(), &[]).at_http_addr(free_tcp_port()).at_iroh_addr(free_udp_port());
    node.start_serving();
    let client = client_of([node.http()]);
    (dir, node, client)
}

#[tokio::test(flavor = "multi_thread")]
async fn example_over_http_says_what_it_did() {
    let (_dir, _node, client) = start_node();
    let said = client::run(&client).await.unwrap();
    let expected = [
        "visitors/name is front door",
        "3 visitors, in 3 writes",
        "the door has a new name",
        "2500 keys begin with visitor/",
        "2502 keys are deleted",
    ];
    assert_eq!(said, expected);
}

#[test]
fn embedded_example_passes_its_own_checks_and_ends() {
    embedded::main().unwrap();
}
