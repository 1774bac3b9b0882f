//! gRPC clients that keep reconnecting to a node which is at its connection limit.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::assert_gets;
use crate::support::http::connect;
use crate::support::node::Node;
use crate::support::wait_until;

/// The preface and empty SETTINGS, after which a gRPC client waits for the server's SETTINGS.
const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// A HEADERS frame with `GET http://localhost/livez`.
const PROBE: &[u8] = b"\0\0\x15\x01\x05\0\0\0\x01\x82\x86\x04\x06/livez\x01\x09localhost";

/// The end of the head of a HEADERS frame on the probe's stream, and the status 200.
const PASSED: &[u8] = b"\x01\x04\0\0\0\x01\x88";

fn dial(addr: SocketAddr, frames: &[u8]) -> TcpStream {
    let mut stream = connect(addr);
    stream.write_all(&[OPENING, frames].concat()).unwrap();
    stream
}

fn gets_settings(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_ok_and(|length| length > 0)
}

#[test]
fn redials_beyond_the_limit_fail_their_handshake_while_probes_pass() {
    let dir = tempfile::tempdir().unwrap();
    // One address may then have 240 connections.
    let mut node = Node::new(1, dir.path(), &[]).with_launcher(&["prlimit", "--nofile=512"]);
    node.start_serving();
    let mut held = Vec::new();
    for _ in 0..260 {
        held.push(connect(node.http()));
        assert_gets(held.last_mut().unwrap(), "", "/health");
    }

    println!("phase: the node serves a first connection briefly, and refuses some of the redials");
    assert_ne!(dial(node.http(), b"").read_to_end(&mut Vec::new()).unwrap(), 0);
    let mut redials = Vec::new();
    wait_until("a redial is refused", || {
        redials.clear();
        redials.extend((0..24).map(|_| dial(node.http(), b"")));
        !redials.iter().all(gets_settings)
    });

    println!("phase: probes pass on both versions of HTTP");
    let mut probe = dial(node.http(), PROBE);
    assert_eq!(node.get("/livez").status, 200);
    let mut answer = Vec::new();
    probe.read_to_end(&mut answer).unwrap();
    assert!(answer.windows(PASSED.len()).any(|bytes| bytes == PASSED), "{}", answer.escape_ascii());

    println!("phase: the address is served again once there are free slots");
    drop(held);
    wait_until("all redials are served", || {
        [(); 24].map(|()| dial(node.http(), b"")).iter().all(gets_settings)
    });
    assert_eq!(node.log().matches("connection limit reached").count(), 1, "{}", node.log());
}
