//! Moves the connections to a node to one direct path if iroh fails to do so. That happens in two cases:
//!
//! - When iroh finds a direct path to a node, it opens that path on every connection to the node. If this
//!   fails on one connection, iroh tries again only when a new connection is added.
//! - When a node's router gets a new address, iroh still selects the old address (`chosen_path.rs`). The
//!   connections that this node has dialed then stay on the relay, or lead to the new address. In both cases
//!   this node does not report the new address to that node, which needs it to reach others behind NAT.
//!
//! In both cases the connections disagree about their path, and one more dial either repairs that, or shows
//! that the selected path is dead.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use aspen_model::Peer;
use futures::future::BoxFuture;

use super::dialer::Dialer;
use super::links::{ConnectionClass, PeerConnection, close};
use super::worn_out::Draining;
use crate::wire::messages::DIAL_AGAIN;

/// Pause between two checks for connections that are stuck on the relay. It is longer than iroh takes to open
/// a direct path.
const CHECK_INTERVAL_MS: u64 = 5_000;

/// The paths of the connections to one node, each with whether it is a relay.
type Paths = BTreeSet<(String, bool)>;

/// Periodically opens a short-lived connection to each node whose connections use different paths. The new
/// connection makes iroh retry the direct path on the relayed ones. Also replaces connections that are
/// running out of QUIC path IDs. The future never completes.
pub fn move_off_relay(dialer: Dialer) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut draining = Draining::default();
        let mut working = BTreeMap::new();
        loop {
            aspen_raft::ticks::pause(Duration::from_millis(CHECK_INTERVAL_MS)).await;
            draining.close_drained(Instant::now());
            let before = std::mem::take(&mut working);
            for peer in dialer.endpoint.book.all() {
                draining.replace_worn_out(&dialer, &peer).await;
                let paths = paths_of(dialer.connections_of(peer.info.public_key));
                if !needs_dial(&paths, before.get(&peer.node_id)) || dial_or_close(&dialer, &peer).await {
                    working.insert(peer.node_id, paths);
                }
            }
        }
    })
}

fn paths_of(connections: Vec<PeerConnection>) -> Paths {
    connections.into_iter().filter_map(|connection| Some((connection.path?, connection.is_relayed))).collect()
}

/// Whether connections with these `paths` need a dial. `working` has the paths of the last check, unless its
/// dial has failed. Nodes with several networks may use two direct paths permanently, so those are tested
/// once.
fn needs_dial(paths: &Paths, working: Option<&Paths>) -> bool {
    let direct_count = paths.iter().filter(|(_, is_relayed)| !is_relayed).count();
    let is_left_on_relay = direct_count > 0 && direct_count < paths.len();
    is_left_on_relay || direct_count > 1 && working != Some(paths)
}

/// Dials `peer` over the selected path, and returns whether that has worked. If nothing answers there, closes
/// the earlier connections, because iroh selects another path only when none is left.
async fn dial_or_close(dialer: &Dialer, Peer { node_id, info }: &Peer) -> bool {
    tracing::debug!(peer = %node_id, "the connections to node {node_id} use different paths");
    let before = dialer.links.connections_of(info.public_key);
    let Err(error) = dialer.dial_with_timeout(*node_id, ConnectionClass::Control).await else { return true };
    if error.is_lost() {
        close(&before, DIAL_AGAIN, b"no answer to a new connection");
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_that_disagree_are_tested_but_two_working_direct_paths_only_once() {
        let paths = |names: &str| -> Paths {
            names.split_whitespace().map(|name| (name.to_owned(), name == "relay")).collect()
        };
        for (now, working, expected) in [
            ("", "old", false),
            ("new", "old", false),
            ("relay", "old", false),
            ("old relay", "old relay", true),
            ("old new", "old", true),
            ("old new", "old new", false),
        ] {
            assert_eq!(needs_dial(&paths(now), Some(&paths(working))), expected, "{now} after {working}");
        }
    }
}
