//! A fleet of clients behind one address, beside a flood from another.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};

use aspen_access::open_files;
use aspen_model::messages::etcdserverpb::AuthenticateRequest;
use prost::Message;
use serde_json::json;

use super::frames::{Client, DATA, END_STREAM, framed};
use super::write_secret;
use crate::support::bearer::post;
use crate::support::hosts::{Host, Hosts};
use crate::support::http::connect;
use crate::support::memory::{MEMORY_BYTES, growth_max_mib};
use crate::support::node::Node;
use crate::support::{skipped, wait_until};

const TOKEN: &str = "0123456789abcdef";
const FLEET_COUNT: usize = 2_000;

/// More logins than one connection may have in progress. Their hashes would take a minute.
const GUESSES_COUNT: usize = 2_100;

async fn client_on(host: &Host, addr: SocketAddr) -> Client {
    let stream = host.within(|| connect(addr));
    stream.set_nonblocking(true).unwrap();
    stream.set_nodelay(true).unwrap();
    Client::over(tokio::net::TcpStream::from_std(stream).unwrap()).await
}

/// Sends a login, and returns its stream.
async fn begin_login(client: &mut Client, password: &str, timeout: &str) -> u32 {
    let headers = [("content-type", "application/grpc"), ("grpc-timeout", timeout)];
    let stream = client.open("node", "/etcdserverpb.Auth/Authenticate", &headers).await;
    let request = AuthenticateRequest { name: "root".to_owned(), password: password.to_owned() };
    client.send(DATA, END_STREAM, stream, &framed(&request.encode_to_vec())).await;
    client.flush().await;
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn fleet_keeps_spare_connections_and_logs_in_beside_a_flood() {
    const TEST: &str = "fleet_keeps_spare_connections_and_logs_in_beside_a_flood";
    open_files::raise_limit();
    if open_files::connections_max_count() < 6 * FLEET_COUNT {
        return skipped(TEST, "too few open files");
    }
    let Some(hosts) = Hosts::make(3, TEST) else { return };
    let (dir, nat, attacker) = (hosts.dir(), &hosts[1], &hosts[2]);
    let file = write_secret(&dir.path().join("token"), TOKEN);
    let mut node = hosts[0].node(1, dir.path(), &["--http-addr", "0.0.0.0:4600", "--http-token-file", &file]);
    node.spawn();
    let (addr, local) = ((hosts[0].address(), 4600).into(), (Ipv4Addr::LOCALHOST, 4600).into());
    wait_until("the node leads", || node.log().contains("leads in term"));
    for (path, body) in [
        ("/v3/auth/user/add", json!({"name": "root", "password": "right"})),
        ("/v3/auth/user/grant", json!({"user": "root", "role": "root"})),
        ("/v3/auth/enable", json!({})),
    ] {
        hosts[0].within(|| post(local, TOKEN, path, &body)).ok();
    }

    println!("phase: guesses take all shared slots, and a login from another address passes them");
    let mut guesser = client_on(attacker, addr).await;
    let mut behind_guesses = client_on(attacker, addr).await;
    for _ in 0..GUESSES_COUNT {
        begin_login(&mut guesser, "wrong", "1H").await;
    }
    guesser.ping(0).await;
    wait_until("the guesses have reached the queue", || node.log().contains("denied a request"));
    let impatient = begin_login(&mut behind_guesses, "right", "100m").await;
    assert!(behind_guesses.body_of(impatient).await.is_empty(), "it leaves the queue before its timeout");
    let mut fleet = vec![client_on(nat, addr).await, client_on(nat, addr).await];
    let login = begin_login(&mut fleet[0], "right", "1H").await;
    assert!(!fleet[0].body_of(login).await.is_empty());
    drop((guesser, behind_guesses));

    println!("phase: the fleet's unused connections outlive those of the flood");
    while fleet.len() < FLEET_COUNT {
        fleet.push(client_on(nat, addr).await);
    }
    for mut silent in attacker.within(|| (0..300).map(|_| connect(addr)).collect::<Vec<_>>()) {
        assert_eq!(silent.read(&mut [0]).expect("the node closes it in time"), 0);
    }
    assert!(node.log().contains("256 unauthenticated connections from one address"));

    println!("phase: all log in at once, most by token to save the test's time");
    let mut logins = Vec::new();
    for (number, client) in fleet.iter_mut().enumerate() {
        logins.push(begin_login(client, if number % 100 == 0 { "right" } else { TOKEN }, "1H").await);
    }
    for (client, login) in fleet.iter_mut().zip(logins) {
        assert!(!client.body_of(login).await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_with_argon2_give_their_memory_back() {
    // A node hashes two passwords at a time, each in 19 MiB. A hole for each of the 60 logins would take a
    // gigabyte.
    const GROWTH_MAX_MIB: u64 = growth_max_mib(2 * (19 << 20));

    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]).with_memory(MEMORY_BYTES);
    node.start_serving();
    // bcrypt would truncate it.
    let password = "long".repeat(20);
    for (path, body) in [
        ("/v3/auth/user/add", json!({"name": "root", "password": password})),
        ("/v3/auth/user/grant", json!({"user": "root", "role": "root"})),
        ("/v3/auth/enable", json!({})),
    ] {
        node.post(path, &body).ok();
    }
    let (before_mib, mut fleet) = (node.peak_mib(), Vec::new());
    for _ in 0..60 {
        let mut client = Client::over(tokio::net::TcpStream::connect(node.http()).await.unwrap()).await;
        // The right password would be hashed only once.
        let login = begin_login(&mut client, "wrong", "1H").await;
        fleet.push((client, login));
    }
    for (client, login) in &mut fleet {
        assert!(client.body_of(*login).await.is_empty());
    }
    for (client, _) in &mut fleet {
        let login = begin_login(client, &password, "1H").await;
        assert!(!client.body_of(login).await.is_empty());
    }
    let grown_mib = node.peak_mib() - before_mib;
    println!("the node has grown by {grown_mib} of {GROWTH_MAX_MIB} MiB");
    assert!(grown_mib < GROWTH_MAX_MIB);
}
