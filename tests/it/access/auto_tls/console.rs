//! `aspen ui --serve`, to which these tests send a browser's requests. tests/e2e/console uses a real browser.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Cluster, OLD, derived, succeed};
use crate::access::write_secret;
use crate::support::bearer::{begin, post, read_until};
use crate::support::http::{Answer, connect, request};
use crate::support::node::Node;
use crate::support::{programs, skipped, wait_until};

/// A user that owns nothing here.
const OTHER_USER: u32 = 47_110;

struct Console {
    process: Child,
    addr: SocketAddr,
}

impl Console {
    fn start(dir: &Path, mut aspen: Command) -> Self {
        let out = dir.join("url");
        aspen.current_dir(dir).args(["ui", "--serve", "--no-open"]).stdout(File::create(&out).unwrap());
        let mut console = Self { process: aspen.spawn().unwrap(), addr: ([0; 4], 0).into() };
        wait_until("the URL is printed", || {
            assert_eq!(console.process.try_wait().unwrap(), None);
            fs::read_to_string(&out).unwrap().ends_with("/\n")
        });
        let url = fs::read_to_string(&out).unwrap();
        console.addr = url.strip_prefix("http://").unwrap().strip_suffix("/\n").unwrap().parse().unwrap();
        assert!(console.addr.ip().is_loopback());
        console
    }

    fn get(&self, path: &str, headers: &str) -> Answer {
        request(self.addr, "GET", path, headers, b"")
    }

    fn put(&self, key: &str) -> Answer {
        post(self.addr, "", "/write", &put(key))
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn put(key: &str) -> Value {
    json!({"put": {"key": key, "value": "1"}})
}

/// Returns `aspen` with the addresses and the CA of the cluster, and with `token`.
fn from_laptop(cluster: &Cluster, token: &str) -> Command {
    write_secret(&cluster.dir.path().join("token"), token);
    let addresses = cluster.nodes.each_ref().map(|node| format!("https://{}", node.http()));
    let mut aspen = programs::aspen_at(addresses.join(","));
    aspen.current_dir(cluster.dir.path()).args(["--ca-cert=ca.pem", "--token-file=token"]);
    aspen
}

#[test]
fn the_console_has_the_permissions_of_the_command_and_follows_a_failover() {
    let mut cluster = Cluster::new();
    let mut console = Console::start(cluster.dir.path(), from_laptop(&cluster, &cluster.token));
    let page = console.get("/", "");
    assert!(page.body.contains("<title>Aspen") && page.head.contains("frame-ancestors 'none'"), "{page:?}");
    assert!(page.head.contains("--ca-cert ca.pem") && !page.head.contains(&cluster.token), "{page:?}");
    assert_eq!(console.get("/whoami", "").ok()["name"], "app");
    assert_eq!(console.put("/other").status, 403);

    println!("phase: a person signs in as someone else");
    let whoami = |token: &str| console.get("/whoami", &format!("authorization: Bearer {token}\r\n"));
    assert_eq!(whoami(&derived(OLD).token()).ok()["kind"], "node_token");
    for wrong in ["short", "a-token-that-the-cluster-does-not-know"] {
        assert_eq!(whoami(wrong).status, 401);
    }

    println!("phase: each member dies in turn, and so does the one that serves a watch");
    let mut watch = begin(console.addr, "", "GET", "/watch?prefix=/app/", &json!({}));
    read_until(&mut watch, "200 OK");
    console.put("/app/watched").ok();
    read_until(&mut watch, "/app/watched");
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].kill();
        wait_until("the console writes", || console.put("/app/a").status == 200);
        cluster.nodes[index].start();
        cluster.await_served();
    }
    let mut rest = Vec::new();
    watch.read_to_end(&mut rest).ok();
    assert!(!rest.ends_with(b"0\r\n\r\n"), "a broken stream must not look complete");

    println!("phase: the client is revoked, and the command is stopped");
    succeed(cluster.aspen("client revoke app"));
    wait_until("the console is refused", || console.put("/app/a").status == 401);
    kill_process(Pid::from_child(&console.process), Signal::INT).unwrap();
    assert!(console.process.wait().unwrap().success());
    let refused = from_laptop(&cluster, &cluster.token).args(["ui", "--serve"]).output().unwrap();
    assert!(refused.status.code() == Some(4) && refused.stdout.is_empty(), "{refused:?}");
}

#[test]
fn a_backup_passes_intact_and_without_serve_the_url_is_a_members() {
    let cluster = Cluster::new();
    let (dir, token) = (cluster.dir.path(), derived(OLD).token());
    let console = Console::start(dir, from_laptop(&cluster, &token));
    let mut curl = Command::new("curl");
    curl.current_dir(dir).args(["-sSf", "--max-time", "30", "--noproxy", "*", "-o", "saved.aspen"]);
    succeed(curl.arg(format!("http://{}/backup?format=3", console.addr)).output().unwrap());
    succeed(cluster.aspen("backup --check saved.aspen"));

    let output = from_laptop(&cluster, &token).args(["ui", "--no-open"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("ui --serve"), "{output:?}");
    let url = succeed(output);
    assert!(cluster.nodes.iter().any(|node| url == format!("https://{}/", node.http())), "{url}");
}

#[test]
fn the_console_logs_in_again_after_its_login_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let root = json!({"name": "root", "password": "the-password"});
    node.post("/v3/auth/user/add", &root).ok();
    node.post("/v3/auth/user/grant", &json!({"user": "root", "role": "root"})).ok();
    node.post("/v3/auth/enable", &json!({})).ok();
    write_secret(&dir.path().join("password"), "the-password");
    let mut aspen = programs::aspen_at(node.http());
    aspen.args(["--user=root", "--password-file=password"]);
    let console = Console::start(dir.path(), aspen);
    // Setting a password ends the user's logins. Each of the two APIs reports that in its own way.
    for (path, body) in [("/write", put("a")), ("/v3/auth/user/list", json!({}))] {
        post(console.addr, "", "/v3/auth/user/changepw", &root).ok();
        post(console.addr, "", path, &body).ok();
    }
    assert_eq!(console.get("/whoami", "").ok()["name"], "root");
}

#[test]
fn no_web_page_and_no_other_user_can_use_the_port() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let console = Console::start(dir.path(), programs::aspen_at(node.http()));
    let (addr, port) = (console.addr, console.addr.port());
    let write = |headers: &str| {
        let (mut stream, body, mut answer) = (connect(addr), put("a").to_string(), String::new());
        let length = body.len();
        let head = format!("POST /write HTTP/1.1\r\n{headers}connection: close\r\ncontent-length: {length}");
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    for headers in [
        String::new(),
        format!("host: rebound.example:{port}\r\nsec-fetch-site: same-origin\r\n"),
        format!("host: localhost:{port}\r\n"),
        format!("host: 0.0.0.0:{port}\r\n"),
        format!("host: {addr}\r\norigin: https://page.example\r\n"),
        format!("host: {addr}\r\norigin: http://{}\r\n", node.http()),
        format!("host: {addr}\r\norigin: null\r\n"),
        format!("host: {addr}\r\nsec-fetch-site: same-site\r\n"),
        format!("host: {addr}\r\nsec-fetch-site: cross-site\r\n"),
    ] {
        let answer = write(&headers);
        assert!(answer.starts_with("HTTP/1.1 403") && answer.contains("not_from_pages"), "{headers}{answer}");
    }
    if rustix::process::geteuid().is_root() {
        let mut curl = Command::new("curl");
        curl.current_dir("/").uid(OTHER_USER).gid(OTHER_USER).args([
            "-s",
            "--max-time",
            "30",
            "--noproxy",
            "*",
        ]);
        curl.args(["-d", &put("a").to_string(), &format!("http://{addr}/write")]);
        let answer = succeed(curl.output().unwrap());
        assert!(answer.contains("serves only the Unix user"), "{answer}");
    } else {
        skipped("no_web_page_and_no_other_user_can_use_the_port", "its part for another user needs root");
    }
    assert_eq!(node.value("a"), None);
    write(&format!("host: {addr}\r\norigin: http://{addr}\r\nsec-fetch-site: same-origin\r\n"));
    assert_eq!(node.value("a").as_deref(), Some("1"));
}
