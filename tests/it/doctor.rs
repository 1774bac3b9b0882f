//! `aspen doctor` on real clusters.

use std::process::Command;

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::node::{Node, coverage_file, free_tcp_port};
use crate::support::wait_until;

fn doctor(node: &Node, flags: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_aspen"));
    command.env_clear().envs(coverage_file());
    let output = command.args(["--addr", &node.http().to_string(), "doctor"]).args(flags).output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

/// Waits for this exit code and these findings, notes aside. Returns the diagnosis.
fn wait_for(node: &Node, exit: i32, codes: &[&str]) -> Value {
    let mut diagnosis = Value::Null;
    wait_until(&format!("aspen doctor exits with {exit} and finds {codes:?}"), || {
        let (exited, text) = doctor(node, &["--json"]);
        // A node that does not answer in time gives no diagnosis.
        if text.is_empty() {
            return false;
        }
        diagnosis = serde_json::from_str(&text).unwrap();
        println!("{}", diagnosis["findings"]);
        let findings = diagnosis["findings"].as_array().unwrap().iter();
        let found = findings.filter(|finding| finding["severity"] != "note");
        exited == exit && found.map(|finding| finding["code"].as_str().unwrap()).eq(codes.iter().copied())
    });
    diagnosis
}

#[tokio::test(flavor = "multi_thread")]
async fn the_doctor_follows_a_cluster_from_healthy_to_a_lost_quorum() {
    let mut three = Cluster::start(3, &[]).await;
    let healthy = wait_for(&three.nodes[0], 0, &[]);
    for member in healthy["members"].as_array().unwrap() {
        assert!(member["clock_offset_ms"].as_i64().unwrap().abs() < 1_000, "{member}");
        assert!(member["fsync_us"].is_u64() && member["leader_priority"] == 1, "{member}");
        assert_eq!(member["paths"].as_array().unwrap().len(), 2, "{member}");
    }
    let gauge = |node: &Node| node.figure("aspen_cluster_is_fault_tolerant");
    wait_until("the gauge is 1", || gauge(&three.nodes[0]) > 0.5);

    three.nodes[2].kill();
    let at_risk = wait_for(&three.nodes[0], 1, &["member_down"]);
    assert_eq!(at_risk["summary"], "the cluster does not survive the loss of node 1 or node 2");
    wait_until("the gauge is 0", || gauge(&three.nodes[0]) < 0.5);

    three.nodes[1].kill();
    wait_for(&three.nodes[0], 3, &["no_quorum", "member_down", "member_down"]);
}

#[test]
fn the_doctor_warns_of_a_relay_that_fails_with_its_voter() {
    let dir = tempfile::tempdir().unwrap();
    let relay = free_tcp_port().to_string();
    let mut first = Node::new(1, dir.path(), &["--serve-relay", &relay]);
    first.start_serving();
    wait_for(&first, 1, &["too_few_voters"]);

    let (ticket, url) = (first.post("/tickets", &json!({"uses": 2})).ok(), format!("http://{relay}"));
    let flags = ["--join", ticket["ticket"].as_str().unwrap(), "--iroh-relay", &url, "--iroh-paths", "relay"];
    let _others = [2, 3].map(|id| {
        let mut node = Node::new(id, dir.path(), &flags).without_id().at_http_addr(free_tcp_port());
        node.start_serving();
        node
    });
    // A member that answers late is missing from one diagnosis.
    let summary = format!("the cluster does not survive the loss of node 1 or the relay {url}");
    wait_until(&summary, || wait_for(&first, 1, &["relay_on_member"])["summary"] == summary);

    let parts =
        ["warning: the other voters need the relay on node 1", "set serve_relay on another", "relay, "];
    wait_until(&format!("the report has {parts:?}"), || {
        let (_, text) = doctor(&first, &[]);
        println!("{text}");
        parts.iter().all(|part| text.contains(part))
    });
}
