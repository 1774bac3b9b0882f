//! Commands that run for long: `aspen lock`, `aspen watch` and `aspen lease keep-alive`.

mod aftermath;
mod jobs;
mod registrations;
mod scheduled;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::support::node::{Node, free_tcp_port, free_udp_port};
use crate::support::programs;
use crate::support::tunnel::aspen;
use crate::support::wait_until;

/// A command in the background. Both of its outputs go to one file.
struct Running {
    process: Child,
    output: PathBuf,
}

impl Running {
    fn start(node: &Node, arguments: &[&str]) -> Self {
        Self::spawn(&mut aspen_at(node, &[node.http()], arguments), node.dir.with_extension(arguments[0]))
    }

    fn spawn(command: &mut Command, output: PathBuf) -> Self {
        let file = File::create(&output).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { process: command.spawn().unwrap(), output }
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn await_text(&self, text: &str) {
        wait_until(&format!("the command prints {text:?}"), || self.said().contains(text));
    }

    fn await_end(&mut self) -> ExitStatus {
        wait_until("the command ends", || self.process.try_wait().unwrap().is_some());
        self.process.wait().unwrap()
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

/// `aspen` with these addresses, and with its home beside a node's directory.
fn aspen_at(node: &Node, addresses: &[SocketAddr], arguments: &[&str]) -> Command {
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    let mut command = aspen(&node.dir.with_extension("home"));
    command.args(["--addr", &addresses.join(",")]).args(arguments);
    command
}

/// A proxy for a node. It calls `before` with each chunk of a request and the client's connection, and then
/// passes the chunk on.
fn proxy(node: &Node, before: impl Fn(&[u8], &mut TcpStream) + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let node = node.http();
    let carry = move |mut client: TcpStream| -> io::Result<()> {
        let mut upstream = TcpStream::connect(node)?;
        let mut replies = (upstream.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut replies.0, &mut replies.1));
        let mut buffer = [0; 4096];
        while let length @ 1.. = client.read(&mut buffer)? {
            before(&buffer[..length], &mut client);
            upstream.write_all(&buffer[..length])?;
        }
        Ok(())
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let carry = carry.clone();
            thread::spawn(move || carry(client));
        }
    });
    address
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

#[test]
fn a_lock_is_held_until_each_process_of_an_interrupted_job_has_ended() {
    let (_dir, node) = serving_node();
    // The step ignores SIGINT, because it runs in the background.
    for signal in [Signal::HUP, Signal::INT] {
        let mut lock = Running::start(&node, &["lock", "job", "--", "sh", "-c", "sleep 300 & echo $!; wait"]);
        lock.await_text("\n");
        lock.signal(signal);
        let is_step_gone = format!("! grep -qs ') [^Z]' /proc/{}/stat", lock.said().trim());
        let mut next = Running::start(&node, &["--json", "lock", "job", "--", "sh", "-c", &is_step_gone]);
        assert!(next.process.wait().unwrap().success(), "{signal:?}: {}", next.said());
        assert_eq!(lock.process.wait().unwrap().code(), Some(128 + signal.as_raw()));
    }
}

#[test]
fn a_job_under_nohup_ignores_a_hangup() {
    let (dir, node) = serving_node();
    let mut nohup = Command::new("nohup");
    nohup.arg(programs::ASPEN).env("XDG_STATE_HOME", dir.path());
    nohup.args([
        "--addr",
        &node.http().to_string(),
        "lock",
        "job",
        "--",
        "sh",
        "-c",
        "kill -HUP $PPID $$; echo alive",
    ]);
    let output = nohup.output().unwrap();
    assert!(output.status.success() && output.stdout == b"alive\n", "{output:?}");
}

#[test]
fn a_standby_names_a_plain_key_and_queues_again_after_an_outage() {
    let (_dir, mut node) = serving_node();
    node.put("job/plain", "");
    let standby = Running::start(&node, &["lock", "job", "--ttl", "4", "--", "echo", "working"]);
    standby.await_text("job/plain, which has no lease");
    node.kill();
    standby.await_text("still trying");
    node.start_serving();
    node.aspen("del job/plain");
    standby.await_text("working");
}

#[test]
fn a_standby_whose_key_was_deleted_queues_again() {
    let (_dir, node) = serving_node();
    node.put("job/plain", "");
    let standby = Running::start(&node, &["lock", "job", "--ttl", "600", "--", "echo", "working"]);
    wait_until("the standby is queued", || {
        node.aspen("range --prefix job/ --keys-only").lines().count() == 2
    });
    node.aspen("del --prefix job/");
    standby.await_text("working");
}

#[test]
fn a_watch_ends_the_children_of_its_command_and_dies_of_its_signal() {
    let (_dir, node) = serving_node();
    let script = r#"sh -c 'trap "" TERM; echo $$; exec sleep 300' & wait"#;
    let mut watch = Running::start(&node, &["watch", "key", "--sync", "--", "sh", "-c", script]);
    watch.await_text("\n");
    watch.signal(Signal::TERM);
    assert_eq!(watch.process.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    let stat = format!("/proc/{}/stat", watch.said().trim());
    wait_until("the child ends", || !fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")));
}

#[test]
fn sync_runs_once_for_a_burst_and_again_after_a_restore_or_a_failure() {
    let (dir, node) = serving_node();
    let [backup, gate, fault] =
        ["backup", "gate", "fault"].map(|name| dir.path().join(name).display().to_string());
    node.put("key", "good");
    node.aspen(&format!("backup {backup}"));
    let script = format!(
        "rm {fault} 2>/dev/null && exit 1; echo $ASPEN_EVENT $ASPEN_VALUE; until [ -e {gate} ]; do sleep 0.05; done"
    );
    let watch = Running::start(&node, &["watch", "key", "--sync", "--", "sh", "-c", &script]);
    watch.await_text("start good");
    for number in 1..=40 {
        node.put("key", &number.to_string());
    }
    fs::write(gate, "").unwrap();
    watch.await_text("sync 40");
    node.aspen(&format!("restore {backup} --replace"));
    watch.await_text("sync good\n");
    assert_eq!(watch.said(), "start good\nsync 40\nsync good\n");
    fs::write(fault, "").unwrap();
    node.put("key", "last");
    watch.await_text("(exit status: 1)\nsync last");
}

#[test]
fn commands_do_not_wait_for_their_timeout_while_their_only_node_is_paused() {
    let (_dir, node) = serving_node();
    node.put("key", "before");
    let watch = Running::start(&node, &["watch", "key", "--from", "1"]);
    let leader = Running::start(&node, &["elect", "office", "me", "--ttl", "600", "--timeout", "600"]);
    let job = "echo working; sleep 300";
    let lock =
        Running::start(&node, &["lock", "job", "--ttl", "600", "--timeout", "600", "--", "sh", "-c", job]);
    watch.await_text("before");
    leader.await_text("office/");
    lock.await_text("working");
    node.signal("STOP");
    leader.signal(Signal::TERM);
    lock.signal(Signal::TERM);
    leader.await_text("could not resign");
    lock.await_text("could not release");
    watch.await_text("before\naspen: the watch has lost the cluster");
    node.signal("CONT");
    node.put("key", "after");
    watch.await_text("key  after");
}

#[test]
fn a_stopped_job_acts_on_a_signal() {
    assert_stopped("trap exit TERM; echo $$; kill -STOP $$", |_, lock| {
        let stat = format!("/proc/{}/stat", lock.said().trim());
        wait_until("the job stops", || fs::read_to_string(&stat).unwrap().contains(") T "));
        lock.signal(Signal::TERM);
    });
}
