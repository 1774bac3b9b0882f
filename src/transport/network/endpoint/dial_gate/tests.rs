use std::net::{Ipv4Addr, UdpSocket};

use iroh::endpoint::{PortmapperConfig, presets};
use iroh::{RelayMode, SecretKey};
use tokio::time::timeout;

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

/// Makes iroh learn many addresses of `peer`, and makes the gate count the peer as long lost. Returns the
/// sockets at those addresses, and a connection to another endpoint, without which the gate would count
/// itself as cut off.
async fn age(gate: &DialGate, peer: EndpointId) -> (Vec<UdpSocket>, Connection) {
    let sockets: Vec<_> = (0..2 * FREE_MAX_COUNT).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
    let addrs = sockets.iter().map(|socket| TransportAddr::Ip(socket.local_addr().unwrap()));
    let addr = EndpointAddr::from_parts(peer, addrs);
    drop(Box::pin(gate.iroh.connect_with_opts(addr, ALPN_RAFT, ConnectOptions::new())).await.unwrap());
    gate.schedule_of(peer).lock().await.lost_at = Some(Instant::now() - UNPROBED_PERIOD);
    (sockets, gate.connect(addr_of(&start().await), ALPN_RAFT).await.unwrap())
}

fn take_packets(socket: &UdpSocket) -> usize {
    socket.set_nonblocking(true).unwrap();
    std::iter::from_fn(|| socket.recv(&mut [0]).ok()).count()
}

#[test]
fn more_old_addresses_demand_more_proof_that_the_peer_lives() {
    for (count, local_count, lost_s, expected) in [
        (32, 1, 600, None),
        (3, 3, 0, Some(Step::Dial)),
        (3, 3, 10, Some(Step::Probe)),
        (1_000, 0, 9, Some(Step::Dial)),
        (1_000, 0, 10, Some(Step::Probe)),
        (15, 15, 0, Some(Step::Probe)),
        (1_000, 1_000, 0, Some(Step::Wait)),
    ] {
        let old = OldAddresses { count, local_count };
        assert_eq!((!old.are_few()).then(|| old.step(Duration::from_secs(lost_s))), expected, "{old:?}");
    }
}

#[tokio::test]
async fn a_living_peer_with_many_old_addresses_is_dialed_with_and_without_a_connection() {
    let gate = start().await;
    let peer = addr_of(&start().await);
    let _aged = age(&gate, peer.id).await;
    let first = timeout(TIMEOUT, gate.connect(peer.clone(), ALPN_RAFT)).await.unwrap().unwrap();
    assert!(!gate.old_addresses(&peer).await.are_few());
    let second = timeout(TIMEOUT, gate.connect(peer, ALPN_RAFT)).await.unwrap().unwrap();
    assert_ne!(first.stable_id(), second.stable_id());
}

#[tokio::test]
async fn another_key_at_the_peers_address_is_no_answer() {
    let mut addr = addr_of(&start().await);
    timeout(TIMEOUT, async { while !answers_probe(&addr).await {} }).await.unwrap();
    addr.id = SecretKey::from_bytes(&[7; 32]).public();
    assert!(!answers_probe(&addr).await);
}

#[tokio::test]
async fn iroh_forgets_old_addresses_while_dials_wait() {
    let gate = start().await;
    let peer = SecretKey::from_bytes(&[7; 32]).public();
    let (sockets, _other) = age(&gate, peer).await;
    let addr = EndpointAddr::new(peer).with_ip_addr(sockets[0].local_addr().unwrap());
    let dial_in_vain = async || {
        let dials = (0..4).map(|_| gate.connect(addr.clone(), ALPN_RAFT));
        timeout(Duration::from_secs(3), futures::future::join_all(dials)).await.unwrap_err();
    };
    dial_in_vain().await;
    assert_ne!(take_packets(&sockets[1]), 0, "iroh sends the dial of `age` to all addresses");
    let forgotten = async {
        while gate.old_addresses(&addr).await.count > 0 {
            sleep(CHECK_INTERVAL).await;
            dial_in_vain().await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    timeout(RETENTION + TIMEOUT, forgotten).await.expect("iroh forgets the peer");
    assert_eq!(take_packets(&sockets[1]), 0);
}
