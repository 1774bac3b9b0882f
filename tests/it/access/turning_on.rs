//! The two orders in which docs/reference/access.md turns authentication on, each under programs that must
//! not notice it.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use aspen_client::{KvClient, Login};
use serde_json::json;
use tempfile::TempDir;

use super::{put, write_secret};
use crate::backup::etcd_snapshot::is_installed;
use crate::support::bearer::{begin, post, read_until, text};
use crate::support::node::Node;
use crate::support::writers::{Load, check};
use crate::support::{skipped, wait_until};

const NODE_TOKEN: &str = "the-token-of-the-nodes";
const PASSWORD: &str = "the-password";

/// Three members that share their settings, on which the user `shop` may use the prefix `load/`.
struct Members {
    nodes: Vec<Node>,
    /// The nodes' token, or the empty string.
    token: &'static str,
    dir: TempDir,
}

impl Members {
    fn start(token: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name).display().to_string();
        let member = |number: u64| {
            let flags = ["--name", &format!("m{number}"), "--config", &file("aspen.toml")];
            Node::new(number, dir.path(), &flags).without_id()
        };
        let mut nodes: Vec<Node> = (1..=3).map(member).collect();
        let hosts: Vec<_> = nodes.iter().map(|node| node.iroh_addr().to_string()).collect();
        let mut settings =
            format!("initial_cluster = {hosts:?}\ncluster_secret_file = '{}'\n", file("secret"));
        if !token.is_empty() {
            settings += &format!("http_token_file = '{}'\n", file("token"));
        }
        for (name, content) in [
            ("aspen.toml", &*settings),
            ("secret", "the-secret-of-the-cluster-with-32-bytes"),
            ("token", token),
            ("password", PASSWORD),
        ] {
            write_secret(&dir.path().join(name), content);
        }
        nodes.iter_mut().for_each(Node::spawn);
        for node in &mut nodes {
            node.await_ports();
            node.wait_until_ready();
        }
        let members = Self { nodes, token, dir };
        members.administer("role add shop");
        members.administer("role grant-permission shop readwrite --prefix load/");
        for user in ["shop", "root"] {
            let password = members.path("password");
            members.administer(&format!("user add {user} --new-password-file {}", password.display()));
            members.administer(&format!("user grant-role {user} {user}"));
        }
        members
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn administer(&self, command: &str) -> String {
        if self.token.is_empty() {
            return self.nodes[0].aspen(command);
        }
        self.nodes[0].aspen(&format!("--token-file {} {command}", self.path("token").display()))
    }

    /// Adds `auth_enabled` to the settings, and reloads every node.
    fn declare_auth_enabled(&self) {
        let settings = fs::read_to_string(self.path("aspen.toml")).unwrap();
        write_secret(&self.path("aspen.toml"), &(settings + "auth_enabled = true\nusers.root = {}"));
        for node in &self.nodes {
            node.signal("HUP");
            wait_until("the node reloads", || node.log().contains("reloaded the configuration"));
        }
    }
}

/// Programs of the user `shop`: writers with Aspen's client on one member, and a watch of etcd's Go client on
/// another.
struct Programs {
    client: KvClient,
    writers: Load,
    watch: Watcher,
}

struct Watcher {
    process: Child,
    output: PathBuf,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Programs {
    fn start(members: &Members, password: &str, password_of_watch: &str) -> Self {
        let builder = KvClient::builder().address(members.nodes[1].http().into());
        let client = builder.login(Login::new("shop", password)).build().unwrap();
        let output = members.path("watched");
        let mut etcdctl = Command::new("etcdctl");
        etcdctl
            .env("ETCDCTL_USER", format!("shop:{password_of_watch}"))
            .stdout(File::create(&output).unwrap());
        etcdctl.args(["--endpoints", &members.nodes[2].http().to_string(), "--dial-timeout=30s"]);
        let process = etcdctl.args(["watch", "--rev=1", "load/step"]).spawn().unwrap();
        Self { writers: Load::start(&client), client, watch: Watcher { process, output } }
    }

    /// Waits until the writers have gone on, and the watch has seen a write after this step.
    async fn go_on_after(&mut self, step: &str) {
        println!("phase: {step}");
        self.writers.progress(50).await;
        let revision = self.client.put("load/step", "0").await.unwrap().revision;
        let value = revision.to_string();
        self.client.put("load/step", value.clone()).await.unwrap();
        wait_until("the watch sees the write", || {
            assert_eq!(self.watch.process.try_wait().unwrap(), None, "etcdctl has ended");
            fs::read_to_string(&self.watch.output).unwrap().lines().any(|line| line == value)
        });
    }

    async fn stop(self) {
        let ledger = self.writers.stop().await;
        assert_eq!(ledger.failed, 0);
        self.client.delete("load/step").await.unwrap();
        check(&ledger, &self.client, "after the last step").await;
        self.client.delete_prefix("load/").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_node_token_programs_get_their_passwords_first() {
    if !is_installed("etcdctl") {
        return skipped("without_a_node_token_programs_get_their_passwords", "etcdctl is not on the PATH");
    }
    let members = Members::start("");
    // The Go client of etcd 3.4 never logs in if authentication was off when it connected, so the manual
    // gives it a client token.
    let version = Command::new("etcdctl").arg("version").output().unwrap().stdout;
    let is_old = version.starts_with(b"etcdctl version: 3.4");
    let token = is_old.then(|| members.administer("client add shop --role shop --token"));
    let mut programs = Programs::start(&members, PASSWORD, token.as_deref().unwrap_or(PASSWORD));
    programs.go_on_after("the programs have their passwords").await;
    let create = json!({"create_request": {"key": text("load/step")}});
    let mut anonymous = begin(members.nodes[0].http(), "", "POST", "/v3/watch", &create);
    read_until(&mut anonymous, "created");

    members.administer("auth enable");
    let end = read_until(&mut anonymous, "\r\n0\r\n\r\n");
    assert!(end.contains(r#""code":14"#) && end.contains("etcdserver: user name is empty"), "{end}");
    programs.go_on_after("authentication is on").await;
    assert_eq!(put(members.nodes[1].http(), "", "load/a"), 401);
    members.declare_auth_enabled();
    programs.go_on_after("the settings keep it on").await;
    programs.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_node_token_programs_use_client_tokens_until_authentication_is_on() {
    if !is_installed("etcdctl") {
        return skipped("with_a_node_token_programs_use_client_tokens", "etcdctl is not on the PATH");
    }
    let members = Members::start(NODE_TOKEN);
    let addr = members.nodes[0].http();
    let token = members.administer("client add shop --role shop --token");
    let mut programs = Programs::start(&members, &token, &token);
    programs.go_on_after("the programs have client tokens").await;

    println!("phase: no password admits anyone yet");
    for name in ["shop", "root"] {
        let login = post(addr, "", "/v3/auth/authenticate", &json!({"name": name, "password": PASSWORD}));
        assert_eq!(login.json()["error"], "etcdserver: authentication is not enabled");
    }
    assert_eq!(post(addr, "", "/v3/kv/range", &json!({"key": text("load/a")})).status, 400);

    members.administer("auth enable");
    programs.go_on_after("authentication is on").await;
    members.declare_auth_enabled();
    programs.go_on_after("the settings keep it on").await;
    programs.stop().await;

    let mut programs = Programs::start(&members, PASSWORD, PASSWORD);
    members.administer("client revoke shop");
    programs.go_on_after("the programs have their passwords, and the client is revoked").await;
    programs.stop().await;
    assert_eq!([put(addr, &token, "load/a"), put(addr, NODE_TOKEN, "other")], [401, 200]);
}
