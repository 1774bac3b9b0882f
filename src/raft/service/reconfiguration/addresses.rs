//! Keeping the membership up to date on where its nodes are, on the leader.
//!
//! Nodes tell each other directly where they are. The membership is what a node reads that was not there to
//! be told: one that comes in, one that lost its peers, a client that looks for the leader, an operator.
//!
//! # Invariants
//! - Only what a node has said of itself, known by its key, is written down; its key never changes by it.
//! - There are `ADDRESSES_NOTE_INTERVAL_MS` between two entries in the log.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::{NodeId, limits};

use super::changes::Changes;
use crate::consensus::membership;
use crate::consensus::observe::{self, Route};
use crate::consensus::operations::Operation;

/// Pause between two checks whether the membership has the current addresses of its nodes.
const ADDRESSES_CHECK_INTERVAL_MS: u64 = 1_000;

/// Pause after new addresses were written to the membership. A node whose addresses change all the time must
/// not fill the log.
const ADDRESSES_NOTE_INTERVAL_MS: u64 = 10_000;

/// Writes down where members are while this node leads. Runs until it is dropped.
pub(super) async fn keep_noted(changes: &Changes) {
    let mut ticks = crate::ticks::every(Duration::from_millis(ADDRESSES_CHECK_INTERVAL_MS));
    loop {
        ticks.tick().await;
        if changes.replica.route() == Route::Local && note_addresses(changes).await {
            tokio::time::sleep(Duration::from_millis(ADDRESSES_NOTE_INTERVAL_MS)).await;
        }
    }
}

/// True if something was written down.
async fn note_addresses(changes: &Changes) -> bool {
    let replica = &changes.replica;
    let said = replica.peers.addresses();
    let moved = observe::look(&replica.raft, |metrics| membership::moved(metrics, said));
    if moved.is_empty() {
        return false;
    }
    let nodes: BTreeSet<NodeId> = moved.iter().map(|peer| peer.node_id).collect();
    let nodes = observe::join(nodes.into_iter());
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
