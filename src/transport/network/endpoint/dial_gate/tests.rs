use std::net::{Ipv4Addr, UdpSocket};

use futures::FutureExt;
use iroh::endpoint::{PortmapperConfig, presets};
use iroh::{RelayMode, SecretKey};
use tokio::time::timeout;

use super::backoff::PERIOD;
use super::*;
use crate::wire::messages::ALPN_RAFT;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts an endpoint on loopback that accepts all connections, and keeps them open.
async fn start() -> DialGate {
    let connections = Connections::default();
    let builder = Endpoint::builder(presets::Minimal)
        .alpns(messages::accepted_alpns())
        .relay_mode(RelayMode::Disabled)
        .portmapper_config(PortmapperConfig::Disabled)
        .hooks(connections.clone())
        .clear_ip_transports()
        .bind_addr(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    let iroh = Box::pin(builder.unwrap().bind()).await.unwrap();
    let gate = DialGate::new(iroh.clone(), connections);
    tokio::spawn(async move {
        while let Some(incoming) = iroh.accept().await {
            tokio::spawn(async move { Some(incoming.await.ok()?.closed().await) });
        }
    });
    gate
}

fn addr_of(gate: &DialGate) -> EndpointAddr {
    EndpointAddr::new(gate.iroh.id()).with_ip_addr(gate.iroh.bound_sockets()[0])
}

/// Makes iroh learn many addresses of `peer`, and returns the sockets at those addresses.
async fn age(gate: &DialGate, peer: EndpointId) -> Vec<UdpSocket> {
    let sockets: Vec<_> = (0..20).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    let addrs = sockets.iter().map(|socket| TransportAddr::Ip(socket.local_addr().unwrap()));
    let addr = EndpointAddr::from_parts(peer, addrs);
    drop(Box::pin(gate.iroh.connect_with_opts(addr, ALPN_RAFT, ConnectOptions::new())).await.unwrap());
    sockets
}

/// Makes the dials to `addr` pause, as if they had been unanswered for a whole period.
fn pause(gate: &DialGate, addr: &EndpointAddr) {
    gate.backoff.set_has_quorum(true);
    gate.backoff.reset(addr.id);
    for seconds in (0..=PERIOD.as_secs()).rev() {
        gate.backoff.note_dial(addr, Instant::now() - Duration::from_secs(seconds));
    }
}

fn take_packets(socket: &UdpSocket) -> usize {
    socket.set_nonblocking(true).unwrap();
    std::iter::from_fn(|| socket.recv(&mut [0]).ok()).count()
}

#[tokio::test]
async fn a_living_peer_with_many_old_addresses_is_dialed_with_and_without_a_connection() {
    let gate = start().await;
    let peer = addr_of(&start().await);
    let _aged = age(&gate, peer.id).await;
    let first = timeout(TIMEOUT, gate.connect(peer.clone(), ALPN_RAFT)).await.unwrap().unwrap();
    let (known, dialed) = (gate.known_addresses(peer.id).await, peer.ip_addrs().copied().collect());
    assert!(!OldAddresses::count(&known, &dialed, is_neighbour).are_few());
    let second = timeout(TIMEOUT, gate.connect(peer, ALPN_RAFT)).await.unwrap().unwrap();
    assert_ne!(first.stable_id(), second.stable_id());
}

#[tokio::test]
async fn another_key_at_the_peers_address_is_no_answer() {
    let addr = addr_of(&start().await);
    let addresses = addr.ip_addrs().copied().collect();
    timeout(TIMEOUT, async { while probe(addr.id, &addresses).await.is_none() {} }).await.unwrap();
    assert_eq!(probe(SecretKey::from_bytes(&[7; 32]).public(), &addresses).await, None);
}

#[tokio::test]
async fn a_withheld_address_is_dialed_once_the_peer_answers_there() {
    let (gate, peer) = (start().await, addr_of(&start().await));
    let withheld = peer.ip_addrs().copied().collect();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = peer.with_ip_addr(silent.local_addr().unwrap());
    let dial = Dial { addr, alpn: ALPN_RAFT, options: ConnectOptions::new() };
    timeout(TIMEOUT, gate.dial_and_probe(&dial, withheld)).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_peer_that_connects_ends_the_pause_of_the_dials_to_it() {
    let (gate, peer) = (start().await, start().await);
    pause(&gate, &addr_of(&peer));
    let mut waiting = gate.connect_with(addr_of(&peer), ALPN_RAFT, ConnectOptions::new());
    assert!((&mut waiting).now_or_never().is_none());
    let _incoming = timeout(TIMEOUT, peer.connect(addr_of(&gate), ALPN_RAFT)).await.unwrap().unwrap();
    timeout(TIMEOUT, waiting).await.unwrap().unwrap();
    assert!(!gate.backoff.is_paused(peer.iroh.id()));
}

#[tokio::test]
async fn iroh_forgets_old_addresses_while_dials_wait() {
    let gate = start().await;
    let peer = SecretKey::from_bytes(&[7; 32]).public();
    let sockets = age(&gate, peer).await;
    let addr = EndpointAddr::new(peer).with_ip_addr(sockets[0].local_addr().unwrap());
    let dial_in_vain = async || {
        pause(&gate, &addr);
        let dials = (0..4).map(|_| gate.connect(addr.clone(), ALPN_RAFT));
        timeout(Duration::from_secs(3), futures::future::join_all(dials)).await.unwrap_err();
    };
    dial_in_vain().await;
    assert_ne!(take_packets(&sockets[1]), 0, "iroh sends the dial of `age` to all addresses");
    let forgotten = async {
        while !gate.known_addresses(peer).await.is_empty() {
            sleep(CHECK_INTERVAL).await;
            dial_in_vain().await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    timeout(PERIOD + TIMEOUT, forgotten).await.expect("iroh forgets the peer");
    assert_eq!(take_packets(&sockets[1]), 0);
}
