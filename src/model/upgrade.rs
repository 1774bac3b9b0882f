//! Types for the downgrade window: the time after the members' binaries are upgraded during which the cluster version is not yet
//! raised, so that the previous release can be reinstalled.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ClusterVersion, NodeId};

/// An upgrade of the cluster version that has not happened yet: at least one member supports a newer version than the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingUpgrade {
    /// The newer cluster version.
    pub version: ClusterVersion,
    /// The earliest time at which the downgrade window ends, in milliseconds since 1970. It is absent if the window stays open
    /// because a member has set `cluster_version_max` or still runs an older build.
    pub rollback_until_ms: Option<u64>,
    /// For each member that prevents the cluster version from being raised, a message that says why.
    pub held_by: Vec<String>,
    /// The features that stay unavailable until the cluster has this version.
    pub waiting: Vec<String>,
}

/// A node's settings and timer that determine when the cluster version may be raised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackTerms {
    /// Its setting `rollback_window_s`.
    pub window_s: u64,
    /// Its setting `cluster_version_max`.
    pub version_max: Option<ClusterVersion>,
    /// How often the node has started, including this start.
    pub starts: u64,
    /// How much of the downgrade window has passed, as far as the node knows.
    pub timer: WindowTimer,
}

/// Measures how long all members have supported a cluster version. It is stored, so its format must stay
/// stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowTimer {
    /// The cluster version that the timer is for.
    pub version: ClusterVersion,
    /// The nodes that have run an older build, sorted by ID. The number identifies the node's last start on such a build: it is
    /// the node's count of starts at that time.
    pub old_starts: Vec<(NodeId, u64)>,
    /// The time that has been counted since the last of the starts in `old_starts`.
    pub elapsed_ms: u64,
}

impl WindowTimer {
    /// Returns a timer at zero for the newest cluster version that this build supports.
    pub fn after(old_starts: Vec<(NodeId, u64)>) -> Self {
        Self { version: ClusterVersion::NEWEST, old_starts, elapsed_ms: 0 }
    }

    /// Combines two timers. The result has the longer elapsed time, except that a timer's time is ignored if that timer does not
    /// know of a start on an older build that the other timer has recorded.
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
