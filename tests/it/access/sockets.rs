//! Further addresses, and the Unix socket.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;

use aspen_access::unix_socket::{SocketError, SocketFile};
use aspen_client::Address;
use serde_json::json;

use super::{put, write_secret};
use crate::support::bearer::{headers, post};
use crate::support::http::{connect, request};
use crate::support::node::{Node, free_tcp_port};
use crate::support::tunnel::aspen;
use crate::support::{PATIENCE, wait_until};

/// Calls one of etcd's methods through a socket, and returns the status.
fn call(socket: &Path, token: &str, method: &str, body: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("host: localhost\r\n{}content-length: {}", headers(token), body.len());
    stream.write_all(format!("POST /v3/{method} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn every_port_needs_the_token_and_the_socket_only_for_administration() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (socket, token, extra, metrics) =
        (dir.join("socket"), dir.join("token"), free_tcp_port(), free_tcp_port());
    write_secret(&token, "a-token-of-enough-bytes");
    let mut node = Node::new(1, dir, &[]).with_flags([
        format!("--http-token-file={}", token.display()),
        format!("--extra-http-addrs={extra}"),
        format!("--metrics-addr={metrics}"),
        format!("--unix-socket={}", socket.display()),
        format!("--unix-socket-group={}", rustix::process::getegid().as_raw()),
    ]);
    node.start();
    wait_until("the node serves", || put(extra, "a-token-of-enough-bytes", "a") == 200);
    assert_eq!(put(extra, "", "a"), 401);
    assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o660);
    let exit_code = |words: &[&str]| {
        let addr = format!("--addr=unix://{}", socket.display());
        aspen(dir).arg(addr).args(words).output().unwrap().status.code()
    };
    assert_eq!(exit_code(&["wait-ready"]), Some(0));
    assert_eq!(exit_code(&["put", "a", "1"]), Some(0));
    assert_eq!(exit_code(&["ticket", "new"]), Some(4));
    assert_eq!(exit_code(&["ticket", "new", "--token-file", token.to_str().unwrap()]), Some(0));

    println!("phase: the socket alone neither shows users and roles nor defragments");
    for path in ["/v3/auth/user/add", "/v3/auth/role/add"] {
        post(extra, "a-token-of-enough-bytes", path, &json!({"name": "ann"})).ok();
    }
    for (method, body) in [
        ("auth/user/list", "{}"),
        ("auth/role/list", "{}"),
        ("auth/user/get", r#"{"name": "ann"}"#),
        ("auth/role/get", r#"{"role": "ann"}"#),
        ("maintenance/defragment", "{}"),
    ] {
        let statuses = ["", "a-token-of-enough-bytes"].map(|token| call(&socket, token, method, body));
        assert_eq!(statuses, ["401", "200"], "{method}");
    }
    for method in ["auth/status", "maintenance/status", "maintenance/hashkv", "cluster/member/list"] {
        assert_eq!(call(&socket, "", method, "{}"), "200", "{method}");
    }

    println!("phase: load balancers probe the ports");
    for method in ["HEAD", "OPTIONS"] {
        for path in
            ["/health", "/version", "/livez", "/livez/serializable_read", "/readyz", "/readyz/non_learner"]
        {
            wait_until(path, || request(metrics, method, path, "", b"").status == 200);
            let expected = if path == "/health" { 401 } else { 200 };
            wait_until(path, || request(extra, method, path, "", b"").status == expected);
        }
    }
    assert!(node.terminate().success());
    assert!(!socket.exists());
}

#[tokio::test]
async fn only_a_stale_socket_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let [socket, link, file] = ["socket", "link", "file"].map(|name| dir.path().join(name));
    tokio::net::UnixSocket::new_stream().unwrap().bind(&socket).unwrap();
    symlink(&socket, &link).unwrap();
    fs::write(&file, "kept").unwrap();
    for other in [&link, &file] {
        assert!(matches!(SocketFile::listen(other, 0o600, None).await, Err(SocketError::NotASocket)));
    }
    let unknown = SocketFile::listen(&socket, 0o660, Some("no such group")).await;
    assert!(matches!(unknown, Err(SocketError::UnknownGroup(_))));
    let first = SocketFile::listen(&socket, 0o600, None).await.unwrap();
    assert!(matches!(SocketFile::listen(&socket, 0o600, None).await, Err(SocketError::InUse)));
    fs::rename(&file, &socket).unwrap();
    drop(first);
    assert_eq!(fs::read_to_string(&socket).unwrap(), "kept");
}

fn health(mut stream: impl Read + Write, host: &str) -> String {
    write!(stream, "GET /health HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn every_socket_checks_the_host_and_a_deleted_one_returns() {
    let dir = tempfile::tempdir().unwrap();
    let (run, socket, extra) = (dir.path().join("run"), dir.path().join("run/socket"), free_tcp_port());
    fs::create_dir(&run).unwrap();
    let mut node = Node::new(1, dir.path(), &["--allowed-hosts=own.example", "--unix-socket-mode=0640"])
        .with_flags([format!("--extra-http-addrs={extra}"), format!("--unix-socket={}", socket.display())]);
    node.start_serving();
    let unix = || {
        let stream = UnixStream::connect(&socket).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    };
    for (host, is_refused) in [("localhost", false), ("own.example:80", false), ("other.example", true)] {
        for answer in [health(connect(node.http()), host), health(connect(extra), host), health(unix(), host)]
        {
            assert_eq!(answer.contains("not_from_pages"), is_refused, "{host}: {answer}");
        }
    }

    println!("phase: the socket is deleted");
    fs::remove_file(&socket).unwrap();
    wait_until("it returns", || node.log().contains("has created it again"));
    assert!(health(unix(), "localhost").starts_with("HTTP/1.1 200"));

    println!("phase: its directory is gone");
    let is_reported = || node.get("/doctor").body.contains("unix_socket_missing");
    fs::rename(&run, dir.path().join("moved")).unwrap();
    wait_until("it is reported", || is_reported() && node.log().contains("cannot be created again"));
    fs::create_dir(&run).unwrap();
    wait_until("it returns", || !is_reported() && UnixStream::connect(&socket).is_ok());
    assert!(health(unix(), "localhost").starts_with("HTTP/1.1 200"));
    assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o640);
    assert!(node.terminate().success());
    assert!(!socket.exists());
}

#[test]
fn a_host_may_be_called_unix() {
    let parsed = |text: &str| text.parse::<Address>().map(|address| address.to_string());
    for text in ["unix:4600", "unix:4600/"] {
        assert_eq!(parsed(text).unwrap(), "http://unix:4600");
    }
    for text in ["unix://4600", "unix:./4600", "unix:/run/a@b", "unix:a.sock"] {
        assert!(parsed(text).unwrap().starts_with("unix:///"), "{text}");
    }
    assert!(parsed("unix:99999").is_err() && parsed("unix:secret@host:1").is_err());
}
