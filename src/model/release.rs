//! Works out which release a node runs, for display. This is needed because releases 0.1.1 and 0.1.2 both
//! report their version as 0.1.0.
//!
//! The field `vitals` in a node's report tells the two apart: only 0.1.2 sends it. They also differ in the
//! newest cluster version that they support, but that value is not used here. It is recorded by the leader,
//! so after a downgrade it is stale until the next election. `src/api/console/cluster.js` detects the release
//! in the same way.

use super::{MemberCheck, NodeReport};

fn release(reported: &str, leader_priority: Option<u32>) -> &str {
    match (reported, leader_priority) {
        ("0.1.0", None) => "0.1.1",
        ("0.1.0", Some(_)) => "0.1.2",
        _ => reported,
    }
}

impl NodeReport {
    /// Returns the node's actual release for display, correcting releases 0.1.1 and 0.1.2, which report
    /// themselves as 0.1.0.
    ///
    /// Call this only if the cluster's status includes a cluster version. If it does not, the cluster really
    /// runs 0.1.0, which this function would mistake for a later release. Show the field `version` in that
    /// case.
    pub fn release(&self) -> &str {
        release(&self.version, self.vitals.as_ref().map(|vitals| vitals.leader_priority))
    }
}

impl MemberCheck {
    /// Returns the member's actual release for display. It differs from `version` for releases 0.1.1 and
    /// 0.1.2, which report themselves as 0.1.0.
    pub fn release(&self) -> Option<&str> {
        self.version.as_deref().map(|version| release(version, self.leader_priority))
    }
}
