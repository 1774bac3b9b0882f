//! Checks that all members store the same keys and values, by comparing hashes. This finds differences that
//! no checksum reveals.
//!
//! One member runs the comparison, and goes through the keys chunk by chunk. All members hash a chunk at the
//! same revision, which is the newest one at that moment. So no member has to retain history, and a
//! comparison of gigabytes continues across any compaction or restore. At the end, all members receive the
//! outcome, and include it in their reports. A member that it proves wrong heals.
//!
//! # Invariants
//!
//! - Two members count as different only if their hashes differ at the same log index. A member that lags or
//!   fails is left out.
//! - A member stops its comparison if a member with a lower ID is running one. So each scrub (the periodic
//!   check of the disk) leads to about one comparison in the whole cluster, instead of one per member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{NodeId, NodeState};
use aspen_raft::RaftHandle;
use aspen_raft::backend::ClusterController;
use aspen_raft::consensus::observe::{self, format_ids};
use futures::future::{BoxFuture, join_all};

use super::control_plane::ActorCluster;
use super::hashes::chunk::{CHUNK_BYTES, Chunk, Hashed};
use super::hashes::differences::Outcome;
use super::hashes::proof::Evidence;
use super::hashes::{HASH_TIMEOUT, HashCall};

/// Maximum number of attempts to hash one chunk. A member that still sends no hash is then left out of the
/// comparison. An attempt can fail because a compaction has removed the revision to be hashed.
const ATTEMPTS_MAX_COUNT: usize = 4;

/// Checks that all members store the same keys and values, by asking each for hashes and comparing them on
/// this node.
#[derive(Clone)]
pub struct Comparison {
    /// Calls the members' control actors.
    pub actors: ActorCluster,
    /// This node's view of the cluster.
    pub cluster: Arc<dyn ClusterController>,
    /// This node's Raft, which knows the voters.
    pub raft: RaftHandle,
}

impl Comparison {
    /// Compares all members' keys once, and sends the outcome to the members. Pauses between chunks, so that
    /// each member reads at most about `bytes_per_second`.
    pub fn run(&self, bytes_per_second: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let status = self.cluster.status();
            let members: BTreeSet<NodeId> = status.members.iter().map(|member| member.node_id).collect();
            if status.state != NodeState::Serving || members.len() < 2 {
                return;
            }
            let pause = Duration::from_micros(CHUNK_BYTES as u64 * 1_000_000 / bytes_per_second);
            let outcome = self.compare(members.clone(), pause).await;
            if outcome.compared.len() > 1 && outcome.differing.is_empty() {
                tracing::info!(
                    "the keys of nodes {} have the same hashes",
                    format_ids(outcome.compared.iter().copied())
                );
            }
            self.call(&members, HashCall::Note(outcome)).await;
        })
    }

    async fn compare(&self, members: BTreeSet<NodeId>, pause: Duration) -> Outcome {
        let mut outcome = Outcome { compared: members, ..Outcome::default() };
        let mut evidence = Evidence::new(observe::metrics(&self.raft).membership_config);
        let mut from = vec![0];
        let mut attempts = 0;
        while outcome.compared.len() > 1 && !self.actors.hashes.take_is_covered() {
            tokio::time::sleep(pause).await;
            let hashes = self.hash(&outcome.compared, from.clone(), pause).await;
            attempts += 1;
            if hashes.len() < outcome.compared.len() && attempts < ATTEMPTS_MAX_COUNT {
                continue;
            }
            if evidence.note(&hashes) {
                tokio::time::sleep(pause).await;
                evidence.note_repetition(&hashes, &self.hash(&outcome.compared, from.clone(), pause).await);
            }
            outcome.add(&hashes);
            let own = hashes.get(&self.actors.own.node_id()).and_then(|own| own.digest.clone());
            match own.map(|digest| digest.next) {
                Some(Some(next)) => (from, attempts) = (next, 0),
                Some(None) => {
                    let outvoted = evidence.outvoted(&observe::metrics(&self.raft).membership_config);
                    return Outcome { outvoted, ..outcome };
                }
                None => break,
            }
        }
        Outcome { compared: BTreeSet::new(), ..outcome }
    }

    /// Asks the members to hash the chunk of keys that starts at `from`, and returns the hashes that can be
    /// compared. If the hashes differ, has the chunk hashed again once every member has applied a common log
    /// index, and drops each hash that changed. Members that do not answer are left out too.
    async fn hash(
        &self,
        members: &BTreeSet<NodeId>,
        from: Vec<u8>,
        pause: Duration,
    ) -> BTreeMap<NodeId, Hashed> {
        // Read the revision first and the applied index second. Then any member that has applied this index
        // also has this revision.
        let (revision, index) =
            (self.cluster.status().revision, self.cluster.status().applied_index.unwrap_or(0));
        let chunk = Chunk { caller: self.actors.own.node_id(), from, revision, index };
        let mut first = self.call(members, HashCall::Hash(chunk.clone())).await;
        if first.values().zip(first.values().skip(1)).all(|(one, other)| one.digest == other.digest) {
            return first;
        }
        // The hashes differ, but that may be harmless. Several log entries can contribute to one revision,
        // and the members may have hashed at different log indexes. So hash again once every member has
        // applied the highest of those indexes. Keep only the members whose hash did not change: their hash
        // is also valid at exactly that index, so it can be compared.
        let index = first.values().map(|hashed| hashed.index).fold(index, u64::max);
        tokio::time::sleep(pause).await;
        let second = self.call(members, HashCall::Hash(Chunk { index, ..chunk })).await;
        first.retain(|id, hashed| second.get(id).is_some_and(|again| again.digest == hashed.digest));
        first
    }

    async fn call(&self, members: &BTreeSet<NodeId>, call: HashCall) -> BTreeMap<NodeId, Hashed> {
        let actors: Vec<_> = members.iter().filter_map(|id| self.actors.control_actor_of(*id)).collect();
        let answers = join_all(actors.iter().map(|actor| actor.hash(call.clone(), HASH_TIMEOUT))).await;
        actors.iter().zip(answers).filter_map(|(actor, hashed)| Some((actor.node_id(), hashed?))).collect()
    }
}
