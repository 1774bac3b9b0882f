//! Settings that a running node refuses, or cannot put in force.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::programs;
use crate::support::tunnel::aspen;
use crate::support::wait_until;

const REFUSAL: &str = "has refused its last reload";

fn write_settings(node: &Node, text: &str) {
    fs::write(node.dir.with_extension("toml"), text).unwrap();
}

fn with_settings(node: Node, text: &str) -> Node {
    write_settings(&node, text);
    let flag = format!("--config={}", node.dir.with_extension("toml").display());
    node.with_flags([flag])
}

fn reload(node: &Node, text: &str) {
    write_settings(node, text);
    node.signal("HUP");
}

/// The exit code and the output of `aspen doctor`.
fn doctor(node: &Node) -> (Option<i32>, String) {
    let mut command = aspen(&node.dir.with_extension("home"));
    let output = command.args(["--addr", &node.http().to_string(), "doctor"]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

async fn three_voters() -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let notify = format!("{}/notify", dir.path().display());
    let node = |id| with_settings(Node::new(id, dir.path(), &[]), "").with_env("NOTIFY_SOCKET", &notify);
    let nodes = (1..=3).map(node).collect();
    Cluster::form(dir, nodes).await
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_reload_shows_on_every_member_until_one_succeeds() {
    let cluster = three_voters().await;
    let (other, node) = (&cluster.nodes[0], &cluster.nodes[1]);
    assert!(node.get("/metrics").body.contains("\naspen_reload_is_refused 0"));
    for settings in ["no_such_setting = 1", "tls_cert = 'missing'\ntls_key = 'missing'"] {
        println!("phase: {settings}");
        reload(node, settings);
        wait_until("the doctor fails", || {
            let (code, text) = doctor(other);
            code == Some(1) && text.contains(REFUSAL)
        });
        wait_until("the status shows it", || other.aspen("status").contains(REFUSAL));
        assert!(node.figure("aspen_reload_is_refused") > 0.5);
        node.put("key", "value");

        reload(node, "");
        wait_until("the doctor is content", || doctor(other).0 == Some(0));
        assert!(!other.aspen("status").contains(REFUSAL));
        assert!(node.figure("aspen_reload_is_refused") < 0.5);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_with_a_refused_reload_restarts_after_the_others() {
    let mut cluster = three_voters().await;
    cluster.leader().await;
    let has_turn = |node: &Node| node.last_log().contains("the node restarts now");
    // As the first follower, it would otherwise go first.
    reload(&cluster.nodes[1], "no_such_setting = 1");
    wait_until("it is refused", || doctor(&cluster.nodes[0]).1.contains(REFUSAL));
    [0, 2, 1].into_iter().for_each(|index| cluster.nodes[index].signal("INT"));
    for _ in 0..2 {
        wait_until("a node has its turn", || cluster.nodes.iter().any(has_turn));
        assert!(!has_turn(&cluster.nodes[1]));
        let next = cluster.nodes.iter().position(has_turn).unwrap();
        assert!(cluster.nodes[next].wait_for_end().success());
        cluster.nodes[next].start();
    }
    assert!(cluster.nodes[1].wait_for_end().success());
    cluster.client().put("key", "value").await.unwrap();
}

#[test]
fn missing_password_stops_no_node_and_changes_no_user() {
    let dir = tempfile::tempdir().unwrap();
    let [of_ann, of_bob] = ["ann", "bob"].map(|name| dir.path().join(name));
    let settings = format!(
        "auth_enabled = true\nusers.root = {{}}\nusers.ann.password_file = '{}'\nusers.bob.password_file = '{}'",
        of_ann.display(),
        of_bob.display()
    );
    let save_password = |path: &Path| {
        fs::write(path, "hunter").unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    };
    let logs_in = |node: &Node, name: &str| {
        node.post("/v3/auth/authenticate", &json!({"name": name, "password": "hunter"})).status == 200
    };
    let skipped = |name: &str| {
        format!("user {name}, because its password_file {} is missing", dir.path().join(name).display())
    };
    save_password(&of_ann);
    let mut node = with_settings(Node::new(1, dir.path(), &[]), &settings);
    node.start_serving();
    wait_until("the doctor names bob", || doctor(&node).1.contains(&skipped("bob")));
    assert!(logs_in(&node, "ann") && !logs_in(&node, "bob"));

    println!("phase: the check only warns");
    let mut check = Command::new(programs::NODE);
    check.args(["--check-config", "--config"]).arg(node.dir.with_extension("toml"));
    let checked = check.arg("--data-dir").arg(&node.dir).output().unwrap();
    let warns = String::from_utf8_lossy(&checked.stderr).contains("the user bob is skipped");
    assert!(checked.status.success() && warns, "{checked:?}");

    println!("phase: one file appears, and the other disappears");
    save_password(&of_bob);
    fs::remove_file(&of_ann).unwrap();
    node.signal("HUP");
    wait_until("bob logs in", || logs_in(&node, "bob"));
    let (_, found) = doctor(&node);
    assert!(found.contains(&skipped("ann")) && !found.contains(&skipped("bob")), "{found}");
    assert!(node.terminate().success());
    node.start_serving();
    assert!(logs_in(&node, "ann"));
}
