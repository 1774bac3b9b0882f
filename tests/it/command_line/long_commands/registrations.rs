//! `aspen register`, and the commands that follow a cluster that was rebuilt from a backup.

use std::fs;
use std::os::unix::process::ExitStatusExt;

use rustix::process::Signal;

use super::{Running, serving_node};
use crate::access::write_secret;
use crate::support::node::Node;
use crate::support::wait_until;

fn await_key(node: &Node, value: Option<&str>) {
    wait_until(&format!("the key is {value:?}"), || node.value("web/1").as_deref() == value);
}

/// The key's lease is too long to expire during a test.
fn register(node: &Node, rest: &[&str]) -> Running {
    Running::start(node, &[&["register", "web/1", "here", "--ttl", "1h"], rest].concat())
}

#[test]
fn the_key_leaves_before_the_command_gets_the_signal() {
    let (_dir, node) = serving_node();
    let script = format!(
        "trap '{} get web/1 || echo gone first; exit 7' TERM; trap 'echo reloaded' HUP; echo started; \
         while :; do sleep 0.1; done",
        crate::support::programs::ASPEN
    );
    let mut running = register(&node, &["--", "sh", "-c", &script]);
    running.await_text("started");
    await_key(&node, Some("here"));
    node.aspen("del web/1");
    await_key(&node, Some("here"));
    running.signal(Signal::HUP);
    running.await_text("reloaded");
    assert!(node.value("web/1").is_some());

    running.signal(Signal::TERM);
    assert_eq!(running.await_end().code(), Some(7));
    assert!(running.said().contains("gone first"), "{}", running.said());
}

#[test]
fn the_key_follows_a_check_that_fails_or_hangs() {
    let (dir, node) = serving_node();
    let check = dir.path().join("check");
    fs::write(&check, "true").unwrap();
    let mut running = register(&node, &["--check-every", "1s", "--check", &format!(". {}", check.display())]);
    for (failing, note) in [("false", "has failed"), ("sleep 300", "has not ended in time")] {
        await_key(&node, Some("here"));
        fs::write(&check, failing).unwrap();
        await_key(&node, None);
        running.await_text(note);
        fs::write(&check, "true").unwrap();
    }
    await_key(&node, Some("here"));
    running.signal(Signal::TERM);
    assert_eq!(running.await_end().signal(), Some(Signal::TERM.as_raw()));
    assert_eq!(node.value("web/1"), None);
}

#[test]
fn the_command_starts_during_an_outage_and_its_end_takes_the_key() {
    let (dir, mut node) = serving_node();
    let stop = dir.path().join("stop");
    node.kill();
    let script = format!("echo started; until [ -e {} ]; do sleep 0.1; done", stop.display());
    let mut running = register(&node, &["--", "sh", "-c", &script]);
    running.await_text("started");
    running.await_text("still trying");
    node.start_serving();
    await_key(&node, Some("here"));
    fs::write(stop, "").unwrap();
    assert!(running.await_end().success());
    assert_eq!(node.value("web/1"), None);
}

#[test]
fn a_registration_and_a_watch_follow_a_rebuilt_cluster_and_end_at_a_revocation() {
    let (dir, mut node) = serving_node();
    let token = dir.path().join("token");
    write_secret(&token, &node.aspen("client add web --prefix web/ --token"));
    let token = token.display().to_string();
    let backup = dir.path().join("copy").display().to_string();
    node.aspen(&format!("backup {backup}"));
    let mut registration =
        Running::start(&node, &["register", "web/1", "here", "--token-file", &token, "--check", "true"]);
    let print = [crate::support::programs::ASPEN, "range", "--prefix", "web/"];
    let words = [&["watch", "--prefix", "web/", "--sync", "--token-file", &token, "--"], &print[..]].concat();
    let mut watch = Running::start(&node, &words);
    watch.await_text("here");

    node.kill();
    fs::remove_dir_all(&node.dir).unwrap();
    fs::remove_dir_all(node.dir.with_extension("home")).unwrap();
    node.start_serving();
    watch.await_text("another cluster");
    node.aspen(&format!("restore {backup}"));
    await_key(&node, Some("here"));
    node.put("web/2", "rebuilt-value");
    watch.await_text("rebuilt-value");

    node.aspen("client revoke web");
    node.aspen("del web/1");
    assert!(!registration.await_end().success() && !watch.await_end().success());
}

#[test]
fn a_key_whose_check_fails_during_an_outage_leaves_after_it() {
    let (dir, mut node) = serving_node();
    let broken = dir.path().join("broken");
    let check = format!("test ! -e {}", broken.display());
    let running = register(&node, &["--timeout", "1", "--check-every", "1s", "--check", &check]);
    await_key(&node, Some("here"));
    node.kill();
    fs::write(broken, "").unwrap();
    running.await_text("has failed");
    // The first attempt to delete the key must have failed by then.
    crate::support::let_pass(std::time::Duration::from_secs(3));
    node.start_serving();
    await_key(&node, None);
}
