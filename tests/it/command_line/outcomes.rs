//! The real program states its true outcome if its output fails or a signal interrupts it.

use std::io::Read;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use super::assert_parts;
use super::etcd_habits::User;
use crate::support::programs;

#[test]
fn failed_output_neither_hides_a_failure_nor_denies_a_write() {
    let user = User::of_serving_node();
    user.runs("aspen put a stored > /dev/full", 5, "the request was applied");
    user.runs("aspen lease grant 600 > /dev/full", 5, "the request was applied");
    user.runs("aspen get a", 0, "stored");
    user.runs("aspen --json del a > /dev/full", 5, r#""applied":true"#);
    assert!(!user.runs("aspen status > /dev/full", 2, "cannot write").contains("applied"));

    // Descriptor 4 is a pipe whose only reader has closed it.
    let closed = "mkfifo pipe; exec 3<>pipe 4>pipe 3<&-; rm pipe";
    let txn = r#"{"compare":[{"key":"a","target":"version","op":"equal","number":9}]}"#;
    user.runs(&format!("{closed}; echo '{txn}' | aspen txn >&4"), 1, "");
    let said = user.runs(&format!("echo '{txn}' | aspen txn > /dev/full"), 1, "the comparison failed");
    assert!(said.contains("cannot write") && !said.contains("applied"), "{said}");
    user.runs(&format!("{closed}; aspen put a 1 >&4; aspen range >&4"), 0, "");
    user.runs(&format!("{closed}; aspen ticket new >&4"), 5, "the request was applied");
}

#[test]
fn cleanup_after_an_invalid_put_is_not_reported_as_that_put() {
    let user = User::of_serving_node();
    assert!(!user.runs("aspen put '' value --ttl 60", 2, "key").contains("applied"));
}

#[test]
fn interrupted_write_says_that_its_outcome_is_unknown() {
    for command in [
        "lease revoke 7",
        "lease grant 600",
        "node snapshot 1",
        "node compact-files 1",
        "node elect 1",
        "node log-filter 1 info",
    ] {
        assert_unknown_after_signal(command);
    }
}

fn assert_unknown_after_signal(command: &str) {
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = unresponsive.local_addr().unwrap().to_string();
    let mut aspen = programs::aspen();
    aspen.args(["--addr", &address]).args(command.split(' '));
    let child = aspen.stderr(Stdio::piped()).spawn().unwrap();
    let (mut request, _) = unresponsive.accept().unwrap();
    request.read_exact(&mut [0]).unwrap();
    // A test that runs in the background may have inherited an ignored SIGINT, so this sends SIGTERM.
    assert!(Command::new("kill").arg(child.id().to_string()).status().unwrap().success());
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert_parts(&String::from_utf8_lossy(&output.stderr), &["interrupted", "outcome is unknown"]);
}
