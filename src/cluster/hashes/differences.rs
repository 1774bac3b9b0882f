//! Tracks which members store different keys or values, and reports them.
//!
//! # Invariants
//! - A difference between two members is remembered until a comparison finds all their data equal, or one of
//!   the two is no longer a member.
//! - A member is reported as wrong only if a comparison has proved that.

use std::collections::{BTreeMap, BTreeSet};

use aspen_model::status::Finding;
use aspen_model::{NodeId, Severity};
use serde::{Deserialize, Serialize};

use super::chunk::Hashed;

/// The members, with their names.
pub(super) type Names<'a> = BTreeMap<NodeId, Option<&'a str>>;

/// The result of one comparison of the members' keys: which members were fully compared, and which differ.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The members that have hashed every chunk.
    pub(crate) compared: BTreeSet<NodeId>,
    /// The pairs of members whose hashes differ for at least one chunk of keys. Each pair is stored in both
    /// orders.
    pub(crate) differing: BTreeSet<(NodeId, NodeId)>,
    /// The members that were proved wrong, and must heal.
    pub(crate) outvoted: BTreeSet<NodeId>,
}

impl Outcome {
    /// Adds the members' hashes of one chunk. Records each pair of members whose hashes differ, and removes
    /// members without a hash from `compared`.
    pub(crate) fn add(&mut self, hashes: &BTreeMap<NodeId, Hashed>) {
        self.compared.retain(|id| hashes.contains_key(id));
        for (one, own) in hashes {
            let others = hashes.iter().filter(|(_, hashed)| hashed.digest != own.digest);
            self.differing.extend(others.map(|(other, _)| (*one, *other)));
        }
    }
}

/// What the comparisons have shown since this process started.
#[derive(Default)]
pub(super) struct Differences {
    /// The pairs of members that store different keys or values. Each pair is stored in both orders.
    pairs: BTreeSet<(NodeId, NodeId)>,
    outvoted: BTreeSet<NodeId>,
}

impl Differences {
    pub fn note(&mut self, Outcome { compared, differing, outvoted }: Outcome, members: &Names<'_>) {
        self.pairs.retain(|(one, other)| !(compared.contains(one) && compared.contains(other)));
        self.pairs.extend(differing);
        self.pairs.retain(|(one, other)| members.contains_key(one) && members.contains_key(other));
        self.outvoted.extend(outvoted);
        self.outvoted.retain(|id| self.pairs.iter().any(|(one, _)| one == id));
    }

    /// `own` is this node, if it is outvoted. Unlike the comparisons' outcomes, that outlasts a restart.
    pub fn findings(&self, members: &Names<'_>, own: Option<NodeId>) -> Vec<Finding> {
        let ids = || members.keys().copied();
        let unlike = |one: NodeId| -> BTreeSet<NodeId> {
            ids().filter(|other| self.pairs.contains(&(one, *other))).collect()
        };
        let finding = |message: String, action: &str| {
            Finding::new(Severity::Critical, "hashes_differ", message, action)
        };
        let named = |id: NodeId| id.named(members[&id]);
        let odd: BTreeSet<NodeId> =
            ids().filter(|id| self.outvoted.contains(id) || own == Some(*id)).collect();
        let mut findings = Vec::new();
        for id in &odd {
            let message = format!("node {} holds other keys or values than the majority", named(*id));
            let action = "it stops serving and heals by itself, and `aspen status` on it says what it waits for. Then take a new backup, check the machine's memory, and keep its `set-aside` directory for a bug report";
            findings.push(finding(message, action));
        }
        let undecided: Vec<String> =
            ids().filter(|id| !odd.contains(id) && !unlike(*id).is_subset(&odd)).map(named).collect();
        if !undecided.is_empty() {
            let message = format!(
                "nodes {} hold different keys or values, and no majority shows which is right",
                undecided.join(", ")
            );
            let action = "erase nothing yet. Take a backup from each of them, and start the other members so that the next scrub compares them too";
            findings.push(finding(message, action));
        }
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::super::chunk::Digest;
    use super::*;

    fn members(count: u64) -> Names<'static> {
        (1..=count).map(|id| (NodeId(id), None)).collect()
    }

    /// Compares three members, of which the first ones answer with these hashes and some are proved wrong.
    /// Returns whom the findings name.
    fn compare(differences: &mut Differences, hashes: &[u32], outvoted: &[u64]) -> Vec<String> {
        let hashed = |&hash: &u32| Hashed { digest: Some(Digest { hash, next: None }), ..Hashed::default() };
        let outvoted = outvoted.iter().copied().map(NodeId).collect();
        let mut outcome =
            Outcome { compared: members(3).into_keys().collect(), outvoted, ..Outcome::default() };
        outcome.add(&(1..).map(NodeId).zip(hashes.iter().map(hashed)).collect());
        differences.note(outcome, &members(3));
        let findings = differences.findings(&members(3), None);
        findings.iter().map(|finding| finding.message.split_once(" hold").unwrap().0.to_owned()).collect()
    }

    #[test]
    fn a_difference_stays_until_the_member_agrees_or_is_gone() {
        let mut differences = Differences::default();
        assert_eq!(compare(&mut differences, &[7, 7, 8], &[3]), ["node 3"]);
        assert_eq!(compare(&mut differences, &[9, 9], &[]), ["node 3"]);
        assert!(differences.findings(&members(2), None).is_empty());
        assert!(compare(&mut differences, &[9, 9, 9], &[]).is_empty());
    }

    #[test]
    fn no_member_is_called_wrong_without_a_proof() {
        assert_eq!(compare(&mut Differences::default(), &[7, 8], &[]), ["nodes 1, 2"]);
        assert_eq!(compare(&mut Differences::default(), &[7, 7, 8], &[]), ["nodes 1, 2, 3"]);
    }
}
