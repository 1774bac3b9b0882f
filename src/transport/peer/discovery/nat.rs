//! NAT traversal without an outside service. This node reports to each member the address from which that
//! member's packets arrive. The member then announces that address as its own.
//!
//! A report is sent when the address is first seen or has changed, and again after the member restarts. It is
//! otherwise repeated only if the member does not announce the address. Because reports are not renewed, the
//! member keeps announcing an address for as long as any other member uses it.
//!
//! # Invariants
//!
//! - An address is reported only if datagrams keep arriving from it, because iroh keeps a path for a while
//!   after the peer has left it.
//! - A node behind NAT keeps dialing unreachable members, so that its router lets their packets in. Otherwise
//!   a member that comes back while no relay is up could not reach the node. With a quorum, those dials
//!   pause for up to 75 s at a time (`dial_gate/backoff.rs`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use aspen_model::{NodeId, PublicKey};
use futures::future::BoxFuture;
use iroh::endpoint::Connection;
use tokio_util::task::AbortOnDropHandle;

use crate::network::endpoint::observed::observe;
use crate::peer::connection::call::call;
use crate::peer::connection::dialer::Dialer;
use crate::peer::connection::links::ConnectionClass;
use crate::ticket::node::public_key;
use crate::wire::messages::ReportObservedAddress;

/// Pause between two checks of the path to a member.
const CHECK_INTERVAL_MS: u64 = 500;

/// Pause before this node tells a member its observed address again, if the member still does not announce
/// that address.
const REPEAT_INTERVAL_MS: u64 = 5_000;

/// Pause before a member that has refused this node is dialed again.
const REFUSED_PAUSE_MS: u64 = 30_000;

/// The last report that told a member from which address its packets arrive.
struct Sent {
    addr: SocketAddr,
    /// The boot number of the member's process when the report was sent. A different number means that the
    /// member has restarted, and needs the report again.
    boot: Option<u64>,
    at: Instant,
}

/// Keeps reporting to each member the address from which its packets arrive. It never ends.
pub fn report_observed_addresses(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = dialer.book().changes();
        let mut tasks: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
        loop {
            let members = dialer.book().members();
            tasks.retain(|node_id, _| members.contains(node_id));
            for node_id in members {
                let start = || AbortOnDropHandle::new(tokio::spawn(keep_reporting(dialer.clone(), node_id)));
                tasks.entry(node_id).or_insert_with(start);
            }
            changes.changed().await.expect("the dialer holds the book");
        }
    })
}

async fn keep_reporting(dialer: Dialer, node_id: NodeId) {
    let mut before = None;
    let mut sent = None::<Sent>;
    loop {
        aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        let Some(key) = dialer.book().lookup(node_id).map(|peer| peer.info.public_key) else { continue };
        if dialer.links.connections_of(key).is_empty() && !dialer.endpoint.observed.get().is_empty() {
            // A failed dial is not logged here, because the dialer logs it.
            let dialed = dialer.connection(node_id, ConnectionClass::Control).await;
            if dialed.is_err_and(|error| error.is_refusal()) {
                tokio::time::sleep(Duration::from_millis(REFUSED_PAUSE_MS)).await;
            }
        }
        let now = observe_all(&dialer, key);
        let Some(((earlier, earlier_count), (addr, count))) = std::mem::replace(&mut before, now).zip(now)
        else {
            continue;
        };
        if addr != earlier || count <= earlier_count {
            continue;
        }
        dialer.book().reached_at(key, addr);
        let boot = dialer.guard().process_of(&key).map(|process| process.boot);
        let is_announced = dialer.book().heard_of(node_id).is_some_and(|info| info.addresses.contains(&addr));
        let is_due = sent.as_ref().is_none_or(|sent| {
            let is_old = sent.at.elapsed() > Duration::from_millis(REPEAT_INTERVAL_MS);
            sent.addr != addr || sent.boot != boot || !is_announced && is_old
        });
        if is_due {
            let limit = dialer.endpoint.timeouts.connect + dialer.endpoint.timeouts.rpc;
            let member = dialer.callee(node_id);
            let report = ReportObservedAddress(addr);
            if call(member, limit, |client| async move { client.rpc(report).await }).await.is_err() {
                tracing::debug!(peer = %node_id, "node {node_id} did not acknowledge that it is seen at {addr}");
            }
            sent = Some(Sent { addr, boot, at: Instant::now() });
        }
    }
}

/// Returns the address from which a peer's datagrams arrive, and the datagram count summed over all
/// connections to the peer (see [`observe`]). One address stands for all of them, because iroh selects the
/// same path on each connection.
fn observe_all(dialer: &Dialer, key: PublicKey) -> Option<(SocketAddr, u64)> {
    let connections = dialer.links.connections_of(key);
    connections.iter().filter_map(observe).reduce(|(addr, sum), (_, count)| (addr, sum + count))
}

/// Handles a peer's report that this node's packets arrive from `addr`, by recording that address. The report
/// is ignored unless the peer's key is admitted.
pub(crate) fn receive_report(dialer: &Dialer, connection: &Connection, addr: SocketAddr) {
    let Some(by) = dialer.book().admitted(&public_key(&connection.remote_id())) else { return };
    tracing::debug!(peer = %by, "node {by} sees this node at {addr}");
    dialer.endpoint.observed.note(by, addr, |node_id| is_connected(dialer, node_id));
}

/// Whether a member is connected, and so can update its report.
pub(super) fn is_connected(dialer: &Dialer, node_id: NodeId) -> bool {
    let peer = dialer.book().lookup(node_id);
    peer.is_some_and(|peer| !dialer.links.connections_of(peer.info.public_key).is_empty())
}
