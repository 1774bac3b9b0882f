//! Clients on another machine, which reach a node through `extra_http_addrs`.

use std::fs::{self, Permissions};
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::json;

use super::frames::{Client, DATA, END_STREAM, framed};
use crate::support::hosts::Hosts;
use crate::support::http::{connect, request};
use crate::support::node::Node;

const TOKEN: &str = "0123456789abcdef";

/// Starts a node on the first host, and returns it with its address in the network.
fn serving(hosts: &Hosts, dir: &Path) -> (Node, SocketAddr) {
    let (token, addr) = (dir.join("token"), SocketAddr::from((hosts[0].address(), 2379)));
    fs::write(&token, TOKEN).unwrap();
    fs::set_permissions(&token, Permissions::from_mode(0o600)).unwrap();
    let flags = ["--extra-http-addrs", &addr.to_string(), "--http-token-file", token.to_str().unwrap()];
    let mut node = hosts[0].node(1, dir, &flags);
    node.start_serving();
    (node, addr)
}

#[test]
fn member_list_has_the_address_that_the_client_came_by() {
    let Some(hosts) = Hosts::make(2, "member_list_has_the_address_that_the_client_came_by") else { return };
    let dir = hosts.dir();
    let (_node, addr) = serving(&hosts, dir.path());
    let headers = format!("authorization: {TOKEN}\r\ncontent-type: application/json\r\n");
    let list = hosts[1].within(|| request(addr, "POST", "/v3/cluster/member/list", &headers, b"{}")).ok();
    assert_eq!(list["members"][0]["clientURLs"], json!([format!("http://{addr}")]));
}

#[tokio::test(flavor = "multi_thread")]
async fn health_watch_without_a_token_outlasts_silent_connections() {
    let Some(hosts) = Hosts::make(2, "health_watch_without_a_token_outlasts_silent_connections") else {
        return;
    };
    let dir = hosts.dir();
    let (node, addr) = serving(&hosts, dir.path());
    let socket = hosts[1].within(|| connect(addr));
    socket.set_nonblocking(true).unwrap();
    let mut client = Client::over(tokio::net::TcpStream::from_std(socket).unwrap()).await;
    let stream =
        client.open("a", "/grpc.health.v1.Health/Watch", &[("content-type", "application/grpc")]).await;
    client.send(DATA, END_STREAM, stream, &framed(b"")).await;
    while client.receive().await.kind != DATA {}
    assert_eq!(hosts[1].within(|| connect(addr)).read(&mut [0]).unwrap(), 0, "a later connection expires");
    let check =
        client.open("a", "/grpc.health.v1.Health/Check", &[("content-type", "application/grpc")]).await;
    client.send(DATA, END_STREAM, check, &framed(b"")).await;
    assert_eq!(client.body_of(check).await, framed(b"\x08\x01"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_that_crosses_the_close_of_an_idle_connection_is_answered() {
    let Some(hosts) = Hosts::make(2, "probe_that_crosses_the_close_of_an_idle_connection_is_answered") else {
        return;
    };
    let dir = hosts.dir();
    let (_node, addr) = serving(&hosts, dir.path());
    let socket = hosts[1].within(|| connect(addr));
    socket.set_nonblocking(true).unwrap();
    let mut client = Client::over(tokio::net::TcpStream::from_std(socket).unwrap()).await;
    client.await_goaway().await;
    let check =
        client.open("a", "/grpc.health.v1.Health/Check", &[("content-type", "application/grpc")]).await;
    client.send(DATA, END_STREAM, check, &framed(b"")).await;
    assert_eq!(client.body_of(check).await, framed(b"\x08\x01"));
}
