//! Nodes that know of each other no more than a key and a relay: they meet over the relay.

use std::net::{Ipv4Addr, SocketAddr};

use aspen_model::{KeyRange, NodeId, Role};
use aspen_transport::ticket::node::NodeTicket;
use bytes::Bytes;
use iroh_relay::server::{RelayConfig, Server, ServerConfig};

use crate::support::cluster::client_of;
use crate::support::eventually;
use crate::support::node::{Node, free_tcp_port};
use crate::support::tunnel::{Tunnel, keygen};

async fn relay_at(addr: SocketAddr) -> Server {
    let mut config = ServerConfig::default();
    config.relay = Some(RelayConfig::new(addr));
    Server::spawn(config).await.expect("a relay starts on loopback")
}

/// The node's ticket without its addresses, as a node behind a NAT would hand it out.
fn ticket_without_addresses(node: &Node) -> String {
    let mut peer = node.peer();
    peer.info.addresses.clear();
    assert!(peer.info.relay_url.is_some(), "the ticket names the relay: {peer:?}");
    NodeTicket(peer).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_become_a_cluster_over_a_relay_of_their_own_with_the_settings_for_a_wan() {
    let relay = relay_at((Ipv4Addr::LOCALHOST, 0).into()).await;
    let addr = relay.http_addr().expect("the relay serves HTTP");
    let url = format!("http://{addr}");
    let dir = tempfile::tempdir().unwrap();
    let (key_file, admitted) = keygen(dir.path(), "client.key");
    let flags = ["--iroh-relay", &url, "--network-profile", "wan", "--client-key", &admitted];

    println!("phase: a first node, and two that know its key and its relay");
    let mut nodes = vec![Node::new(1, dir.path(), &flags).with_flags(["--bootstrap", "auto"])];
    nodes[0].start();
    let first_ticket = ticket_without_addresses(&nodes[0]);
    for id in [2, 3] {
        let mut node = Node::new(id, dir.path(), &flags).with_flags(["--peer", &first_ticket]);
        node.start();
        nodes.push(node);
    }

    println!("phase: the first node adds them by what their tickets say without addresses");
    let client = nodes[0].client();
    eventually("node 1 leads", async || nodes[0].status().await.role == Role::Leader).await;
    for node in &nodes[1..] {
        client
            .admin()
            .add_learner(ticket_without_addresses(node))
            .await
            .expect("a learner is reached over the relay");
    }
    client.admin().set_voters([1, 2, 3].map(NodeId).into()).await.expect("learners can be promoted");
    let accepted = relay.metrics().server.accepts.get();
    assert!(accepted >= 3, "each node is connected to the relay: {accepted}");

    println!("phase: a write through each node, read through the next");
    for (index, node) in nodes.iter().enumerate() {
        let key = Bytes::from(format!("from-{}", node.id));
        let value = Bytes::from_static(b"over a relay");
        node.client().put(&key, value.clone()).await.expect("a write is forwarded");
        let read = nodes[(index + 1) % nodes.len()].client().get(key).await.expect("a read is served");
        assert_eq!(read.map(|found| found.value), Some(value));
    }

    println!("phase: a client that knows no more of a node than its key and its relay");
    let tunnel = Tunnel::open(dir.path(), &[&ticket_without_addresses(&nodes[1]), "--key-file", &key_file]);
    assert_eq!(tunnel.member(), 2);
    let all = client_of([tunnel.addr]).range(KeyRange::prefix("from-")).await.expect("it is served");
    assert_eq!(all.range.kvs.len(), 3);

    println!("phase: the leader is killed; the others go on, with the patience of a WAN");
    nodes[0].kill();
    let rest = client_of(nodes[1..].iter().map(Node::http));
    let key = Bytes::from_static(b"after");
    rest.put(key, Bytes::from_static(b"the leader")).await.expect("a new leader writes");
    let all = rest.range(KeyRange::all()).await.expect("a read is served");
    assert_eq!(all.range.kvs.len(), 4);

    for node in &mut nodes[1..] {
        assert!(node.terminate().success());
    }
    relay.shutdown().await.expect("the relay stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_uses_the_relay_that_it_serves_while_the_url_in_its_settings_leads_nowhere() {
    let dir = tempfile::tempdir().unwrap();
    let (key_file, admitted) = keygen(dir.path(), "client.key");
    let served = free_tcp_port();
    let public = free_tcp_port();
    let mut node = Node::new(1, dir.path(), &["--iroh-paths", "relay", "--client-key", &admitted])
        .with_flags(["--serve-relay", &served.to_string(), "--iroh-relay", &format!("http://{public}")])
        .at_http_addr(free_tcp_port());
    node.start_serving();

    println!("phase: a client for which the URL does lead to the node's relay");
    let mut peer = node.peer();
    assert_eq!(peer.info.relay_url, Some(format!("http://{public}/")), "only the URL is announced");
    peer.info.relay_url = Some(format!("http://{served}"));
    drop(Tunnel::open(dir.path(), &[&NodeTicket(peer).to_string(), "--key-file", &key_file]));

    println!("phase: the URL turns out to name another relay");
    let other = relay_at(public).await;
    eventually("the node moves to that relay", async || {
        other.metrics().server.accepts.get() > 0 && node.figure("aspen_relay_connections") == 0.0
    })
    .await;
}
