//! Keeps the node addresses in the Raft membership up to date while this node leads.
//!
//! Running nodes exchange their addresses directly. The addresses in the membership are needed only outside
//! that exchange: by a joining node, a node that has lost its list of peers, a client that looks for the
//! leader, or an operator.
//!
//! # Invariants
//!
//! - Only addresses that an authenticated node has reported for itself are recorded. An update never changes
//!   a member's key.
//! - After a successful update, this node waits at least `ADDRESSES_NOTE_INTERVAL_MS` before it makes
//!   another.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::{NodeId, limits};
use aspen_raft::consensus::membership;
use aspen_raft::consensus::observe::{self, Route};
use aspen_raft::consensus::operations::Operation;

use super::changes::Changes;

/// Pause between two checks whether the membership has the current addresses of its nodes.
const ADDRESSES_CHECK_INTERVAL_MS: u64 = 1_000;

/// How long the leader waits after writing new addresses to the membership, before it checks again. This
/// keeps a node whose addresses change constantly from filling the log.
const ADDRESSES_NOTE_INTERVAL_MS: u64 = 10_000;

/// Writes the members' changed addresses to the Raft membership whenever this node leads. Runs until this
/// future is dropped.
pub(super) async fn keep_up_to_date(changes: &Changes) {
    let mut ticks = aspen_raft::ticks::every(Duration::from_millis(ADDRESSES_CHECK_INTERVAL_MS));
    loop {
        ticks.tick().await;
        if changes.replica.route() == Route::Local && note_addresses(changes).await {
            tokio::time::sleep(Duration::from_millis(ADDRESSES_NOTE_INTERVAL_MS)).await;
        }
    }
}

/// Writes changed addresses to the membership, and returns whether it wrote any.
async fn note_addresses(changes: &Changes) -> bool {
    let replica = &changes.replica;
    let reported = replica.peers.addresses();
    let moved = observe::with_metrics(&replica.raft, |metrics| membership::moved(metrics, reported));
    if moved.is_empty() {
        return false;
    }
    let nodes: BTreeSet<NodeId> = moved.iter().map(|peer| peer.node_id).collect();
    let nodes = observe::format_ids(nodes.into_iter());
    let bound = Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS);
    let noted = changes.run(Operation::NoteAddresses(moved), bound).await;
    match noted.into_result(limits::MEMBERSHIP_TIMEOUT_MS) {
        Ok(_) => {
            tracing::info!("recorded the new addresses of these nodes in the membership: {nodes}");
            true
        }
        Err(error) => {
            tracing::debug!("could not record the new addresses of nodes {nodes} yet: {error}");
            false
        }
    }
}
