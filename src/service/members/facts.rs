//! Gathers facts about this node for the state machine in [`aspen_membership::entry`], which decides how the
//! node joins or rejoins its cluster.

use std::collections::BTreeMap;

use aspen_membership::entry::{Directory, Observation, Settings, State};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_store::metadata::Metadata;
use aspen_store::mutex::lock;
use futures::future::BoxFuture;

use super::applicant::{WAITS_TO_JOIN, application};
use crate::replica::Replica;

/// Builds a `Directory`, a summary of this node's data directory, from `metadata`. The node's secret is left
/// out.
pub fn directory(metadata: &Metadata) -> Directory {
    let roster = metadata.roster();
    Directory {
        key: metadata.public_key(),
        node_id: metadata.is_named().then(|| metadata.node_id()),
        incarnation: metadata.incarnation(),
        cluster_id: metadata.cluster_id(),
        id_was_assigned: metadata.id_was_assigned(),
        peers: metadata.peers(),
        past_members: metadata.once_members(),
        founding: metadata.founding(),
        initial: roster.founders(),
        keys: roster.keys,
        proofs: metadata.proofs(),
    }
}

/// Gathers the facts that decide whether a running node must join or rejoin its cluster. The caller fills in
/// the field `connected`. `fresh` is the random number (incarnation) that would identify a new data
/// directory.
pub fn observation<'a>(
    replica: &'a Replica,
    metadata: &'a Metadata,
    settings: &'a Settings,
    fresh: u64,
) -> BoxFuture<'a, Observation> {
    Box::pin(async move {
        let application = match settings.is_on_disk {
            true => application(replica, metadata, fresh, settings.wants_vote).await,
            false => None,
        };
        let has_log = has_log(&replica.raft).await;
        let (is_member, members, voters_count) = observe::with_metrics(&replica.raft, |metrics| {
            let members =
                metrics.membership_config.nodes().map(|(node_id, info)| (info.public_key, *node_id));
            let is_member = metrics.committed_membership_config.get_node(&metrics.id).is_some();
            (is_member, members.collect(), metrics.membership_config.voter_ids().count())
        });
        let was_member = || {
            replica
                .reader
                .former_ids()
                .is_ok_and(|former| former.get(&settings.key) == Some(&metadata.node_id()))
        };
        // A proof is evidence that excludes a node from the cluster, such as evidence of a rolled-back disk.
        // Take the proofs from the in-memory copy in `guard`, which collects them, instead of from disk. They
        // then count even if saving them has failed.
        let proofs = replica.peers.guard().map(|guard| guard.proofs()).unwrap_or_default();
        Observation {
            directory: Directory { proofs, ..directory(metadata) },
            has_log,
            has_joined: is_member || was_member(),
            is_kept_out: replica.findings.first_of(WAITS_TO_JOIN).is_some(),
            is_replaced: replica.is_replaced(),
            has_caught_up: application.is_none()
                && replica.has_leader()
                && (replica.is_leader()
                    || replica.consensus.fresh_at(replica.reader.applied_index()).is_some()),
            application,
            members,
            voters_count,
            connected: BTreeMap::new(),
        }
    })
}

/// Whether this node has a Raft log. Raft is asked directly, because its metrics may not show the log right
/// after a start. If Raft has stopped, the result is true, so that the node is not mistaken for a new one.
pub(super) async fn has_log(raft: &RaftHandle) -> bool {
    observe::with_metrics(raft, observe::is_initialized) || raft.is_initialized().await.unwrap_or(true)
}

impl Replica {
    /// Sets this node's current step in joining its cluster. The step is appended to the node's status
    /// message.
    pub fn show_entry_state(&self, state: State) {
        *lock(&self.entry) = state;
    }

    pub(super) fn entry_state(&self) -> State {
        *lock(&self.entry)
    }
}
