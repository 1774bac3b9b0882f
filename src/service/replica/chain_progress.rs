//! Tracks the time up to which the continuous backup (the chain) can be restored, as last reported by the
//! backup writer. Members exchange this report in memory, so that an idle cluster writes nothing to its log.
//!
//! # Invariants
//! A later report replaces an earlier one even if its restorable time is earlier, because the writer may have
//! found the chain broken.

use std::sync::Mutex;

use aspen_model::NodeId;
use aspen_store::mutex::lock;
use serde::{Deserialize, Serialize};

/// A backup writer's report of the time up to which its continuous backup (the chain) can be restored.
/// Reports are ordered by arrival. They are sent between members, so the format must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChainReport {
    /// When a member received the report from the writer, in milliseconds since 1970. If that member's clock
    /// is behind, the value is raised above the previous report's, so that the new report still counts as
    /// later.
    pub(crate) arrived_ms: u64,
    /// The time up to which the chain is restorable, in milliseconds since 1970.
    pub restorable_ms: u64,
    /// The member that received the report from the writer. It is absent from a report that a release before
    /// 0.2.0 has received, which members still pass on after their upgrades.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node_id: Option<NodeId>,
}

impl ChainReport {
    /// Returns the node that received the report, if it is not among `members`.
    pub fn removed_member(&self, members: &[NodeId]) -> Option<NodeId> {
        self.node_id.filter(|node_id| !members.contains(node_id))
    }
}

/// The latest report that this node has of how far the backup chain is restorable.
#[derive(Default)]
pub struct ChainProgress(Mutex<Option<ChainReport>>);

impl ChainProgress {
    /// Returns the latest report, if there is one.
    pub fn last(&self) -> Option<ChainReport> {
        *lock(&self.0)
    }

    /// Records a backup writer's report of how far its continuous backup can be restored. The member
    /// `node_id` received the report at `now_ms`. It says that the backup can be restored up to `behind_ms`
    /// before that time.
    pub fn note(&self, node_id: NodeId, now_ms: u64, behind_ms: u64) {
        let arrived_ms = self.last().map_or(now_ms, |last| now_ms.max(last.arrived_ms.saturating_add(1)));
        let restorable_ms = now_ms.saturating_sub(behind_ms);
        self.merge(Some(ChainReport { arrived_ms, restorable_ms, node_id: Some(node_id) }));
    }

    /// Keeps the later of two backup progress reports, the stored one and `report`, judged by arrival time.
    /// Then updates the metric that shows up to which time the continuous backup can be restored.
    pub fn merge(&self, report: Option<ChainReport>) {
        let mut last = lock(&self.0);
        *last = report.max(*last);
        if let Some(ChainReport { restorable_ms, .. }) = *last {
            metrics::gauge!("aspen_backup_chain_timestamp_seconds").set(restorable_ms as f64 / 1e3);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_report_wins_although_the_clock_has_gone_back() {
        let progress = ChainProgress::default();
        progress.note(NodeId(1), 9_000, 0);
        let earlier = progress.last();
        progress.note(NodeId(1), 5_000, 3_000);
        progress.merge(earlier);
        progress.merge(None);
        assert_eq!(progress.last().unwrap().restorable_ms, 2_000);
    }
}
