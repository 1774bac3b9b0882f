//! How a client behind NAT learns its router's public address. The client needs that address for a direct
//! path to a member behind another NAT.
//!
//! Only a member that the client reaches directly can see the address. So while the connection to the current
//! member is relayed, the client connects briefly to the other members.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use aspen_model::{NodeId, Peer};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::endpoint::ClientEndpoint;
use super::member::Member;
use super::{DRAIN_TIMEOUT, Hello, REPORT_INTERVAL_MS};
use crate::network::endpoint::observed::ObservedAddresses;

/// Pause between two rounds of asking the other members for this client's public address. Behind a symmetric
/// NAT the connection stays relayed, so the rounds never end.
const ASK_INTERVAL_MS: u64 = 60_000;

/// How long this client waits for another member to report the client's public address, in units of
/// `REPORT_INTERVAL_MS`. The member sees that address only over a direct path, and a connection that began on
/// a relay needs this time to find one.
const REPORTS_MAX_COUNT: usize = 6;

/// Keeps recording in `observed` the addresses under which members see this client, for as long as the tunnel
/// uses the member `used`.
pub(super) async fn learn_addresses(
    endpoint: &ClientEndpoint,
    observed: &ObservedAddresses,
    used: &Member,
    hello: &Hello,
) -> Infallible {
    // Let the connection to the previous member drain before dialing the others. A second connection to that
    // member would close the first one, and abort its requests in flight.
    let mut ask_at = Instant::now() + DRAIN_TIMEOUT;
    loop {
        sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
        let members = used.cluster().map(|(_, members)| members).unwrap_or_default();
        let is_member = |node_id: NodeId| members.iter().any(|peer| peer.node_id == node_id);
        if let Some(addr) = used.observed() {
            observed.note(used.node_id, addr, is_member);
        } else if used.is_relayed() && Instant::now() >= ask_at {
            let others = members.iter().filter(|peer| peer.node_id != used.node_id);
            let asked = others.map(|peer| async move {
                if let Some(addr) = ask(endpoint, peer, hello).await {
                    observed.note(peer.node_id, addr, is_member);
                }
            });
            join_all(asked).await;
            ask_at = Instant::now() + Duration::from_millis(ASK_INTERVAL_MS);
        }
    }
}

async fn ask(endpoint: &ClientEndpoint, peer: &Peer, hello: &Hello) -> Option<SocketAddr> {
    let member = Member::dial(endpoint, peer, hello).await.ok()?;
    for _ in 0..REPORTS_MAX_COUNT {
        if member.observed().is_some() {
            break;
        }
        sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
    }
    member.observed()
}
