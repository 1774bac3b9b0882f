//! TLS handshakes do not take the thread on which Raft runs. The suite `fleet` tests a whole crowd on a
//! cluster.

use aspen_client::tls::{Connector, TlsFiles};
use futures::{StreamExt, stream};

use super::write_secret;
use crate::support::node::Node;
use crate::support::wait_until;

/// Returns the CPU time in user mode, in ticks, of the node's main thread and of all its threads.
fn cpu_ticks(node: &Node) -> [u64; 2] {
    let pid = node.pid();
    [format!("/proc/{pid}/task/{pid}/stat"), format!("/proc/{pid}/stat")].map(|path| {
        let stat = std::fs::read_to_string(path).unwrap();
        let (_, after_name) = stat.rsplit_once(')').unwrap();
        after_name.split_whitespace().nth(11).unwrap().parse().unwrap()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_handshakes_run_beside_the_only_thread_of_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let cert = write_secret(&dir.path().join("cert"), &certified.cert.pem());
    let key = write_secret(&dir.path().join("key"), &certified.signing_key.serialize_pem());
    let mut node = Node::new(1, dir.path(), &["--tls-cert", &cert, "--tls-key", &key, "--threads", "1"]);
    node.start();
    wait_until("the node leads", || node.log().contains("leads in term"));
    let connector =
        Connector::new(&TlsFiles { authorities: Some(cert.into()), identity: None }, &[]).unwrap();
    let address: aspen_client::Address = format!("https://{}", node.http()).parse().unwrap();

    let before = cpu_ticks(&node);
    let opened = stream::iter(0..500).map(|_| Box::pin(connector.open(&address))).buffer_unordered(16);
    let _connections: Vec<_> = opened.map(Result::unwrap).collect().await;
    let after = cpu_ticks(&node);
    let [runtime, all] = [0, 1].map(|index| after[index] - before[index]);
    assert!(4 * runtime < 3 * all, "the runtime's thread took {runtime} of {all} ticks");
}

#[test]
fn handshake_that_times_out_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let cert = write_secret(&dir.path().join("cert"), &certified.cert.pem());
    let key = write_secret(&dir.path().join("key"), &certified.signing_key.serialize_pem());
    let mut node = Node::new(1, dir.path(), &["--tls-cert", &cert, "--tls-key", &key]);
    node.start();
    let mut stalled = std::net::TcpStream::connect(node.http()).unwrap();
    // This is the first byte of a TLS handshake.
    std::io::Write::write_all(&mut stalled, &[0x16]).unwrap();
    let warning = format!("a TLS handshake with {} timed out", stalled.local_addr().unwrap());
    wait_until("the node logs the timeout", || node.log().contains(&warning));
}
