//! A node whose peer port iroh has closed after a change of the machine's addresses.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;

use super::many_addresses::{column, sh};
use crate::support::hosts::{Host, Hosts};
use crate::support::node::Node;
use crate::support::wait_until;

/// A second address in the host's network, as a floating one is.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 200);
const PORT: u16 = 4_601;

fn is_open(host: &Host) -> bool {
    !column(host, "udp", &format!(":{PORT:04X} "), 1).is_empty()
}

fn add_address(host: &Host) {
    sh(host, &format!("ip address add {ADDRESS}/24 dev eth0"));
}

/// Starts a node at `ADDRESS`, and restarts the host's network without that address.
fn start_and_close_port(host: &Host, dir: &Path) -> Node {
    add_address(host);
    // Only with an `https` relay does iroh follow the interfaces itself.
    let flags = ["--iroh-relay", "https://127.0.0.1:1"];
    let mut node = host.node(1, dir, &flags).at_iroh_addr((ADDRESS, PORT).into());
    node.start();
    assert!(is_open(host));
    sh(host, "ip -4 address flush dev eth0");
    wait_until("iroh has closed its socket", || !is_open(host));
    sh(host, &format!("ip address add {}/24 dev eth0", host.address()));
    wait_until("the node has noticed", || node.log().contains("no longer has the address"));
    node
}

#[test]
fn the_peer_port_opens_again_when_its_address_returns() {
    let Some(hosts) = Hosts::make(1, "the_peer_port_opens_again_when_its_address_returns") else { return };
    let dir = hosts.dir();
    let mut node = start_and_close_port(&hosts[0], dir.path());
    add_address(&hosts[0]);
    wait_until("the port is open again", || is_open(&hosts[0]));
    node.assert_running();
}

#[test]
fn a_node_whose_peer_port_cannot_open_again_exits_so_that_it_is_restarted() {
    let Some(hosts) = Hosts::make(1, "a_node_whose_peer_port_cannot_open_again") else { return };
    let dir = hosts.dir();
    let mut node = start_and_close_port(&hosts[0], dir.path());
    let occupant = hosts[0].within(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))).unwrap();
    add_address(&hosts[0]);
    // The service is not restarted after the exit code 2.
    assert_eq!(node.wait_for_end().code(), Some(1), "{}", node.log());
    assert!(
        node.log().contains(&format!("the peer port, UDP {ADDRESS}:{PORT}, was closed")),
        "{}",
        node.log()
    );

    drop(occupant);
    node.start();
    wait_until("the port is open again", || is_open(&hosts[0]));
}
