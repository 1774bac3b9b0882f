//! What a builder starts, and what it refuses.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen::KvClient;
use aspen::bootstrap::{Builder, ErrorKind};
use aspen::model::{EventType, KeyRange, NodeId};
use serde_json::json;
use tokio::time::timeout;

use super::{ANY_PORT, Data, client_port, in_time, own_process, refusal, serving, stop, stored, write};
use crate::access::write_secret;
use crate::support::node::{Node, free_udp_port};
use crate::support::{bearer, eventually, noise};

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Counts the TCP sockets on which this process listens.
fn tcp_listeners() -> usize {
    const LISTENING: &str = "0A";
    let descriptors = entries(Path::new("/proc/self/fd"));
    let own: Vec<PathBuf> = descriptors.iter().filter_map(|path| fs::read_link(path).ok()).collect();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    rows.map(|row| row.split_whitespace().collect::<Vec<_>>())
        .filter(|row| row[3] == LISTENING && own.contains(&PathBuf::from(format!("socket:[{}]", row[9]))))
        .count()
}

async fn assert_serves_keys_watches_and_leases(client: &KvClient) {
    let mut watch = client.watch(&KeyRange::prefix("leased"), None).unwrap();
    in_time(watch.started()).await.unwrap();
    let (_, lease) = client.put_with_ttl("leased", "value", 600).await.unwrap();
    assert_eq!(client.get("leased").await.unwrap().unwrap().value, "value");
    client.revoke_lease(lease.lease).await.unwrap();
    assert_eq!(client.get("leased").await.unwrap(), None);
    let mut seen = Vec::new();
    while seen.len() < 2 {
        let events = in_time(watch.next()).await.unwrap().events;
        seen.extend(events.into_iter().map(|event| (event.r#type, event.kv.unwrap().value)));
    }
    assert_eq!(seen, [(EventType::Put as i32, "value".into()), (EventType::Delete as i32, "".into())]);
}

#[tokio::test]
async fn a_node_in_memory_serves_keys_watches_and_leases_until_it_is_stopped() {
    let node = serving(Builder::in_memory()).await;
    assert_serves_keys_watches_and_leases(node.client()).await;
    stop(&node).await;
    stop(&node).await;
    in_time(node.ended()).await.unwrap();
    assert_eq!(in_time(node.ready()).await.unwrap_err().kind(), ErrorKind::Stopped);
    assert_eq!(in_time(node.addresses()).await.unwrap_err().kind(), ErrorKind::Stopped);
}

#[tokio::test]
async fn the_calls_locks_and_waiters_of_a_node_that_has_ended_fail_for_good() {
    let node = serving(Builder::in_memory()).await;
    let client = node.client().clone();
    // The holder learns of the end at its next renewal.
    let held = client.lock("lock", 30).await.unwrap();
    let waiter = tokio::spawn(async move { client.lock("lock", 600).await.map(drop) });
    let client = node.client();
    eventually("the waiter is in the queue", async || stored(client).await.len() == 2).await;
    stop(&node).await;

    let errors = [
        in_time(waiter).await.unwrap().unwrap_err(),
        in_time(held.lost()).await,
        in_time(client.lock("other", 600)).await.map(drop).unwrap_err(),
        client.get("key").await.unwrap_err(),
        client.put("key", vec![7; 500_000]).await.unwrap_err(),
    ];
    for error in errors {
        assert_eq!(error.code(), "node_ended", "{error}");
        assert!(!error.is_outage() && !error.is_outcome_unknown(), "{error}");
    }
}

#[tokio::test]
async fn a_node_on_disk_keeps_its_keys_and_its_cluster_across_a_restart() {
    let (dir, mut written) = (tempfile::tempdir().unwrap(), Data::new());
    let first = serving(Builder::on_disk(dir.path())).await;
    assert_serves_keys_watches_and_leases(first.client()).await;
    write(first.client(), "key", &mut written).await;
    let cluster_id = first.client().status().await.unwrap().cluster_id;
    stop(&first).await;

    let second = serving(Builder::on_disk(dir.path())).await;
    assert_eq!(stored(second.client()).await, written);
    assert_eq!(second.client().status().await.unwrap().cluster_id, cluster_id);
    stop(&second).await;
}

#[tokio::test]
async fn a_lone_node_opens_only_a_loopback_peer_port_whatever_the_environment_says() {
    let Some(dir) = own_process(|command, dir| {
        command.env("ASPEN_HTTP_ADDR", ANY_PORT).env("ASPEN_METRICS_ADDR", ANY_PORT);
        command.env("ASPEN_NODE_ID", "7").env("ASPEN_THREADS", "no number");
        command.env("ASPEN_CONFIG", dir.join("missing.toml")).env("ASPEN_DATA_DIR", dir.join("ignored"));
    }) else {
        return;
    };
    for builder in [Builder::in_memory(), Builder::on_disk(dir.join("data"))] {
        let node = serving(builder).await;
        let peer = node.addresses().await.unwrap();
        assert_eq!((peer.node_id, peer.info.http_addr, tcp_listeners()), (NodeId(1), None, 0));
        let ports = peer.info.addresses;
        assert!(!ports.is_empty() && ports.iter().all(|port| port.ip().is_loopback()), "{ports:?}");
        assert!(UdpSocket::bind(ports[0]).is_err(), "the peer port is not open");
        stop(&node).await;
    }
    assert_eq!(entries(&dir), [dir.join("data")]);

    let node = serving(Builder::in_memory().set("http_addr", ANY_PORT)).await;
    assert_eq!(tcp_listeners(), 1);
    stop(&node).await;
    assert_eq!(tcp_listeners(), 0);
}

#[tokio::test]
async fn the_temporary_directory_is_private_and_is_gone_after_a_stop_and_after_a_drop() {
    let Some(dir) = own_process(|command, dir| {
        command.env("TMPDIR", dir);
    }) else {
        return;
    };
    let modes = || -> Vec<u32> {
        entries(&dir).iter().map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777).collect()
    };
    let stopped = serving(Builder::in_memory()).await;
    assert_eq!(modes(), [0o700]);
    stop(&stopped).await;
    assert!(entries(&dir).is_empty());

    let dropped = serving(Builder::in_memory()).await;
    assert_eq!(modes(), [0o700]);
    drop(dropped);
    eventually("the directory is gone", async || entries(&dir).is_empty()).await;
}

#[tokio::test]
async fn invalid_settings_are_named_and_create_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let on_disk = || Builder::on_disk(dir.path().join("data"));
    let (port, key) = (free_udp_port(), iroh::SecretKey::from_bytes(&[7; 32]).public());
    let peers = format!("[{{ node_id = 2, public_key = '{key}', addresses = ['{}'] }}]", free_udp_port());
    for (builder, part) in [
        (on_disk().set("http_adr", ANY_PORT), "Did you mean 'http_addr'?"),
        (on_disk().set("raft.heartbeat_interval_ms", "often"), "heartbeat_interval_ms"),
        (on_disk().set("control_backend", "hiqlite"), "hiqlite"),
        (on_disk().config_file(dir.path().join("missing.toml")), "missing.toml"),
        (Builder::in_memory().set("iroh_addr", port).set("peers", peers), "data_dir"),
    ] {
        let error = refusal(builder).await;
        assert_eq!(error.kind(), ErrorKind::InvalidSettings, "{error}");
        assert!(error.to_string().contains(part), "'{part}' is missing in: {error}");
        assert!(entries(dir.path()).is_empty(), "{error}");
    }
}

#[tokio::test]
async fn an_error_that_no_new_start_cures_has_a_kind_that_says_so() {
    let (dir, mut written) = (tempfile::tempdir().unwrap(), Data::new());
    let builder = Builder::on_disk(dir.path());
    let node = serving(builder.clone()).await;
    for _ in 0..3 {
        write(node.client(), "key", &mut written).await;
    }
    stop(&node).await;
    let assert_refused = async |builder: Builder, kind, part| {
        for healing in ["on", "off"] {
            let error = refusal(builder.clone().set("healing", healing)).await;
            assert!(error.kind() == kind && error.to_string().contains(part), "{healing}: {error:?}");
        }
    };
    assert_refused(builder.clone().set("node_id", 7), ErrorKind::InvalidSettings, "node_id is 7").await;

    let log = dir.path().join("raft-log/1.segment");
    let mut corrupt = fs::read(&log).unwrap();
    let at = corrupt.windows(5).position(|bytes| bytes == b"key/0").unwrap();
    corrupt[at] ^= 1;
    fs::write(&log, &corrupt).unwrap();
    assert_refused(builder.clone(), ErrorKind::NeedsOperator, "is corrupt").await;

    fs::remove_dir_all(dir.path().join("raft-log")).unwrap();
    assert_refused(builder, ErrorKind::NeedsOperator, "is missing").await;
}

#[tokio::test]
async fn a_directory_or_a_port_in_use_is_refused_and_its_user_is_unharmed() {
    let (dir, mut written) = (tempfile::tempdir().unwrap(), Data::new());
    let embedded = serving(Builder::on_disk(dir.path().join("embedded"))).await;
    let mut process = Node::new(1, dir.path(), &[]);
    process.start_serving();
    let (tcp, udp) = (TcpListener::bind(ANY_PORT).unwrap(), UdpSocket::bind(ANY_PORT).unwrap());
    let unused = Builder::on_disk(dir.path().join("unused"));
    for builder in [
        Builder::on_disk(dir.path().join("embedded")),
        Builder::on_disk(process.dir.clone()),
        unused.clone().set("http_addr", tcp.local_addr().unwrap()),
        unused.clone().set("iroh_addr", udp.local_addr().unwrap()),
    ] {
        let error = refusal(builder).await;
        assert_eq!(error.kind(), ErrorKind::InUse, "{error}");
    }
    write(embedded.client(), "key", &mut written).await;
    assert_eq!(stored(embedded.client()).await, written);
    process.put("key", "value");
    stop(&embedded).await;

    println!("phase: the failed starts have released their directory");
    stop(&serving(unused).await).await;
}

#[tokio::test]
async fn the_handles_client_needs_no_credentials_while_the_port_refuses_anonymous_callers() {
    let dir = tempfile::tempdir().unwrap();
    let (token, config) = (dir.path().join("token"), dir.path().join("users.toml"));
    write_secret(&token, "the-token-of-this-node-with-32-bytes");
    write_secret(&config, "auth_enabled = true\nusers.root = {}");
    let open = Builder::in_memory().set("http_addr", ANY_PORT);
    let with_token = open.clone().set("http_token_file", token.display());
    for (builder, has_users) in [(with_token, false), (open.config_file(config), true)] {
        let (node, mut written) = (serving(builder).await, Data::new());
        let client = node.client();
        eventually("the settings apply", async || {
            client.admin().is_auth_enabled().await.unwrap() == has_users
        })
        .await;
        write(client, "key", &mut written).await;
        let put = json!({ "put": { "key": "anonymous", "value": "" } });
        assert_eq!(bearer::post(client_port(&node).await, "", "/write", &put).status, 401);
        assert_eq!(stored(client).await, written);
        stop(&node).await;
    }
}

#[tokio::test]
async fn a_node_in_memory_refuses_writes_at_its_own_memory_limit() {
    const MIB: usize = 1024 * 1024;
    /// The node reserves 128 MiB of its limit, and gives half of the rest to its files.
    const CAPACITY_BYTES: usize = 64 * MIB;
    // The large reserve keeps the test short.
    let builder = Builder::in_memory().set("storage_options.disk_reserve_bytes", 32 * MIB);
    let small = serving(builder.clone().set("memory_limit_bytes", 256 * MIB)).await;
    let (value, mut count) = (noise(0, 500_000), 0);
    let refused = loop {
        match small.client().put(format!("key/{count}"), value.clone()).await {
            Ok(_) => count += 1,
            Err(error) => break error,
        }
        assert!(count * value.len() < CAPACITY_BYTES, "the node holds more than its capacity");
    };
    assert_eq!(refused.code(), "disk_full", "{refused}");
    assert!(small.client().get("key/0").await.unwrap().unwrap().value == value);

    println!("phase: a node with the default limit takes more, in the same process");
    let large = serving(builder).await;
    for number in 0..count + 10 {
        large.client().put(format!("key/{number}"), value.clone()).await.unwrap();
    }
    stop(&small).await;
    stop(&large).await;
}

#[tokio::test]
async fn calls_that_are_dropped_at_any_point_lose_nothing_and_the_next_start_works() {
    let (dir, mut written) = (tempfile::tempdir().unwrap(), Data::new());
    let builder = Builder::on_disk(dir.path());
    // These times only choose where a call is dropped. The call may also complete.
    for after in [0, 1, 3, 10, 30, 100, 300].map(Duration::from_millis) {
        if let Ok(started) = timeout(after, builder.clone().start()).await {
            drop(started.unwrap());
        }
        let node = in_time(builder.clone().start()).await.unwrap();
        if let Ok(ready) = timeout(after, node.ready()).await {
            ready.unwrap();
        }
        in_time(node.ready()).await.unwrap();
        assert_eq!(stored(node.client()).await, written, "after {after:?}");
        write(node.client(), "key", &mut written).await;
        if let Ok(stopped) = timeout(after, node.stop()).await {
            stopped.unwrap();
        }
        in_time(node.ended()).await.unwrap();
    }
    let node = serving(builder).await;
    assert_eq!(stored(node.client()).await, written);
    stop(&node).await;
}
