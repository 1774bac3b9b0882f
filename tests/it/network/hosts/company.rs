//! Private CAs, proxies, names and small MTUs: what works, and what a failure is blamed on.

mod servers;

use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;

use self::servers::{
    CREDENTIALS, PASSWORD, serve_proxy, serve_refusal, serve_silence, serve_store, serve_tls,
};
use super::many_addresses::{column, sh};
use crate::support::cluster::Cluster;
use crate::support::hosts::{Host, Hosts};
use crate::support::node::Node;
use crate::support::{eventually, programs, wait_until};

fn ip(host: &Host, words: &str) {
    assert!(host.within(|| Command::new("ip").args(words.split(' ')).status()).unwrap().success());
}

/// Returns whether the command succeeded, and all its output.
fn aspen(host: &Host, words: &str, variables: &[(&str, &str)]) -> (bool, String) {
    let mut command = Command::new(programs::ASPEN);
    command.args(words.split(' ')).env_clear().envs(variables.iter().copied());
    let output = host.within(|| command.output()).unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn join_ticket(host: &Host, node: &Node) -> String {
    await_log(node, "leads in term");
    let (_, output) = aspen(host, &format!("--addr {} ticket new", node.http()), &[]);
    output.lines().next().unwrap().to_owned()
}

fn await_log(node: &Node, text: &str) {
    wait_until(&format!("node {} logs '{text}'", node.id), || node.log().contains(text));
}

/// The messages of the doctor's findings about connections.
async fn causes(node: &Node) -> String {
    let findings = node.client().doctor().await.map(|diagnosis| diagnosis.findings).unwrap_or_default();
    findings.into_iter().filter(|it| it.code == "connection_fails").map(|it| it.message).collect()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_is_reached_with_the_systems_names_cas_and_proxy() {
    let Some(hosts) = Hosts::make(1, "a_relay_is_reached_with_the_systems_names_cas_and_proxy") else {
        return;
    };
    let (host, dir) = (&hosts[0], hosts.dir());
    let (ca, names) = (dir.path().join("ca.pem"), dir.path().join("hosts"));
    let front = serve_tls(host, &ca, "127.0.0.1:4602".parse().unwrap());
    let proxy = serve_proxy(host, front);
    let relay = format!("--iroh-relay=https://company.test:{}", front.port());
    let node = |id| host.node(id, dir.path(), &["--iroh-paths=relay", &relay]).without_id();

    println!("phase: a node with a hosts file of its own, in which the relay is missing at first");
    std::fs::write(&names, "").unwrap();
    // `ip netns exec` gives each process its own mounts.
    let mount = ["sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#, text(&names)];
    let mut first = node(1)
        .with_launcher(&[host.launcher(), mount].concat())
        .with_flags(["--serve-relay=127.0.0.1:4602", "--bootstrap=auto"])
        .with_env("SSL_CERT_FILE", text(&ca));
    first.start();
    eventually("the name is blamed", async || causes(&first).await.contains("company.test does not resolve"))
        .await;
    std::fs::write(&names, "127.0.0.1 company.test\n").unwrap();
    eventually("the name resolves", async || causes(&first).await.is_empty()).await;

    println!("phase: nodes that only the proxy leads to the relay");
    let ticket = join_ticket(host, &first);
    let joiner = |id, password: &str| {
        node(id)
            .with_flags(["--join", &ticket])
            .with_env("HTTPS_PROXY", &format!("http://me:{password}@{proxy}"))
    };
    let welcome = joiner(2, PASSWORD).with_env("SSL_CERT_FILE", text(&ca));
    let mut joiners = [
        (welcome.with_env("ASPEN_LOG_FILTER", "info,iroh_relay=debug"), "admitted to cluster"),
        (joiner(3, PASSWORD), "signed by a CA that this machine does not trust"),
        (joiner(4, &format!("not{PASSWORD}")), "in HTTPS_PROXY (status 407"),
    ];
    joiners.iter_mut().for_each(|(node, _)| node.spawn());
    await_log(&first, "node 2 was added as a learner");
    for (node, expected) in &joiners {
        await_log(node, expected);
        assert!(!node.log().contains(PASSWORD) && !node.log().contains(CREDENTIALS), "{}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_is_reached_through_a_proxy_and_never_around_it() {
    let Some(hosts) = Hosts::make(1, "a_store_is_reached_through_a_proxy_and_never_around_it") else {
        return;
    };
    let (host, dir) = (&hosts[0], hosts.dir());
    let store = serve_tls(host, &dir.path().join("ca.pem"), serve_store(host));
    let proxy = serve_proxy(host, store);
    let (right, wrong) = (format!("me:{PASSWORD}@{proxy}"), format!("you:{PASSWORD}@{proxy}"));
    let [forbidding, failing] = [403, 503].map(|status| serve_refusal(host, status).to_string());
    let [named, near, own] =
        ["company.test", "127.0.0.2", "127.0.0.1"].map(|name| format!("https://{name}:{}", store.port()));
    let plain = format!("http://127.0.0.2:{}", serve_store(host).port());
    for (url, proxy, exceptions, failure) in [
        (&named, right.as_str(), "", None),
        (&named, &right, ".test", Some("failed to lookup")),
        (&named, &wrong, "", Some("in https_proxy (tunnel error: proxy authorization required")),
        (&named, "127.0.0.1:1", "", Some("in https_proxy (")),
        (&near, &forbidding, "", Some("in https_proxy (tunnel error: unsuccessful")),
        (&near, &failing, "", Some("in https_proxy (tunnel error: unsuccessful")),
        (&near, "127.0.0.1:1", "", Some("in https_proxy (")),
        (&near, "127.0.0.1:1", "127.0.0.2", None),
        (&near, &format!("socks5://me:{PASSWORD}@127.0.0.1:1"), "", Some("in https_proxy is not an http://")),
        (&near, &serve_silence(host).to_string(), "", Some("in https_proxy (")),
        (&own, &forbidding, "", None),
        (&plain, &wrong, "", Some("in http_proxy answers with status 407")),
        (&plain, &failing, "", Some("status 503")),
        (&plain, "127.0.0.1:1", "", Some("in http_proxy (")),
    ] {
        let variables = [
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_ENDPOINT_URL", url.as_str()),
            ("http_proxy", proxy),
            ("SSL_CERT_DIR", text(dir.path())),
            ("https_proxy", proxy),
            ("no_proxy", exceptions),
        ];
        let (is_done, output) = aspen(host, "--timeout 1s backup --list s3://bucket/", &variables);
        assert!(
            failure.map_or(is_done, |text| !is_done && output.contains(text)),
            "{url}, {proxy}: {output}"
        );
        assert!(!output.contains(PASSWORD), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_mtu_at_either_end_and_a_missing_ip_version_are_named() {
    let Some(hosts) = Hosts::make(3, "a_small_mtu_at_either_end_and_a_missing_ip_version_are_named") else {
        return;
    };
    let dir = hosts.dir();
    ip(&hosts[0], "link set eth0 mtu 1200");
    ip(&hosts[2], "-4 address flush eth0");
    let mut first = hosts[0].node(1, dir.path(), &["--bootstrap=auto"]);
    first.start();
    let mut second = hosts[1].node(2, dir.path(), &["--peer", &first.endpoint()]);
    second.start();
    let mut joiner = hosts[2].node(3, dir.path(), &["--join", &join_ticket(&hosts[0], &first)]).without_id();
    joiner.spawn();
    let (is_added, output) =
        aspen(&hosts[0], &format!("--addr {} peer add {}", first.http(), second.endpoint()), &[]);
    assert!(is_added, "{output}");

    await_log(&joiner, "is an IPv4 address, and this machine has none");
    await_log(&second, "answers only small packets");
    eventually("the MTU is blamed", async || causes(&first).await.contains("an MTU of 1200 bytes")).await;

    println!("phase: a node that is merely down has no cause");
    second.kill();
    ip(&hosts[0], "link set eth0 mtu 1500");
    eventually("nothing is blamed", async || causes(&first).await.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_names_a_proxys_refusal_and_blames_no_socket_on_a_node_without_any() {
    let Some(hosts) = Hosts::make(1, "the_doctor_names_a_proxys_refusal") else { return };
    let (host, dir) = (&hosts[0], hosts.dir());
    let proxy = serve_refusal(host, 407).to_string();
    let node = |id, flags: &[&str]| host.node(id, dir.path(), flags).with_env("HTTPS_PROXY", &proxy);
    let mut around = node(1, &["--serve-relay=127.0.0.2:4602", "--bootstrap=auto"]);
    let relay = "--iroh-relay=http://127.0.0.2:1";
    let mut alone = node(2, &[relay]);
    [&mut around, &mut alone].into_iter().for_each(Node::start);
    let mut cut_off = node(3, &[relay, "--iroh-paths=relay", "--peer", &alone.endpoint()]);
    cut_off.start();
    for node in [&around, &alone, &cut_off] {
        eventually("the status is named", async || causes(node).await.contains("(status 407")).await;
    }
    assert!(causes(&around).await.contains("is used directly"));

    println!("phase: a node without sockets fails to join");
    alone.kill();
    alone = alone.with_flags(["--bootstrap=auto"]);
    alone.start();
    let mut joiner =
        node(4, &[relay, "--iroh-paths=relay", "--join", &join_ticket(host, &alone)]).without_id();
    joiner.spawn();
    await_log(&joiner, "(status 407");
    assert!(!joiner.log().contains("UDP"), "{}", joiner.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn members_meet_at_a_new_relay_url_despite_a_proxy_that_hangs() {
    let Some(hosts) = Hosts::make(1, "members_meet_at_a_new_relay_url") else { return };
    let (host, dir) = (&hosts[0], hosts.dir());
    let ca = dir.path().join("ca.pem");
    let front = serve_tls(host, &ca, "127.0.0.1:4602".parse().unwrap());
    let node = |id| host.node(id, dir.path(), &[]).with_env("ASPEN_IROH_RELAY", "https://127.0.0.2:1");
    let nodes = vec![node(1).with_flags(["--serve-relay=127.0.0.1:4602"]), node(2)];
    let mut cluster = Cluster::form(dir, nodes).await;
    cluster.nodes.iter_mut().for_each(Node::kill);

    let (relay, proxy) = (format!("--iroh-relay=https://127.0.0.2:{}", front.port()), serve_silence(host));
    let moved = |node: Node| {
        node.with_flags(["--iroh-paths=relay", &relay])
            .with_env("SSL_CERT_FILE", text(&ca))
            .with_env("HTTPS_PROXY", &proxy.to_string())
    };
    cluster.nodes = cluster.nodes.drain(..).map(moved).collect();
    cluster.nodes.iter_mut().for_each(Node::start);
    eventually("the cluster takes a write", async || cluster.client().put("key", "value").await.is_ok())
        .await;
}

/// iroh's own resolver turns to public servers once the configured one has failed.
#[tokio::test(flavor = "multi_thread")]
async fn no_name_goes_to_a_dns_server_that_is_not_configured() {
    let Some(hosts) = Hosts::make(1, "no_name_goes_to_a_dns_server_that_is_not_configured") else { return };
    let (host, dir) = (&hosts[0], hosts.dir());
    sh(
        host,
        "ip link add name sink arp off mtu 1279 up type veth peer name far; ip link set far up
        ip route add default dev sink",
    );
    let server = host.within(|| UdpSocket::bind("127.0.0.1:53")).unwrap();
    server.set_nonblocking(true).unwrap();
    let settings = dir.path().join("resolv.conf");
    std::fs::write(&settings, "nameserver 127.0.0.1\n").unwrap();
    let mount = ["sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#, text(&settings)];
    let _nodes = [(1, "http://plain.test"), (2, "https://secure.test")].map(|(id, relay)| {
        let node = host.node(id, dir.path(), &["--iroh-relay", relay]);
        let mut node = node.with_launcher(&[host.launcher(), mount].concat());
        node.start();
        node
    });

    // One lookup takes at most eight queries, so each node has seen one fail.
    let (mut asked, mut packet) = (String::new(), [0; 512]);
    wait_until("both nodes have asked again after a failure", || {
        while let Ok((length, from)) = server.recv_from(&mut packet) {
            asked += &String::from_utf8_lossy(&packet[..length]);
            // These flags make the query a reply with SERVFAIL.
            packet[2..4].copy_from_slice(&[0x81, 0x82]);
            server.send_to(&packet[..length], from).unwrap();
        }
        ["plain", "secure"].iter().all(|name| asked.matches(name).count() > 16)
    });
    assert_eq!(column(host, "dev", "sink:", 10), ["0"], "packets to other servers");

    println!("phase: such a packet would have been counted");
    host.within(|| UdpSocket::bind("0.0.0.0:0")?.send_to(b"query", "192.0.2.53:53")).unwrap();
    assert_eq!(column(host, "dev", "sink:", 10), ["1"]);
}
