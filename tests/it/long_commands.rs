//! Commands that run for long: `aspen lock`, `aspen watch` and `aspen lease keep-alive`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::node::{Node, free_tcp_port, free_udp_port};
use crate::support::tunnel::aspen;
use crate::support::wait_until;

/// A command in the background. Both of its outputs go to one file.
struct Running {
    process: Child,
    output: PathBuf,
}

impl Running {
    fn start(node: &Node, arguments: &[&str]) -> Self {
        let output = node.dir.with_extension(arguments[0]);
        let file = File::create(&output).unwrap();
        let mut command = aspen(&node.dir.with_extension("home"));
        command.args(["--addr", &node.http().to_string()]).args(arguments);
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { process: command.spawn().unwrap(), output }
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn await_text(&self, text: &str) {
        wait_until(&format!("the command prints {text:?}"), || self.said().contains(text));
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn serving_node() -> (TempDir, Node) {
    let dir = TempDir::new().unwrap();
    let mut node = Node::new(1, dir.path(), &[]).at_http_addr(free_tcp_port()).at_iroh_addr(free_udp_port());
    node.start_serving();
    (dir, node)
}

/// Runs a script under a lock. The script prints the id of a process, which must end after the disturbance.
fn assert_stopped(script: &str, disturb: impl FnOnce(&Node, &Running)) {
    let (_dir, node) = serving_node();
    let lock = Running::start(&node, &["lock", "job", "--ttl", "600", "--", "sh", "-c", script]);
    lock.await_text("\n");
    let stat = format!("/proc/{}/stat", lock.said().trim());
    let is_running = || fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z "));
    assert!(is_running(), "{}", lock.said());
    disturb(&node, &lock);
    wait_until("the process ends", || !is_running());
}

#[test]
fn a_lock_whose_key_is_deleted_kills_a_grandchild_that_ignores_sigterm() {
    assert_stopped(r#"sh -c 'trap "" TERM; echo $$; exec sleep 300' & wait"#, |node, lock| {
        node.aspen("del --prefix job/");
        lock.await_text("was deleted");
    });
}

#[test]
fn a_lost_lock_stops_a_process_whose_parent_has_ended() {
    assert_stopped("echo $(sleep 300 >&2 & echo $!); sleep 300", |node, _| {
        node.aspen("del --prefix job/");
    });
}

#[test]
fn a_lock_passes_sigterm_on_to_a_grandchild() {
    assert_stopped("sleep 300 & echo $!; wait", |_, lock| lock.signal(Signal::TERM));
}

#[test]
fn a_command_ends_when_its_lock_is_killed() {
    assert_stopped("echo $$; exec sleep 300", |_, lock| lock.signal(Signal::KILL));
}

#[test]
fn a_watch_and_a_keep_alive_go_on_after_an_outage() {
    let (_dir, mut node) = serving_node();
    node.put("key", "before");
    let watch = Running::start(&node, &["watch", "key", "--from", "1"]);
    let keeper = Running::start(&node, &["lease", "keep-alive", &node.aspen("lease grant 9")]);
    watch.await_text("before");
    keeper.await_text("renewed for");
    node.kill();
    watch.await_text("still trying");
    keeper.await_text("still trying");
    node.start_serving();
    node.put("key", "after");
    watch.await_text("key  after");
    keeper.await_text("still trying\nlease");
}

#[test]
fn a_watch_runs_its_command_without_a_value_that_no_variable_can_hold() {
    let (_dir, node) = serving_node();
    for value in [&"x".repeat(200_000), "a\0b", "short"] {
        node.put("key", value);
    }
    let script = "echo $ASPEN_REVISION ${ASPEN_VALUE-unset}";
    let watch = Running::start(&node, &["watch", "key", "--from", "1", "--", "sh", "-c", script]);
    for line in ["2 unset", "3 unset", "4 short", "ASPEN_VALUE is not set"] {
        watch.await_text(line);
    }
}
