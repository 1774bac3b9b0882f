//! A node that meets a node or a client of an earlier release. The first messages of those releases were
//! recorded from their binaries, and an endpoint with their ALPNs stands in for a node that is called.

use std::net::{Ipv4Addr, SocketAddr};

use aspen_model::{ClusterId, NodeId, NodeInfo, Peer};
use aspen_node::config::secret_file;
use aspen_transport::ticket::join::{JoinSecret, JoinTicket};
use aspen_transport::ticket::node::{NodeTicket, public_key};
use iroh::endpoint::{Connection, ConnectionError, PortmapperConfig, RecvStream, VarInt, presets};
use iroh::{Endpoint, SecretKey};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::support::cluster::Cluster;
use crate::support::node::{Node, free_udp_port};
use crate::support::releases::commit_of;
use crate::support::tunnel::keygen;
use crate::support::{PATIENCE, wait_until};

const ALPNS_OF_0_1_0: &[&str] =
    &["aspen/raft/1", "aspen/snapshot/1", "aspen/client/1", "aspen/join/1", "aspen/actor/1"];
const ALPNS_OF_0_1_1: &[&str] =
    &["aspen/raft/1", "aspen/snapshot/1", "aspen/client/1", "aspen/join/1", "aspen/agent/1"];

const OLD: &str = "Aspen 0.1.0 (protocol version 1)";
const NEW: &str = "a later build (protocol version 2)";
const UPGRADE: &str = "stop all members, then start the later build";

/// A recorded first message, such as `0.1.1 hello`, after its length.
fn recorded(message: &str) -> Vec<u8> {
    let (version, kind) = message.split_once(' ').unwrap();
    let label = format!("{} {kind}: ", commit_of(version));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/first-messages.txt");
    let text = std::fs::read_to_string(path).unwrap();
    let hex = text.lines().find_map(|line| line.strip_prefix(label.as_str())).unwrap();
    postcard::to_stdvec(&data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap()).unwrap()
}

fn ticket_of(key: &SecretKey, addr: SocketAddr) -> NodeTicket {
    let info =
        NodeInfo { public_key: public_key(&key.public()), addresses: vec![addr], ..NodeInfo::default() };
    NodeTicket(Peer { node_id: NodeId(2), info })
}

async fn send(node: &Node, key: SecretKey, alpn: &str, message: &str) -> (Endpoint, Connection, RecvStream) {
    let (endpoint, connection) = node.dial(key, alpn.as_bytes()).await;
    let (mut send, recv) = connection.open_bi().await.unwrap();
    send.write_all(&recorded(message)).await.unwrap();
    (endpoint, connection, recv)
}

fn assert_says(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

/// Node 2, which accepts some ALPNs and closes each connection at its first stream.
struct Callee {
    ticket: NodeTicket,
    /// The ALPN of each connection on which a stream was opened.
    spoken: mpsc::UnboundedReceiver<String>,
    _task: AbortOnDropHandle<()>,
}

impl Callee {
    async fn start(alpns: &[&str]) -> Self {
        let key = SecretKey::generate();
        let endpoint = Endpoint::builder(presets::Minimal)
            .secret_key(key.clone())
            .alpns(alpns.iter().map(|alpn| alpn.as_bytes().to_vec()).collect())
            .portmapper_config(PortmapperConfig::Disabled)
            .clear_ip_transports()
            .bind_addr(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
            .unwrap();
        let endpoint = Box::pin(endpoint.bind()).await.unwrap();
        let ticket = ticket_of(&key, endpoint.bound_sockets()[0]);
        let (notify, spoken) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            while let Some(incoming) = endpoint.accept().await {
                let notify = notify.clone();
                tokio::spawn(async move {
                    let connection = incoming.await.ok()?;
                    let _stream = connection.accept_bi().await.ok()?;
                    notify.send(String::from_utf8_lossy(connection.alpn()).into_owned()).ok()?;
                    connection.close(VarInt::from_u32(0), b"answered");
                    Some(())
                });
            }
        });
        Self { ticket, spoken, _task: AbortOnDropHandle::new(task) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_of_0_1_0_are_told_both_versions_and_what_to_do() {
    let (dir, member) = (tempfile::tempdir().unwrap(), SecretKey::generate());
    let declared = ticket_of(&member, free_udp_port()).to_string();
    let mut node = Node::new(1, dir.path(), &["--peer", &declared]);
    node.start();
    let unknown_key = SecretKey::generate;
    for (key, alpn, message, says) in [
        (member, "aspen/raft/1", "0.1.0 hello", ["node 2 runs Aspen", UPGRADE]),
        (unknown_key(), "aspen/join/1", "0.1.0 join", ["the new node runs Aspen", UPGRADE]),
        (unknown_key(), "aspen/client/1", "0.1.0 client", ["the client was built", "unchanged source"]),
    ] {
        let (endpoint, connection, _reply) = send(&node, key, alpn, message).await;
        let closed = timeout(PATIENCE, connection.closed()).await.unwrap();
        let ConnectionError::ApplicationClosed(close) = closed else { panic!("{message}: {closed}") };
        let reason = String::from_utf8_lossy(&close.reason);
        assert_says(&reason, &[OLD, NEW, says[0], says[1]]);
        assert_eq!(close.error_code, VarInt::from_u32(403));
        wait_until("the node logs the reason", || node.log().contains(&*reason));
        endpoint.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_of_0_1_1_are_answered_under_the_old_number() {
    let (dir, member) = (tempfile::tempdir().unwrap(), SecretKey::generate());
    let (key_file, public_key) = keygen(dir.path(), "client.key");
    let client = secret_file::read(key_file.as_ref(), None).unwrap().to_key().unwrap();
    let declared = ticket_of(&member, free_udp_port()).to_string();
    let mut node = Node::new(1, dir.path(), &["--peer", &declared, "--client-key", &public_key]);
    node.start();
    // The replies begin with `Ok`, with `Err` for the ticket of another cluster, and with "has no leader".
    for (key, alpn, message, first_byte) in [
        (member, "aspen/raft/1", "0.1.1 hello", 0),
        (SecretKey::generate(), "aspen/join/1", "0.1.1 join", 1),
        (client, "aspen/client/1", "0.1.1 client", 0),
    ] {
        let (endpoint, _connection, mut reply) = send(&node, key, alpn, message).await;
        let mut byte = [0x80];
        while byte[0] >= 0x80 {
            timeout(PATIENCE, reply.read_exact(&mut byte)).await.unwrap().expect("a length arrives");
        }
        timeout(PATIENCE, reply.read_exact(&mut byte)).await.unwrap().expect("a reply arrives");
        assert_eq!(byte, [first_byte], "{message}");
        endpoint.close().await;
    }
    assert!(!node.log().contains(" 0.1.0"), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_0_1_0_gets_no_hello_and_later_ones_get_it_under_their_number() {
    let cluster = Cluster::start(1, &[]).await;
    let add = async |callee: &Callee| {
        cluster.client().add_learner(callee.ticket.to_string()).await.unwrap_err().to_string()
    };
    let mut old = Callee::start(ALPNS_OF_0_1_0).await;
    assert_says(&add(&old).await, &["node 2 runs Aspen", OLD, NEW, UPGRADE]);
    assert!(old.spoken.try_recv().is_err(), "it would misread the hello");

    for (alpns, expected) in [(ALPNS_OF_0_1_1, "aspen/raft/1"), (&["aspen/raft/2"][..], "aspen/raft/2")] {
        let mut later = Callee::start(alpns).await;
        assert!(!add(&later).await.contains(" 0.1.0"));
        assert_eq!(later.spoken.try_recv().unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_reports_a_cluster_of_0_1_0() {
    let (dir, old) = (tempfile::tempdir().unwrap(), Callee::start(ALPNS_OF_0_1_0).await);
    let (cluster_id, members) = (ClusterId(uuid::Uuid::new_v4()), vec![old.ticket.0.clone()]);
    let ticket = JoinTicket { cluster_id, members, secret: JoinSecret::random() }.to_string();
    let mut node = Node::new(3, dir.path(), &["--join", &ticket]).without_id();
    node.spawn();
    assert!(!node.wait_for_end().success());
    assert_says(&node.log(), &["node 2 runs Aspen", OLD, NEW, UPGRADE]);
}
