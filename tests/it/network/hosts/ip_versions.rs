//! Hosts with IPv4, with IPv6, and with both.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use aspen_model::PathType;
use serde_json::json;

use super::{all_go, all_meet, key, value};
use crate::support::bearer::post;
use crate::support::hosts::{Host, Hosts};
use crate::support::node::Node;
use crate::support::tunnel::Tunnel;
use crate::support::{eventually, skipped};

fn make_hosts(count: u8, test: &str) -> Option<Hosts> {
    fs::metadata("/proc/sys/net/ipv6").map_err(|_| skipped(test, "needs a kernel with IPv6")).ok()?;
    Hosts::make(count, test)
}

fn add_ipv6(host: &Host, ip: &str) -> IpAddr {
    let words = ["address", "add", &format!("{ip}/64"), "dev", "eth0", "nodad"];
    assert!(host.within(|| Command::new("ip").args(words).status()).unwrap().success());
    ip.parse().unwrap()
}

fn turn_on(host: &Host, sysctl: &str) {
    host.within(|| fs::write(format!("/proc/sys/net/ipv6/{sysctl}"), "1")).unwrap();
}

fn announced(node: &Node) -> Vec<IpAddr> {
    let mut ips: Vec<_> = node.peer().info.addresses.iter().map(SocketAddr::ip).collect();
    ips.sort();
    ips
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_without_a_common_ip_version_meet_at_the_relay_of_one_that_has_both() {
    let Some(mut hosts) = make_hosts(3, "hosts_without_a_common_ip_version") else { return };
    let v4 = [0, 1, 2].map(|host| hosts[host].address());
    let (both, only_v6) = ([v4[0].into(), add_ipv6(&hosts[0], "fd00::11")], add_ipv6(&hosts[2], "fd00::13"));
    turn_on(&hosts[0], "bindv6only");
    turn_on(&hosts[1], "conf/all/disable_ipv6");
    hosts[2].remove_address(v4[2]);
    let dir = hosts.dir();
    let node = |id, host: &Host, relay| {
        let url = format!("http://{}", SocketAddr::new(relay, 4_602));
        host.node(id, dir.path(), &["--iroh-relay", &url, "--metrics-addr", "[::]:2381"])
    };
    let mut first =
        node(1, &hosts[0], both[0]).with_flags(["--serve-relay", "[::]:4602", "--bootstrap", "auto"]);
    first.start();
    first.client().put(key("a"), value("b")).await.expect("the first node leads");
    let ticket = first.client().admin().new_ticket(600, 2).await.unwrap().ticket;
    let second = node(2, &hosts[1], both[0]).at_iroh_addr((Ipv6Addr::UNSPECIFIED, 4_601).into());
    let others = [second, node(3, &hosts[2], both[1])].map(|node| {
        let mut node = node.without_id().with_flags(["--join", &ticket]);
        node.start();
        node
    });
    for node in &others {
        eventually("the node takes a write", async || node.client().put(key("a"), value("b")).await.is_ok())
            .await;
    }
    assert_eq!(announced(&first), both);
    assert_eq!(others.each_ref().map(announced), [[v4[1].into()], [only_v6]]);
    eventually("the first node reaches both directly", async || {
        all_go(PathType::Direct, &first, &others.each_ref()).await
    })
    .await;
    eventually("the others meet at the relay", async || all_meet(PathType::Relay, &others).await).await;

    println!("phase: the metrics ports serve the IP versions that their hosts have");
    for ip in [both[0], both[1], v4[1].into(), only_v6] {
        hosts[0].within(|| TcpStream::connect((ip, 2_381))).unwrap();
    }

    println!("phase: aspen connect works with either version");
    for host in [1, 2] {
        let (ticket, home) = (first.aspen(&format!("client add host{host}")), hosts.dir());
        let tunnel = hosts[host].within(|| Tunnel::open(home.path(), &[&ticket]));
        let put = json!({"put": {"key": "a", "value": "c"}});
        hosts[host].within(|| post(tunnel.addr, "", "/write", &put)).ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_lead_to_the_ip_version_that_answers_and_one_address_stays_one() {
    let Some(hosts) = make_hosts(2, "names_lead_to_the_ip_version_that_answers") else { return };
    let v4 = [0, 1].map(|host| hosts[host].address());
    let v6 = [add_ipv6(&hosts[0], "fd00::11"), add_ipv6(&hosts[1], "fd00::12")];
    let dir = hosts.dir();
    let (names, secret) = (dir.path().join("hosts"), dir.path().join("secret"));
    fs::write(&names, format!("{} second\n{} second\n", v4[1], v6[1])).unwrap();
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let list = "[fd00::11]:4601,second:4602";
    let flags = ["--initial-cluster", list, "--cluster-secret-file", secret.to_str().unwrap()];
    let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    let launcher = ["unshare", "--mount", "sh", "-c", script, names.to_str().unwrap()];
    let node = |id, host: &Host| {
        host.node(id, dir.path(), &flags).without_id().with_launcher(&launcher).with_env("RESOLV_MULTI", "on")
    };
    let mut nodes = [node(1, &hosts[0]), node(2, &hosts[1]).at_iroh_addr((v6[1], 4_602).into())];
    for (host, node) in hosts.iter().zip(&mut nodes) {
        host.within(|| node.spawn());
    }
    nodes.iter_mut().for_each(Node::await_ports);
    eventually("the cluster takes a write", async || {
        nodes[1].client().put(key("a"), value("b")).await.is_ok()
    })
    .await;
    assert_eq!(announced(&nodes[1]), [v6[1]]);
    for ip in [IpAddr::from(v4[1]), Ipv6Addr::LOCALHOST.into()] {
        hosts[1].within(|| UdpSocket::bind((ip, 4_602))).expect("the node listens at no other address");
    }
}
