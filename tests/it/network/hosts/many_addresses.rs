//! Hosts of containers, which have far more addresses than a node announces.

use std::net::{SocketAddr, UdpSocket};

use aspen_transport::wire::messages::PEER_ADDRESSES_MAX_COUNT;

use crate::support::cluster::Cluster;
use crate::support::hosts::{Host, Hosts};
use crate::support::node::Node;
use crate::support::{eventually, wait_until};

/// Gives a host 20 interfaces with 10 networks each, which lead nowhere and sort before its own address.
/// `last` is the last byte of the addresses.
fn add_container_networks(host: &Host, last: u8) {
    let script = format!(
        "for n in $(seq 20); do
            echo link add name c$n up type veth peer name p$n; echo link set p$n up
            for m in $(seq 10); do echo address add 9.$n.$m.{last}/24 dev c$n; done
        done | ip -batch -"
    );
    sh(host, &script);
}

pub(super) fn sh(host: &Host, script: &str) -> String {
    let output =
        host.within(|| std::process::Command::new("sh").args(["-ec", script]).output()).expect("sh runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The fields at a position in the matching lines of a table in `/proc/net`.
pub(super) fn column(host: &Host, table: &str, matching: &str, position: usize) -> Vec<String> {
    let text = sh(host, &format!("tail -n +2 /proc/net/{table}"));
    let lines = text.lines().filter(|line| line.contains(matching));
    lines.filter_map(|line| line.split_whitespace().nth(position)).map(str::to_owned).collect()
}

fn follows_routes(host: &Host) -> bool {
    const RTMGRP_IPV4_ROUTE: u32 = 0x40;
    let groups = column(host, "netlink", "", 3);
    groups.iter().any(|groups| u32::from_str_radix(groups, 16).unwrap() & RTMGRP_IPV4_ROUTE != 0)
}

/// Waits until the kernel drops datagrams that are sent to the host's node at its address in the second
/// network.
fn await_second_network_dropped(host: &Host, node: &Node) {
    let port = node.iroh_addr().port();
    let socket = host.within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    wait_until("the socket drops a datagram", || {
        socket.send_to(b"ping", (host.address_in(1), port)).unwrap();
        column(host, "udp", &format!(":{port:04X} "), 12).iter().any(|drops| drops != "0")
    });
}

/// Gives the first host a bridge and floating addresses. What the second sends to those or to its second
/// network goes to `sink`.
fn add_hidden_addresses(hosts: &Hosts) {
    sh(
        &hosts[0],
        "ip link add name br-1 up type bridge; ip address add 172.18.0.1/16 dev br-1
        ip address add 172.19.0.9/32 dev eth0; ip address add 10.0.0.200/24 dev eth0",
    );
    sh(
        &hosts[1],
        "ip link add name sink arp off mtu 1279 up type veth peer name far; ip link set far up
        ip route add 172.16.0.0/12 dev sink; ip route add 10.0.0.200 dev sink; ip route add 10.0.1.1 dev sink",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn bridges_floating_addresses_and_denied_networks_are_neither_announced_nor_probed() {
    let Some(mut hosts) = Hosts::make(2, "bridges_floating_addresses_and_denied_networks") else { return };
    hosts.add_network();
    add_hidden_addresses(&hosts);
    let dir = hosts.dir();
    let nodes =
        vec![hosts[0].node(1, dir.path(), &["--iroh-deny", "eth1"]), hosts[1].node(2, dir.path(), &[])];
    let cluster = Cluster::form(dir, nodes).await;
    cluster.client().put("key", "value").await.unwrap();

    assert_eq!(cluster.nodes[0].peer().info.addresses, [SocketAddr::from((hosts[0].address(), 4_601))]);
    await_second_network_dropped(&hosts[0], &cluster.nodes[0]);
    // Its MTU is too small for IPv6, so the kernel sends nothing there by itself.
    assert_eq!(column(&hosts[1], "dev", "sink:", 10), ["0"], "packets to the other addresses");
    assert_eq!(sh(&hosts[0], "ip -4 neighbour show dev eth1"), "", "probes into the denied network");
    assert!(!follows_routes(&hosts[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_https_relay_offers_no_bridge() {
    let Some(hosts) = Hosts::make(2, "a_node_with_an_https_relay_offers_no_bridge") else { return };
    add_hidden_addresses(&hosts);
    let cluster = Cluster::start_on(&hosts, 2, &["--iroh-relay", "https://127.0.0.1:1"]).await;
    cluster.client().put("key", "value").await.unwrap();
    assert_eq!(column(&hosts[1], "dev", "sink:", 10), ["0"], "packets to the other addresses");
}

/// The kernel needs quadratic time for `/proc/net/ipv6_route`, which has 150 bytes for each route.
#[test]
fn a_node_does_not_read_the_table_of_ipv6_routes() {
    let Some(hosts) = Hosts::make(1, "a_node_does_not_read_the_table_of_ipv6_routes") else { return };
    let dir = hosts.dir();
    let bytes_read_by = |id| -> u64 {
        let mut node = hosts[0].node(id, dir.path(), &[]);
        node.start();
        let counters = std::fs::read_to_string(format!("/proc/{}/io", node.pid())).unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let without = bytes_read_by(1);
    sh(&hosts[0], "seq -f 'route add 2001:db8:%g::/48 dev eth0' 9999 | ip -batch -");
    let with = bytes_read_by(2);
    assert!(with < without + 500_000, "{with} bytes with the routes, {without} without");
}

#[test]
fn a_node_with_an_https_relay_ignores_routes_and_keeps_its_filter_after_a_move() {
    let Some(mut hosts) = Hosts::make(1, "a_node_with_an_https_relay_ignores_routes") else { return };
    hosts.add_network();
    let dir = hosts.dir();
    let flags = ["--iroh-relay", "https://127.0.0.1:1", "--iroh-allow", "10.0.0.0/24"];
    let mut node = hosts[0].node(1, dir.path(), &flags);
    node.start();
    wait_until("nothing follows the routes", || !follows_routes(&hosts[0]));

    let inode = |host: &Host| column(host, "udp", &format!(":{:04X} ", node.iroh_addr().port()), 9);
    let before = inode(&hosts[0]);
    let moved = SocketAddr::from((hosts[0].readdress(), 4_601));
    wait_until("the ticket has the new address", || node.peer().info.addresses == [moved]);
    wait_until("iroh has replaced its socket", || inode(&hosts[0]) != before);
    await_second_network_dropped(&hosts[0], &node);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_keep_the_address_that_works_among_hundreds() {
    let Some(hosts) = Hosts::make(2, "members_keep_the_address_that_works") else { return };

    println!("phase: the first ticket of a host of containers leads to it");
    add_container_networks(&hosts[1], 1);
    let mut cluster = Cluster::start_on(&hosts, 2, &[]).await;

    println!("phase: the other host gets networks that look like its own");
    add_container_networks(&hosts[0], 7);
    eventually("tickets and membership begin with the addresses in use", async || {
        let members = cluster.nodes[1].status().await.members;
        (0..2).all(|index| {
            let ticket = cluster.nodes[index].peer().info.addresses;
            let is_recorded = ticket.iter().all(|addr| members[index].addresses.contains(addr));
            is_recorded
                && ticket.len() == [PEER_ADDRESSES_MAX_COUNT, 1][index]
                && ticket[0].ip() == hosts[index].address()
        })
    })
    .await;

    println!("phase: all restart");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    eventually("the cluster takes a write", async || cluster.client().put("key", "value").await.is_ok())
        .await;
}
