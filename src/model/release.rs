//! Distinguishes releases 0.1.1 and 0.1.2, which both report the version 0.1.0.
//!
//! Of the two, only 0.1.2 includes `vitals` in its reports. The newest cluster version that a member supports would distinguish
//! them too. But that value is recorded by a leader, so after a downgrade it is stale until a leader is elected.
//! `src/api/console/cluster.js` has the same rule.

use super::{MemberCheck, NodeReport};

fn release(reported: &str, leader_priority: Option<u32>) -> &str {
    match (reported, leader_priority) {
        ("0.1.0", None) => "0.1.1",
        ("0.1.0", Some(_)) => "0.1.2",
        _ => reported,
    }
}

impl NodeReport {
    /// The node's actual release, to show to people. Call this only if the node's cluster has a cluster version. A cluster
    /// without one really runs 0.1.0, which this function would mistake for a later release, so use the field `version` there.
    pub fn release(&self) -> &str {
        release(&self.version, self.vitals.as_ref().map(|vitals| vitals.leader_priority))
    }
}

impl MemberCheck {
    /// The version to show to people. Releases 0.1.1 and 0.1.2 report their `version` as 0.1.0.
    pub fn release(&self) -> Option<&str> {
        self.version.as_deref().map(|version| release(version, self.leader_priority))
    }
}
