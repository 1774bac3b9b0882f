//! How long a command waits for a node. Scripts that were written against 0.1.0 rely on that wait.

use std::process::{Command, Stdio};

use crate::support::PATIENCE;
use crate::support::node::free_tcp_port;
use crate::support::tunnel::aspen;

#[test]
fn a_script_waits_for_a_node_that_does_not_listen_yet_and_a_person_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let addr = free_tcp_port().to_string();
    let put = || -> Command {
        let mut command = aspen(dir.path());
        command.args(["--addr", &addr, "put", "a", "1"]);
        command
    };
    let mut script = put().stderr(Stdio::null()).spawn().unwrap();
    let mut person = rexpect::session::spawn_command(put(), Some(PATIENCE.as_secs() * 1_000)).unwrap();
    let told = person.exp_eof().unwrap();
    let is_waiting = script.try_wait().unwrap().is_none();
    script.kill().ok();
    script.wait().unwrap();
    assert!(told.contains("refused"), "{told}");
    assert!(is_waiting, "the script gave up as early as the person");
}
