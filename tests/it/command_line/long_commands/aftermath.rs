//! Commands that run for long, while their cluster is recovered, replaced or rolled back, or their member
//! lags.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use aspen_client::KnownClusters;

use super::*;
use crate::command_line::assert_parts;
use crate::support::cluster::Cluster;
use crate::support::let_pass;
use crate::support::programs;
use crate::support::tunnel::Tunnel;

const SYNC: [&str; 7] = ["watch", "key", "--sync", "--", "sh", "-c", "echo $ASPEN_EVENT $ASPEN_VALUE"];

/// Starts one command of each kind, and waits until all are at work. The key `key` must have the value
/// `before`.
fn start_commands(node: &Node, addresses: &[SocketAddr], ttl: &str) -> Vec<Running> {
    let chains = node.dir.with_extension("chains");
    fs::create_dir(&chains).unwrap();
    node.put("standby/plain", "");
    let commands: [(&[&str], &str); 6] = [
        (&["lock", "job", "--ttl", ttl, "--", "sh", "-c", "echo working; exec sleep 300"], "working"),
        (&["elect", "office", "me", "--ttl", ttl], "office/"),
        (&["lock", "standby", "--ttl", ttl, "--", "true"], "waiting for the lock"),
        (&["watch", "key", "--from", "1"], "before"),
        (&["backup", "--follow", chains.to_str().unwrap()], "started"),
        (&SYNC, "start before"),
    ];
    let start = |(number, (arguments, text))| {
        let output = node.dir.with_extension(format!("command{number}"));
        let command = Running::spawn(&mut aspen_at(node, addresses, arguments), output);
        command.await_text(text);
        command
    };
    commands.into_iter().enumerate().map(start).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_exit_after_a_recovery_although_other_addresses_are_dead() {
    let mut cluster = Cluster::start(3, &[]).await;
    let addresses: Vec<_> = cluster.nodes.iter().map(Node::http).collect();
    cluster.nodes[0].put("key", "before");
    let tunnel = Tunnel::open(cluster.dir(), &[&cluster.nodes[0].aspen("client add app")]);
    let commands = start_commands(&cluster.nodes[0], &addresses, "600");

    println!("phase: two of three are lost, and the third is recovered");
    cluster.nodes.iter_mut().for_each(Node::kill);
    let survivor = &mut cluster.nodes[0];
    let mut recover = Command::new(programs::NODE);
    let recovered = recover.args(["recover", "--yes", "--data-dir"]).arg(&survivor.dir).output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    survivor.start_serving();
    for mut command in commands {
        assert_eq!(command.await_end().code(), Some(3), "{}", command.said());
        assert_parts(&command.said(), &["was recovered from the other"]);
    }
    tunnel.assert_ends(3, "the cluster was recovered");

    println!("phase: the first advice is to confirm the new ID");
    let said = aspen_at(survivor, &[survivor.http()], &["status"]).output().unwrap().stderr;
    let said = String::from_utf8(said).unwrap();
    let new_id = survivor.status().await.cluster_id.unwrap();
    assert_parts(&said, &["keeps the data", &format!("--cluster-id {new_id} status")]);
    assert!(!said.contains("lost its data") && !said.contains("remove"), "{said}");
}

#[test]
fn commands_warn_of_an_unrelated_cluster_beside_a_dead_address_and_go_on() {
    let (dir, mut node) = serving_node();
    node.put("key", "before");
    // The first two hold a lock, which they lose in any long outage.
    let mut commands = start_commands(&node, &[node.http(), free_tcp_port()], "6").split_off(2);
    node.kill();
    commands.iter().for_each(|command| command.await_text("still trying"));

    println!("phase: the node starts without its disk");
    let disk = dir.path().join("disk");
    fs::rename(&node.dir, &disk).unwrap();
    node.start_serving();
    commands.iter().for_each(|command| command.await_text("belongs to cluster"));

    println!("phase: the disk is back");
    node.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    fs::rename(&disk, &node.dir).unwrap();
    node.start_serving();
    node.put("key", "after");
    commands.last().unwrap().await_text("sync after");
    for command in &mut commands {
        assert_eq!(command.process.try_wait().unwrap(), None, "{}", command.said());
    }
}

#[test]
fn sync_runs_again_after_revisions_have_gone_back() {
    let (dir, mut node) = serving_node();
    node.put("key", "good");
    node.kill();
    let snapshot = dir.path().join("snapshot");
    assert!(Command::new("cp").arg("-a").args([&node.dir, &snapshot]).status().unwrap().success());
    node.start_serving();
    node.put("key", "bad");
    let watch = Running::start(&node, &SYNC);
    watch.await_text("start bad");
    node.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    fs::rename(&snapshot, &node.dir).unwrap();
    node.start_serving();
    watch.await_text("sync good");
}

#[test]
fn sync_leaves_a_member_that_lags() {
    let (_dir, node) = serving_node();
    node.put("key", "old");
    let watches = Arc::new(AtomicUsize::new(0));
    let counted = watches.clone();
    // As at a member that lags, reads are current, and a watch stays alive without any progress.
    let lagging = proxy(&node, move |request, client| {
        if request.starts_with(b"GET /watch") {
            counted.fetch_add(1, Ordering::Relaxed);
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            while client.write_all(b":\n\n").is_ok() {
                let_pass(Duration::from_millis(500));
            }
        }
    });
    let mut command = aspen_at(&node, &[lagging, node.http()], &SYNC);
    let watch = Running::spawn(&mut command, node.dir.with_extension("sync"));
    wait_until("the watch is at the member that lags", || watches.load(Ordering::Relaxed) == 1);
    for value in ["new", "newer"] {
        node.put("key", value);
        watch.await_text(&format!("sync {value}\n"));
    }
    assert_eq!(watch.said().matches("lags behind").count(), 1, "{}", watch.said());
}

#[test]
fn a_backup_is_readable_although_the_addresses_are_known_for_different_clusters() {
    let (dir, node) = serving_node();
    let (_other_dir, other) = serving_node();
    let run = |addresses: &[SocketAddr], arguments: &[&str]| {
        aspen_at(&node, addresses, arguments).output().unwrap()
    };
    node.put("key", "saved");
    let file = dir.path().join("backup").display().to_string();
    node.aspen(&format!("backup {file}"));
    assert!(run(&[other.http()], &["put", "key", "other"]).status.success());
    let both = [node.http(), other.http()];
    assert_parts(&String::from_utf8_lossy(&run(&both, &["get", "key"]).stderr), &["different clusters"]);
    let check = run(&both, &["backup", "--check", &file]);
    assert!(check.status.success(), "{check:?}");
    let read = run(&both, &["get", "key", "--backup", &file]);
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), "saved", "{read:?}");
}

#[test]
fn wait_ready_remembers_the_cluster_id_that_it_is_given() {
    let (_dir, node) = serving_node();
    let (_other_dir, other) = serving_node();
    let known = |node: &Node| KnownClusters::in_dir(node.dir.with_extension("home").join("aspen/clusters"));
    let id_of = |node: &Node| {
        node.aspen("put key value");
        known(node).at(&node.http().to_string().parse().unwrap()).unwrap()
    };
    let id = id_of(&node);
    known(&node).note(&node.http().to_string().parse().unwrap(), id_of(&other)).unwrap();
    assert!(!aspen_at(&node, &[node.http()], &["get", "key"]).output().unwrap().status.success());
    node.aspen(&format!("--cluster-id {id} wait-ready"));
    assert_eq!(node.aspen("get key"), "value");
}
