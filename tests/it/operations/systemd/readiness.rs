//! `aspen wait-ready`, the result of `systemctl reload`, and reloads of nodes that are not ready.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::support::node::Node;
use crate::support::programs;
use crate::support::tunnel::aspen;
use crate::support::{skipped, wait_until};

fn in_unit(node: Node, dir: &Path) -> Node {
    let dir = dir.to_str().unwrap();
    node.with_env("NOTIFY_SOCKET", &format!("{dir}/notify")).with_env("RUNTIME_DIRECTORY", dir)
}

fn secret(dir: &Path, text: &str) -> String {
    let path = dir.join("secret");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// Repeats a command until it has this exit code and prints this text.
fn await_output(dir: &Path, command: &str, code: i32, text: &str) {
    wait_until(text, || {
        let output = aspen(dir).current_dir(dir).args(command.split(' ')).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("{printed}");
        output.status.code() == Some(code) && printed.contains(text)
    });
}

const BY_SOCKET: &str = "wait-ready --within 500ms --socket ready.sock";

#[test]
fn a_node_is_ready_only_while_it_serves() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let flags = ["--bootstrap", "manual", "--http-token-file", &secret(dir, "the-original-token")];
    let mut node = in_unit(Node::new(1, dir, &flags), dir);
    node.start();
    let reach = format!("--addr {} --token-file secret", node.http());
    let by_port = format!("{reach} wait-ready --within 500ms");
    for command in [BY_SOCKET, &by_port] {
        await_output(dir, command, 3, "belongs to no cluster yet");
    }
    aspen(dir).current_dir(dir).args(reach.split(' ')).arg("init").output().unwrap();
    for command in [BY_SOCKET, &by_port] {
        await_output(dir, command, 0, "the node is ready");
    }
    for (token, code, text) in [("", 3, "reload was refused"), ("the-rotated-token", 0, "the node is ready")]
    {
        secret(dir, token);
        node.signal("HUP");
        await_output(dir, BY_SOCKET, code, text);
    }
    node.kill();
    await_output(dir, BY_SOCKET, 3, "it does not answer on ready.sock");
}

/// Runs the unit's `ExecReload` lines as systemd does, and returns whether all of them succeed.
fn unit_reloads(node: &Node, dir: &Path) -> bool {
    let unit = include_str!("../../../../nixos/units/aspen.service")
        .replace("%t/aspen", dir.to_str().unwrap())
        .replace("$MAINPID", &node.pid().to_string())
        .replace("/bin/kill", "kill")
        .replace("$$", "$");
    let lines = unit.lines().filter_map(|line| line.strip_prefix("ExecReload="));
    // The privileged check of the credentials needs a real systemd, so tests/e2e/hosts runs it.
    let mut lines = lines.filter(|line| !line.starts_with('+'));
    lines.all(|line| Command::new("sh").args(["-c", line]).status().unwrap().success())
}

#[test]
fn the_units_reload_fails_exactly_if_the_node_refuses_it() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let config = dir.join("aspen.toml");
    fs::write(&config, "").unwrap();
    let mut node = in_unit(Node::new(1, dir, &["--config", config.to_str().unwrap()]), dir);
    node.start_serving();
    // A start would accept the token, so only the running node knows that it cannot be turned on.
    let token = format!("http_token_file = '{}'", secret(dir, "a-token-of-enough-bytes"));
    for (settings, is_applied) in
        [(token.as_str(), false), ("leader_priority = 2", true), ("no_such_setting = 1", false), ("", true)]
    {
        fs::write(&config, settings).unwrap();
        assert_eq!(unit_reloads(&node, dir), is_applied, "{settings}");
    }
}

#[test]
fn a_lone_first_machine_names_whom_it_waits_for_and_survives_any_reload() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (own, other) = (crate::support::node::free_udp_port(), silent.local_addr().unwrap());
    let flags = [
        "--initial-cluster",
        &format!("{own},{other}"),
        "--cluster-secret-file",
        &secret(dir, &"s".repeat(32)),
    ];
    let mut node = in_unit(Node::new(1, dir, &flags).without_id().at_iroh_addr(own), dir);
    node.spawn();
    await_output(dir, BY_SOCKET, 3, &other.to_string());
    wait_until("it has executed itself again ten times", || {
        node.signal("HUP");
        node.assert_running();
        node.log().matches("so it starts again").count() >= 10
    });
    node.signal("INT");
    assert!(node.wait_for_end().success());
}

#[test]
fn commands_that_find_the_port_closed_say_what_the_node_waits_for() {
    if !Command::new("unshare").args(["--mount", "true"]).output().is_ok_and(|ran| ran.status.success()) {
        return skipped("commands_that_find_the_port_closed", "no mount namespace can be made");
    }
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let [run, etc] = ["run/aspen", "etc/aspen"].map(|name| dir.join(name));
    [&run, &etc].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let [port, elsewhere] = [(); 2].map(|()| crate::support::node::free_tcp_port());
    fs::write(etc.join("aspen.toml"), format!("http_addr = '{port}'")).unwrap();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let (own, other) = (crate::support::node::free_udp_port(), silent.local_addr().unwrap());
    let (hosts, secret) = (format!("{own},{other}"), secret(dir, &"s".repeat(32)));
    let flags = ["--initial-cluster", &hosts, "--cluster-secret-file", &secret];
    let mut node = in_unit(Node::new(1, dir, &flags).without_id().at_iroh_addr(own).at_http_addr(port), &run);
    node.spawn();
    await_output(&run, BY_SOCKET, 3, &other.to_string());
    let error_of = |arguments: &str| {
        // Only the command sees these directories as /run and /etc.
        let script = r#"mount --bind run /run && mount --bind etc /etc && exec "$0" --timeout 200ms "$@""#;
        let mut command = Command::new("unshare");
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(dir);
        command.args(["--mount", "sh", "-c", script, programs::ASPEN]).args(arguments.split(' '));
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    for arguments in ["doctor", "status", "get a", &format!("--addr {port} status")] {
        wait_until(arguments, || error_of(arguments).contains(&other.to_string()));
    }
    assert!(error_of("--json doctor").contains("unreachable_cluster"), "scripts get the same code");
    assert!(!error_of(&format!("--addr {elsewhere} status")).contains("does not serve clients yet"));
    node.kill();
    assert!(error_of("doctor").contains("Connection refused"));
}

#[test]
fn a_waiting_node_joins_with_the_ticket_that_a_reload_brings() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let mut member = Node::new(1, dir, &[]);
    member.start_serving();
    let node = Node::new(2, dir, &["--bootstrap", "static", "--peer", &member.endpoint(), "--learner"]);
    let mut node = in_unit(node, dir).with_env("CREDENTIALS_DIRECTORY", dir.to_str().unwrap());
    node.start();
    let made = member.post("/tickets", &serde_json::json!({})).ok();
    fs::rename(secret(dir, made["ticket"].as_str().unwrap()), dir.join("join-ticket")).unwrap();
    node.signal("HUP");
    await_output(dir, BY_SOCKET, 0, "the node is ready");
}

#[cfg(feature = "hiqlite")]
#[test]
fn a_node_on_hiqlite_becomes_ready_and_reloads_its_token() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let node = crate::support::hiqlite::Embedded::new(1, dir).node;
    let mut node = in_unit(node, dir).with_env("ASPEN_HTTP_TOKEN_FILE", &secret(dir, "the-original-token"));
    node.start();
    await_output(dir, BY_SOCKET, 3, "does not belong to a cluster yet");
    secret(dir, "the-rotated-token");
    node.signal("HUP");
    wait_until("it has reloaded", || node.log().contains("reloaded the token"));
    let init = ["--addr", &node.http().to_string(), "--token-file", "secret", "init"];
    aspen(dir).current_dir(dir).args(init).output().unwrap();
    await_output(dir, BY_SOCKET, 0, "the node is ready");
}
