//! A node whose connections other clients have used up.

use std::io::Write;
use std::net::TcpStream;

use aspen_client::ClientError;
use aspen_model::{DeleteRangeRequest, DeleteRangeResponse, KeyRange};
use serde_json::json;

use crate::support::bearer::read_until;
use crate::support::grpc::Grpc;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::{PATIENCE, eventually, wait_until};

/// Opens a watch on a connection of its own. Returns `None` if the node refuses it.
fn open_watch(node: &Node) -> Option<TcpStream> {
    let mut stream = connect(node.http());
    stream.write_all(b"GET /watch?key=w HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    read_until(&mut stream, "\r\n\r\n").starts_with("HTTP/1.1 200").then_some(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn full_node_warns_first_and_keeps_serving_the_holder_of_a_lock() {
    let dir = tempfile::tempdir().unwrap();
    // The node then takes 200 connections, and 188 of them from this machine.
    let mut node = Node::new(1, dir.path(), &[]).with_launcher(&["prlimit", "--nofile=400"]);
    node.start_serving();
    let connected = Grpc::connect(node.http()).await;
    let client = node.client();
    let lock = client.lock("lock", 600).await.unwrap();
    let (key, lease) = (lock.key().to_vec(), client.leases().await.unwrap()[0]);
    let lost = tokio::spawn(async move { lock.lost().await });
    eventually("the holder watches its key", async || node.figure("aspen_watchers") > 0.5).await;
    assert!(!node.get("/doctor").body.contains("_run_out"));

    println!("four fifths of the connections");
    let mut watches: Vec<_> = (0..160).map(|_| open_watch(&node).unwrap()).collect();
    wait_until("the doctor warns", || {
        node.get("/doctor").body.contains("80% of its limit of 200 connections")
    });
    wait_until("the alert's metric rises", || {
        node.figure(r#"aspen_cluster_findings{code="connections_run_out"}"#) > 0.5
    });

    println!("all connections");
    wait_until("the node refuses a new client", || {
        watches.extend(std::iter::from_fn(|| open_watch(&node)));
        node.post("/leases", &json!({"ttl_s": 60})).status == 503
    });
    node.post(&format!("/leases/{lease}/renew"), &json!({})).ok();
    assert!(node.aspen("top").contains("WATCHES"));
    assert!(!lost.is_finished());

    println!("a connected client deletes the key, and the holder's watch reports that");
    let delete = DeleteRangeRequest::from(KeyRange::key(key));
    connected.call::<DeleteRangeResponse>("KV/DeleteRange", &delete).await.unwrap();
    let reason = tokio::time::timeout(PATIENCE, lost).await.unwrap().unwrap();
    assert!(matches!(reason, ClientError::OutOfQueue { .. }), "{reason}");
}
