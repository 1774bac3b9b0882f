//! What a node stores about runs of `aspen-node recover`, on itself or on other nodes. Also holds the periods
//! during which its cluster had a quorum.
//!
//! These types are on disk, and must stay stable.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use aspen_model::{ClusterId, NodeId, Peer, PublicKey};
use serde::{Deserialize, Serialize};

use super::decision::Decision;

/// A node remembers at most this many of its own recoveries, and at most this many recoveries of other nodes.
/// Few clusters ever see a second recovery.
pub(super) const RECOVERIES_MAX_COUNT: usize = 16;

/// The maximum number of time spans with a quorum that a node remembers. Each start of the node begins a new
/// span. This many spans fit into one disk block.
const SPANS_MAX_COUNT: usize = 256;

/// One run of `aspen-node recover`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Recovery {
    /// When the recovery ran, in milliseconds since 1970 by the recovered node's clock.
    pub at_ms: u64,
    /// The cluster that the node left.
    pub from: ClusterId,
    /// The recovered node.
    pub node_id: NodeId,
    /// The recovered node's public key.
    pub key: PublicKey,
}

/// Another member's recovery as this node has heard of it: when it ran, and whether this node stops because
/// of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heard {
    /// When the recovery took place, in milliseconds since 1970 by this machine's clock.
    pub at_ms: u64,
    pub decision: Decision,
}

/// All that a node stores about recoveries and about its cluster's quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Whether the node's settings listed the members when it last ran. Commands that run on a stopped node
    /// read no settings, so they use this field to choose their advice for the operator.
    pub has_list: bool,
    /// The recoveries that were run on this node. Each maps to the members that it removed, except those that
    /// have since joined again with the same key.
    pub(super) own: BTreeMap<Recovery, Vec<Peer>>,
    pub(super) heard: BTreeMap<Recovery, Heard>,
    /// For each member, when this node last connected to a new process of that member. After this node
    /// restarts, every process counts as new.
    pub(super) seen_at_ms: BTreeMap<PublicKey, u64>,
    pub(super) quorum_ms: Vec<RangeInclusive<u64>>,
}

impl Record {
    /// Records that `aspen-node recover` is about to run on this node, and will remove the members in `lost`.
    /// The record takes effect only once the node has left its old cluster.
    pub fn note_own(&mut self, recovery: Recovery, lost: Vec<Peer>) {
        self.own.retain(|earlier, _| earlier.from != recovery.from);
        if self.own.len() >= RECOVERIES_MAX_COUNT {
            self.own.pop_first();
        }
        self.own.insert(recovery, lost);
    }

    /// Decides that this node keeps serving its cluster, despite all recoveries that it has heard of. Returns
    /// the recoveries whose decision this changes.
    pub fn keep_cluster(&mut self) -> Vec<Recovery> {
        let stopping = self.heard.iter().filter(|(_, heard)| heard.decision != Decision::Keep);
        let stopping = stopping.map(|(recovery, _)| *recovery).collect();
        self.heard.values_mut().for_each(|heard| heard.decision = Decision::Keep);
        stopping
    }

    /// The members that this node's recoveries have removed, and whose keys have not joined again.
    pub fn lost(&self) -> impl Iterator<Item = &Peer> {
        self.own.values().flatten()
    }

    /// Returns the earliest recovery of another node for which this node's decision is `decision`, if there
    /// is one.
    pub(super) fn with(&self, decision: Decision) -> Option<Recovery> {
        self.heard.iter().find(|(_, heard)| heard.decision == decision).map(|(recovery, _)| *recovery)
    }

    pub(super) fn begin_quorum(&mut self, at_ms: u64) {
        if self.quorum_ms.len() >= SPANS_MAX_COUNT {
            self.quorum_ms.remove(0);
        }
        self.quorum_ms.push(at_ms..=at_ms);
    }

    pub(super) fn extend_quorum(&mut self, to_ms: u64) {
        if let Some(span) = self.quorum_ms.last_mut() {
            *span = *span.start()..=to_ms.max(*span.end());
        }
    }
}
