//! What an operator types at one node, and what is answered: in words, and in JSON for programs.

mod arguments;
mod bench;
mod configuration_in_git;
mod contexts;
mod etcd_habits;
mod everyday;
mod help;
mod long_commands;
mod members;
mod outcomes;
mod rotation;
mod secrets;
mod shell;
mod suggestions;
mod two_clusters;
mod users;
mod waiting;

use std::process::Output;
use std::time::{Duration, Instant};

use aspen_model::TicketId;
use aspen_transport::ticket::join::JoinTicket;
use serde_json::Value as Json;

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::programs;

/// Exit codes of the programs: refused by the cluster, and not understood at all.
const REFUSED: i32 = 4;
const USAGE: i32 = 2;

fn aspen(node: &Node, arguments: &[&str]) -> Output {
    let run = programs::aspen_at(node.http()).args(arguments).output();
    run.expect("the client's binary starts")
}

/// What is printed by a command that succeeds.
fn says(node: &Node, arguments: &[&str]) -> String {
    let output = aspen(node, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

fn json(node: &Node, arguments: &[&str]) -> Json {
    let printed = says(node, &[&["--json"], arguments].concat());
    serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {printed}"))
}

/// The error of a command that ends with this exit code.
#[track_caller]
fn refusal(node: &Node, arguments: &[&str], code: i32) -> String {
    let output = aspen(node, arguments);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[track_caller]
fn assert_parts(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "'{part}' is missing in: {text}");
    }
}

#[test]
fn tickets_are_made_listed_and_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    assert_eq!(says(&node, &["ticket"]), node.endpoint());

    let ticket: JoinTicket = says(&node, &["ticket", "new", "--ttl", "2h", "--uses", "3"]).parse().unwrap();
    let id = TicketId::of(&ticket.secret.hash()).to_string();
    assert_parts(&says(&node, &["ticket", "list"]), &["USES LEFT", &id, " 3 ", "in 119 min"]);
    let listed = json(&node, &["ticket", "list"]);
    assert_eq!((&listed[0]["id"], &listed[0]["uses_left"]), (&Json::from(&*id), &Json::from(3)));

    assert_eq!(says(&node, &["ticket", "revoke", &id]), format!("ticket {id} is revoked"));
    let empty = aspen(&node, &["ticket", "list"]);
    assert_parts(&String::from_utf8_lossy(&empty.stderr), &["there are no valid join tickets"]);
    let again = aspen(&node, &["ticket", "revoke", &id]);
    assert_eq!(again.status.code(), Some(REFUSED), "{again:?}");

    // Wherever a join ticket is mistaken for something else, its secret is not printed.
    let secret = ticket.to_string();
    for words in [
        &["member", "add-learner", &secret][..],
        &["member", "replace", "1", "--with", &secret],
        &["ticket", "revoke", &secret],
        &["ticket", &secret],
        &["node", "show", &secret],
    ] {
        let refused = aspen(&node, words);
        assert!(!refused.status.success(), "{words:?}");
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!said.contains(&secret[.."aspenjoin".len() + 4]), "{said}");
        if words[0] == "member" {
            assert_parts(&said, &["it is a join ticket", "`aspen-node --join TICKET`"]);
        }
    }

    let made = json(&node, &["ticket", "new", "--ttl", "90s"]);
    assert_eq!(made["uses"], 1, "{made}");
    assert_eq!(json(&node, &["ticket", "revoke", made["id"].as_str().unwrap()])["revoked"], made["id"]);
    for ttl in ["0s", "32d", "soon"] {
        let refused = aspen(&node, &["ticket", "new", "--ttl", ttl]);
        assert_eq!(refused.status.code(), Some(USAGE), "{refused:?}");
        assert_parts(&String::from_utf8_lossy(&refused.stderr), &["90s, 30m, 1h or 7d", "31 days"]);
    }
}

#[test]
fn a_node_is_shown_and_operated() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a", "1");

    let shown = says(&node, &["node", "show", "1"]);
    assert_parts(
        &shown,
        &["node 1: serving", "leader in term 1", "last log index", "storage healthy", "iB", "log filter "],
    );
    assert_parts(&says(&node, &["node", "snapshot", "1"]), &["node 1 has a snapshot up to entry"]);
    assert_parts(&says(&node, &["node", "compact-files", "1"]), &["defragmented the state of node 1 from"]);
    assert_parts(&says(&node, &["node", "elect", "1"]), &["node 1 is the leader in term"]);
    let set = says(&node, &["node", "log-filter", "1", "aspen=debug"]);
    assert_parts(&set, &["the log filter of node 1 is now aspen=debug (was "]);
    let bundle: Json = serde_json::from_str(&says(&node, &["node", "support-bundle", "1"])).unwrap();
    assert!(bundle.is_object(), "{bundle}");
    let unknown = aspen(&node, &["node", "show", "7"]);
    assert_eq!(unknown.status.code(), Some(REFUSED), "{unknown:?}");
    assert_parts(&String::from_utf8_lossy(&unknown.stderr), &["node 7"]);
}

#[test]
fn transactions_and_compactions_say_what_they_did() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    node.put("a", "1");
    node.put("a", "2");

    let file = dir.path().join("txn.json");
    let txn = r#"{
        "compare": [{"key": "a", "target": "version", "op": "equal", "number": 2}],
        "success": [{"put": {"key": "b", "value": "3"}}, {"range": {"prefix": ""}}, {"delete": {"key": "a"}}],
        "failure": [{"get": {"key": "b"}}]
    }"#;
    std::fs::write(&file, txn).unwrap();
    let file = file.to_str().unwrap();
    let done = says(&node, &["txn", file]);
    assert_parts(&done, &["succeeded; revision 4", "1. set", "2. found 2", "a  2", "b  3", "3. deleted 1"]);
    let again = aspen(&node, &["txn", file]);
    assert!(!again.status.success(), "{again:?}");
    assert_parts(&String::from_utf8_lossy(&again.stdout), &["a comparison failed", "1. found 1", "b  3"]);

    assert_eq!(says(&node, &["compact", "3"]), "compacted the history before revision 3");
    assert_eq!(says(&node, &["compact", "3"]), "compacted the history before revision 3");
    let gone = aspen(&node, &["get", "a", "--rev", "1"]);
    assert_eq!(gone.status.code(), Some(REFUSED), "{gone:?}");
    assert_parts(&says(&node, &["member", "transfer-leader", "1"]), &["node 1 is the leader"]);
}

#[test]
fn a_cluster_is_founded_and_loaded_by_hand() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &["--bootstrap", "manual"]);
    node.start();
    assert_parts(&says(&node, &["init"]), &["node 1: serving", "leader 1, term 1", "revision 1"]);
    let again = aspen(&node, &["init"]);
    assert_eq!(again.status.code(), Some(REFUSED), "{again:?}");

    let load = ["bench", "--clients", "2", "--keys", "10", "--duration", "0.5", "--warmup", "0.1"];
    assert_parts(&says(&node, &load), &["2 clients on", "10 keys", "OPERATION", "P99 MS", "put"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_quorum_and_a_dead_node_are_reported_soon() {
    // The leader survives in the first round, and a follower in the second.
    for step in [0, 1] {
        let mut cluster = Cluster::start(3, &[]).await;
        let first = cluster.leader().await + step;
        cluster.nodes.rotate_left(first % 3);
        cluster.nodes[1..].iter_mut().for_each(Node::kill);
        let (survivor, dead) = (&cluster.nodes[0], &cluster.nodes[1]);
        for (node, words, within_s, advice) in [
            (survivor, &["member", "remove", &dead.id.to_string()][..], 12, "`aspen-node recover"),
            (survivor, &["get", "key"], 12, "`aspen-node recover"),
            (dead, &["get", "key"], 12, "refused"),
        ] {
            let began = Instant::now();
            let failed = aspen(node, words);
            assert!(began.elapsed() < Duration::from_secs(within_s), "{words:?} took {:?}", began.elapsed());
            assert_parts(&String::from_utf8_lossy(&failed.stderr), &[advice]);
        }
        let status = aspen(survivor, &["status"]);
        assert_parts(&String::from_utf8_lossy(&status.stdout), &["no_leader", ", leader none, "]);
    }
}
