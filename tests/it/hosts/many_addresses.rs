//! Hosts of containers, which have far more addresses than a node announces.

use aspen_transport::wire::messages::PEER_ADDRESSES_MAX_COUNT;

use crate::support::cluster::Cluster;
use crate::support::eventually;
use crate::support::hosts::{Host, Hosts};
use crate::support::node::Node;

/// Gives a host 20 interfaces with 10 networks each, which lead nowhere and sort before its own address. `last` is the last
/// byte of the addresses.
fn add_container_networks(host: &Host, last: u8) {
    let script = format!(
        "for n in $(seq 20); do
            echo link add name c$n up type veth peer name p$n; echo link set p$n up
            for m in $(seq 10); do echo address add 9.$n.$m.{last}/24 dev c$n; done
        done | ip -batch -"
    );
    let status = host.within(|| std::process::Command::new("sh").args(["-c", &script]).status());
    assert!(status.expect("sh runs").success());
}

#[tokio::test(flavor = "multi_thread")]
async fn members_keep_the_address_that_works_among_hundreds() {
    let Some(hosts) = Hosts::make(2, "members_keep_the_address_that_works") else { return };

    println!("phase: the first ticket of a host of containers leads to it");
    add_container_networks(&hosts[1], 1);
    let mut cluster = Cluster::start_on(&hosts, 2, &[]).await;

    println!("phase: the other host gets networks that rank above its own, 10.0.0.1");
    add_container_networks(&hosts[0], 7);
    eventually("tickets and membership begin with the addresses in use", async || {
        let members = cluster.nodes[1].status().await.members;
        (0..2).all(|index| {
            let ticket = cluster.nodes[index].peer().info.addresses;
            let is_recorded = ticket.iter().all(|addr| members[index].addresses.contains(addr));
            is_recorded
                && ticket.len() == PEER_ADDRESSES_MAX_COUNT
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
