//! Further addresses, and the Unix socket.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use aspen_access::unix_socket::{SocketError, SocketFile};

use super::{put, write_secret};
use crate::support::http::request;
use crate::support::node::{Node, free_tcp_port};
use crate::support::tunnel::aspen;
use crate::support::wait_until;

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
