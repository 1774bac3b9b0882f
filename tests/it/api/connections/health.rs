//! gRPC's health service.

use bytes::Bytes;
use http_body_util::{BodyExt, Full};

use super::frames::{Client, DATA, END_STREAM, framed};
use super::{http2_client, write_secret};
use crate::support::cluster::Cluster;
use crate::support::node::Node;

const SERVING: &[u8] = b"\x08\x01";
const NOT_SERVING: &[u8] = b"\x08\x02";
const SERVICE_UNKNOWN: &[u8] = b"\x08\x03";

async fn begin(client: &mut Client, method: &str, request: &[u8]) -> u32 {
    let path = format!("/grpc.health.v1.Health/{method}");
    let stream = client.open("localhost", &path, &[("content-type", "application/grpc")]).await;
    client.send(DATA, END_STREAM, stream, &framed(request)).await;
    stream
}

async fn await_status(client: &mut Client, stream: u32, status: &[u8]) {
    loop {
        let frame = client.receive().await;
        if (frame.kind, frame.stream) == (DATA, stream) && frame.payload.ends_with(&framed(status)) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_service_needs_no_token_and_announces_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let file = write_secret(&dir.path().join("token"), "0123456789abcdef");
    let mut node = Node::new(1, dir.path(), &["--http-token-file", &file]);
    node.start_serving();
    let mut client = Client::connect(node.http()).await;
    let check = begin(&mut client, "Check", b"").await;
    assert_eq!(client.body_of(check).await, framed(SERVING));
    let list = begin(&mut client, "List", b"").await;
    assert!(client.body_of(list).await.ends_with(b"v3lockpb.Lock\x12\x02\x08\x01"));

    println!("phase: an unknown service");
    let check = begin(&mut client, "Check", b"\x0a\x01x").await;
    assert!(client.body_of(check).await.is_empty());
    let watch = begin(&mut client, "Watch", b"\x0a\x01x").await;
    await_status(&mut client, watch, SERVICE_UNKNOWN).await;

    println!("phase: the node stops");
    let request = hyper::Request::post("http://localhost/grpc.health.v1.Health/Watch");
    let request = request.body(Full::<Bytes>::from(framed(b""))).unwrap();
    let watch = http2_client(node.http()).await.send_request(request).await.unwrap();
    drop(client);
    node.terminate();
    let statuses = watch.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(statuses, [framed(SERVING), framed(NOT_SERVING)].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn health_watch_follows_the_quorum() {
    let mut cluster = Cluster::start(2, &[]).await;
    let mut client = Client::connect(cluster.nodes[0].http()).await;
    let watch = begin(&mut client, "Watch", b"").await;
    await_status(&mut client, watch, SERVING).await;
    cluster.nodes[1].kill();
    await_status(&mut client, watch, NOT_SERVING).await;
    cluster.nodes[1].start();
    await_status(&mut client, watch, SERVING).await;
}
