//! The notices with which nodes tell each other about runs of `aspen-node recover`, and which of them the
//! receiver accepts. Their format must stay stable.

use aspen_model::{ClusterId, NodeId, PublicKey};
use serde::{Deserialize, Serialize};

use super::decision::Decision;
use super::record::{Heard, RECOVERIES_MAX_COUNT, Record, Recovery};

/// The maximum size of one signed message with all of a node's notices about runs of `aspen-node recover`.
/// One notice takes less than 128 bytes.
pub const NOTICES_MAX_BYTES: u64 = 128 * (2 * RECOVERIES_MAX_COUNT as u64 + 2);

/// The message in which a node tells a peer about runs of `aspen-node recover`: its own, and those that it
/// has heard of.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Notices {
    cluster_id: ClusterId,
    notices: Vec<Notice>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Notice {
    recovery: Recovery,
    age_ms: u64,
    decision: Decision,
}

impl Notices {
    /// Builds the notices that a node sends, one for each recovery in its `record`. `cluster_id` is the
    /// node's current cluster.
    pub fn of(record: &Record, cluster_id: ClusterId, now_ms: u64) -> Self {
        let own = record.own.keys().map(|it| (*it, it.at_ms, Decision::Wait));
        let heard = record.heard.iter().map(|(it, heard)| (*it, heard.at_ms, heard.decision));
        let notice =
            |(recovery, at_ms, decision)| Notice { recovery, age_ms: now_ms.saturating_sub(at_ms), decision };
        Self { cluster_id, notices: own.chain(heard).map(notice).collect() }
    }

    /// Merges the recoveries in these notices, which the member `author` has sent, into this node's `record`.
    /// Only recoveries of nodes from this node's cluster (`own`) are merged.
    ///
    /// If `author` has itself left that cluster through a recovery, only its own recoveries are merged, and
    /// the last of them is returned. Otherwise returns `None`.
    pub(super) fn note_in(
        &self,
        record: &mut Record,
        own: ClusterId,
        author: PublicKey,
        now_ms: u64,
    ) -> Option<Recovery> {
        let has_left = self.cluster_id != own;
        let counts = |it: &&Notice| it.recovery.from == own && (!has_left || it.recovery.key == author);
        let mut last = None;
        for Notice { recovery, age_ms, decision } in self.notices.iter().filter(counts) {
            let new = Heard { at_ms: now_ms.saturating_sub(*age_ms), decision: Decision::Wait };
            let heard = record.heard.entry(*recovery).or_insert(new);
            if *decision == Decision::Keep && !has_left {
                heard.decision = Decision::Keep;
            }
            if record.heard.len() > RECOVERIES_MAX_COUNT {
                record.heard.pop_first();
            }
            last = Some(*recovery);
        }
        last.filter(|_| has_left)
    }

    /// Checks whether `author`, the sender of these notices, still runs on the data of a cluster that this
    /// node has left through a recovery. If so, returns its node ID in that cluster, and whether it has
    /// stopped serving. This also applies if `author` has been recovered from that cluster too.
    pub(super) fn old_member(&self, record: &Record, author: PublicKey) -> Option<(NodeId, bool)> {
        let is_of = |from| self.cluster_id == from || self.notices.iter().any(|it| it.recovery.from == from);
        let mut lost = record.own.iter().filter(|(own, _)| is_of(own.from)).flat_map(|(_, lost)| lost);
        let peer = lost.find(|peer| peer.info.public_key == author)?;
        Some((peer.node_id, self.notices.iter().any(|it| it.decision == Decision::Stop)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_left_speaks_only_of_its_own_recovery_and_clocks_may_differ() {
        let (old, key, other) = (ClusterId::random(), PublicKey([1; 32]), PublicKey([2; 32]));
        let recovery = Recovery { at_ms: 9_000, from: old, node_id: NodeId(1), key };
        let [mut recovered, mut first, mut second] = [(); 3].map(|()| Record::default());
        recovered.note_own(recovery, Vec::new());
        let statement = Notices::of(&recovered, ClusterId::random(), 9_010);
        statement.note_in(&mut first, old, other, 50);
        statement.note_in(&mut first, ClusterId::random(), key, 50);
        assert_eq!(first, Record::default());
        assert_eq!(statement.note_in(&mut first, old, key, 50), Some(recovery));
        assert_eq!(first.keep_cluster(), [recovery]);
        assert_eq!(Notices::of(&first, old, 60).note_in(&mut second, old, other, 700), None);
        assert_eq!(second.heard[&recovery], Heard { at_ms: 680, decision: Decision::Keep });
    }
}
