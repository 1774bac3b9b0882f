//! Periodically finds the members that are catching up with the leader, so that the leader does not purge the
//! log entries that they need.
//!
//! A member counts as catching up once it is responsive, but lacks entries that the leader's snapshot covers.
//! It has caught up once it has all entries that the leader had applied at the previous check. A member that
//! stops answering still counts as catching up for up to `OUTAGE_MAX_MS`, because its transfer resumes when
//! it returns.

use std::collections::BTreeSet;
use std::time::Duration;

use aspen_model::NodeId;

use super::membership::matched_index;
use super::observe::{self, Metrics};

/// A lagging member starts to count as catching up only if it has answered the leader within this time. This
/// is shorter than the pause between two runs of `CatchingUp::check`, which looks at the snapshot from its
/// previous run. So such an answer shows that the member was running after that snapshot was made.
const ANSWERED_WITHIN_MS: u64 = 900;

/// A member that has not answered the leader for this long no longer counts as catching up. It is longer than
/// a reboot or a reconnect takes.
const OUTAGE_MAX_MS: u64 = 300_000;

/// The members that were catching up at the last check.
#[derive(Default)]
pub(super) struct CatchingUp {
    members: BTreeSet<NodeId>,
    snapshot_index: Option<u64>,
    applied_index: Option<u64>,
}

impl CatchingUp {
    /// Updates the set of members that are catching up, and returns any one of them.
    pub(super) fn check(&mut self, metrics: &Metrics) -> Option<NodeId> {
        let answers =
            |id, within_ms| observe::has_answered_within(metrics, id, Duration::from_millis(within_ms));
        let is_catching_up = |id: &NodeId| match self.members.contains(id) {
            true => matched_index(metrics, *id) < self.applied_index && answers(*id, OUTAGE_MAX_MS),
            false => matched_index(metrics, *id) < self.snapshot_index && answers(*id, ANSWERED_WITHIN_MS),
        };
        let followers =
            metrics.replication.iter().flatten().map(|(id, _)| *id).filter(|id| *id != metrics.id);
        let members: BTreeSet<NodeId> = followers.filter(is_catching_up).collect();
        for id in members.difference(&self.members) {
            tracing::info!("node {id} is catching up: this node keeps its log and defers snapshots");
        }
        self.members = members;
        self.snapshot_index = metrics.snapshot.map(|last| last.index);
        self.applied_index = metrics.last_applied.map(|last| last.index);
        self.members.first().copied()
    }
}

/// Whether any member needs a snapshot, because it lacks entries that this leader has purged. Members that
/// have not answered within `OUTAGE_MAX_MS` are ignored.
pub fn awaits_snapshot(metrics: &Metrics) -> bool {
    let purged = metrics.purged.map(|last| last.index);
    let runs = |id| observe::has_answered_within(metrics, id, Duration::from_millis(OUTAGE_MAX_MS));
    metrics.replication.iter().flatten().any(|(id, _)| matched_index(metrics, *id) < purged && runs(*id))
}
