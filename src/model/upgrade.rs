//! Types for the downgrade window. After the members' binaries are upgraded, the cluster keeps its old
//! cluster version for a while, so that the previous release can still be reinstalled. That period is the
//! downgrade window.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ClusterVersion, NodeId};

/// An upgrade of the cluster version that has not happened yet: at least one member supports a newer version
/// than the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingUpgrade {
    /// The newer cluster version.
    pub version: ClusterVersion,
    /// The earliest time at which a downgrade stops being possible, in milliseconds since 1970. It is absent
    /// while the upgrade is blocked indefinitely, because a member has set `cluster_version_max` or still
    /// runs an older build.
    pub rollback_until_ms: Option<u64>,
    /// Why the cluster version cannot be raised yet: one message for each member that blocks it.
    pub held_by: Vec<String>,
    /// The features that stay unavailable until the cluster reaches `version`.
    pub waiting: Vec<String>,
}

impl PendingUpgrade {
    /// An upgrade to `version` that has no time yet, and that nothing holds back or waits for.
    pub fn new(version: ClusterVersion) -> Self {
        Self { version, rollback_until_ms: None, held_by: Vec::new(), waiting: Vec::new() }
    }
}

/// A node's settings and timer that determine when the cluster version may be raised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackTerms {
    /// The node's setting `rollback_window_s`: for how many seconds a downgrade stays possible after an
    /// upgrade.
    pub window_s: u64,
    /// The node's setting `cluster_version_max`: the highest cluster version that the node allows.
    pub version_max: Option<ClusterVersion>,
    /// How many times the node has started, including the current start.
    pub starts: u64,
    /// This node's measure of how much of the downgrade window has passed. The window is the time after an
    /// upgrade during which a downgrade stays possible.
    pub timer: WindowTimer,
}

/// Measures how long all members have supported a new cluster version, which determines when the cluster may
/// switch to that version. The timer is persisted, so its format must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowTimer {
    /// The cluster version that the timer is for.
    pub version: ClusterVersion,
    /// Each node's most recent start on a build that does not support `version`. An entry holds the node's ID
    /// and the number of that start, counted over all of the node's starts. Sorted by node ID.
    pub old_starts: Vec<(NodeId, u64)>,
    /// The milliseconds that the timer has counted. The count restarts whenever `old_starts` records another
    /// start on an older build.
    pub elapsed_ms: u64,
}

impl WindowTimer {
    /// Returns a timer at zero for the newest cluster version that this build supports.
    pub fn after(old_starts: Vec<(NodeId, u64)>) -> Self {
        Self { version: ClusterVersion::NEWEST, old_starts, elapsed_ms: 0 }
    }

    /// Merges two timers for the same cluster version. If their versions differ, returns `self` unchanged.
    ///
    /// The result has each node's latest start on an older build, and the longer of the two elapsed times.
    /// Such a start resets the time, so a timer that lacks one of these starts counts as zero.
    #[must_use]
    pub fn merge(self, other: &Self) -> Self {
        if other.version != self.version {
            return self;
        }
        let mut last = BTreeMap::new();
        for &(node_id, start) in self.old_starts.iter().chain(&other.old_starts) {
            let known = last.entry(node_id).or_insert(start);
            *known = start.max(*known);
        }
        let old_starts: Vec<_> = last.into_iter().collect();
        let valid_ms = |timer: &Self| if timer.old_starts == old_starts { timer.elapsed_ms } else { 0 };
        Self { version: self.version, elapsed_ms: valid_ms(&self).max(valid_ms(other)), old_starts }
    }
}
