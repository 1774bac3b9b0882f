//! Reads facts out of the text that earlier releases send or have stored, because they had no field for them.
//! No other module of this crate may search Aspen's own messages.
//!
//! # Invariants
//!
//! The phrases here are those of releases, and must stay stable. A new fact gets a field, and no phrase.

use super::json::AuditRecordForm;
use super::status::{Explanation, Finding, MemberReport, Status};
use super::{AuditRecord, KvError, MemberCheck, NodeId, NodeReport};

/// Begins the `reason` of a `KvError::NoQuorum` of the backend `hiqlite`. That released variant has no field
/// from which `KvError::action` could choose its advice.
const HIQLITE_UNAVAILABLE: &str = "Hiqlite is unavailable: ";

/// The first release whose findings have `node_ids`.
const NODE_IDS_SINCE: [u32; 3] = [0, 1, 8];

impl KvError {
    /// Builds the [`Self::NoQuorum`] error for a node that cannot reach its Hiqlite cluster, or finds no
    /// leader there.
    pub fn hiqlite_unavailable(waited_ms: u64, reason: &str) -> Self {
        Self::NoQuorum { waited_ms, reason: format!("{HIQLITE_UNAVAILABLE}{reason}") }
    }

    pub(crate) fn is_hiqlite_unavailable(&self) -> bool {
        matches!(self, Self::NoQuorum { reason, .. } if reason.starts_with(HIQLITE_UNAVAILABLE))
    }
}

/// Works out which release a node runs. Releases 0.1.1 and 0.1.2 both report their version as 0.1.0.
///
/// The field `vitals` in a node's report tells the two apart: only 0.1.2 sends it. They also differ in the
/// newest cluster version that they support, but that value is not used here. It is recorded by the leader,
/// so after a downgrade it is stale until the next election. `src/api/console/cluster.js` detects the release
/// in the same way.
fn release(reported: &str, has_vitals: bool) -> &str {
    match (reported, has_vitals) {
        ("0.1.0", false) => "0.1.1",
        ("0.1.0", true) => "0.1.2",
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
        release(&self.version, self.vitals.is_some())
    }
}

impl MemberCheck {
    /// Returns the member's actual release for display. It differs from `version` for releases 0.1.1 and
    /// 0.1.2, which report themselves as 0.1.0.
    pub fn release(&self) -> Option<&str> {
        self.version.as_deref().map(|version| release(version, self.leader_priority.is_some()))
    }
}

impl MemberReport {
    /// Returns the member's actual release for display, as [`NodeReport::release`] does.
    pub fn release(&self) -> &str {
        release(&self.version, self.vitals.is_some())
    }

    /// Whether the member runs a release before `release`, such as `[0, 1, 7]`.
    #[doc(hidden)]
    pub fn is_older_than(&self, release: [u32; 3]) -> bool {
        self.version.split(|c: char| !c.is_ascii_digit()).map_while(|it| it.parse::<u32>().ok()).lt(release)
    }

    /// Returns this member's findings that concern the member `id`. Releases up to 0.1.7 name that member
    /// only in the message, as in `node 3 (berlin) gets a vote`.
    #[doc(hidden)]
    pub fn findings_about(&self, id: NodeId) -> impl Iterator<Item = &Finding> {
        let label = self.is_older_than(NODE_IDS_SINCE).then(|| format!("node {id}"));
        let is_whole_id = |rest: &str| !rest.starts_with(|next: char| next.is_ascii_digit());
        self.findings().iter().filter(move |finding| match &label {
            Some(label) => finding.message.split(label).skip(1).any(is_whole_id),
            None => finding.node_ids.contains(&id),
        })
    }
}

impl Status {
    /// Returns the status' `explanation`. Releases up to 0.1.7 send only `detail`, whose first clause then
    /// becomes the summary, and the rest one remark.
    pub fn explain(&self) -> Explanation {
        match (&self.explanation, self.detail.split_once(Explanation::CLAUSE_SEPARATOR)) {
            (Some(explanation), _) => explanation.clone(),
            (None, Some((first, rest))) => {
                Explanation { remarks: vec![rest.to_owned()], ..Explanation::new(first) }
            }
            (None, None) => Explanation::new(&self.detail),
        }
    }
}

impl AuditRecordForm {
    /// Whether this is the record of a recovery that gave the cluster an ID unrelated to its old one.
    /// Releases up to 0.1.3 did that, and their records show it only by their text.
    #[doc(hidden)]
    pub fn is_recovery_with_unrelated_id(&self) -> bool {
        self.action == AuditRecord::RECOVER
            && self.detail == format!("forced a new cluster of node {} alone", self.node_id)
    }
}

#[cfg(test)]
mod tests;
