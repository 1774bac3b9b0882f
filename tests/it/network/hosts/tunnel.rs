//! `aspen connect` on a host of its own, while the network changes.

use std::io::Write;

use serde_json::json;

use crate::support::bearer::{post, read_until};
use crate::support::cluster::Cluster;
use crate::support::hosts::Hosts;
use crate::support::http::connect;
use crate::support::tunnel::Tunnel;
use crate::support::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_survives_a_new_address_and_the_tunnel_leaves_a_member_without_a_quorum() {
    let Some(mut hosts) = Hosts::make(4, "a_transaction_survives_a_new_address") else { return };
    let cluster = Cluster::start_on(&hosts, 3, &[]).await;
    let (ticket, home) = (cluster.nodes[0].aspen("client add laptop"), cluster.dir());
    let tunnel = hosts[3].within(|| Tunnel::open(home, &[&ticket]));
    let put = json!({"put": {"key": "a", "value": "v".repeat(500_000)}});
    let body = json!({"txn": {"compare": [], "success": [put], "failure": []}}).to_string();
    let (first, second) = body.split_at(body.len() / 2);
    let mut stream = hosts[3].within(|| connect(tunnel.addr));
    let head =
        "POST /write HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\nexpect: 100-continue";
    write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n", body.len()).unwrap();
    read_until(&mut stream, "100 Continue");
    stream.write_all(first.as_bytes()).unwrap();
    hosts[3].readdress();
    stream.write_all(second.as_bytes()).unwrap();
    read_until(&mut stream, r#""revision":2,"succeeded":true"#);

    println!("phase: the member in use loses the others, and still reaches the client");
    let used = tunnel.member();
    let cut = cluster.nodes.iter().position(|node| node.id == used).unwrap();
    (1..3).for_each(|step| hosts.cut_between(cut, (cut + step) % 3));
    wait_until("the tunnel has another member", || tunnel.member() != used);
    hosts[3].within(|| post(tunnel.addr, "", "/write", &put)).ok();
}
