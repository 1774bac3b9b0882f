//! Checks that a leader's entries continue this node's log. A follower checks this before it accepts entries
//! or a snapshot.
//!
//! Raft assumes that two entries with the same log ID are identical. A leader that was rolled back breaks
//! that assumption. So from cluster version 5 on, the follower asks the leader to compare the running hashes
//! of their logs. The formats of the question and the reply must stay stable.

use aspen_store::integrity::log_lineage::{Position, Relation};
use aspen_store::metadata::rollback::DurablePosition;
use aspen_store::types::{LogId, Vote};
use serde::{Deserialize, Serialize};

/// A follower's request that its leader look up these log entries in its own history, to check that their
/// logs agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    /// The last entry that the follower knows to be committed.
    pub committed: Position,
    /// A sample of the follower's uncommitted entries: the last one that each leader wrote.
    pub tail: Vec<Position>,
}

/// The leader's answer to a follower's `Question`: which of the follower's log entries the leader has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The answering node's vote, which has not changed during the comparison.
    pub vote: Vote,
    /// Whether the answering node is the leader. A candidate answers too, so that its first entries as leader
    /// need not wait for a comparison.
    pub leads: bool,
    /// The answering node's last committed entry.
    pub committed: Option<Position>,
    /// For each entry in the question, whether the leader's history has it. The first element is for
    /// `Question::committed`, and the others are for `Question::tail`, in order.
    pub relations: Vec<Relation>,
    /// For each entry of `Question::tail` that the leader lacks, the leader's last entry before it. The
    /// follower compares these with its own log.
    pub shorter: Vec<Position>,
}

/// The result of comparing a follower's log with its leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The leader's log continues the follower's, so its messages may reach Raft.
    Same,
    /// The comparison proves nothing, for example because the leader has changed meanwhile.
    Inconclusive,
    /// The leader's data directory was rolled back: the leader lacks entries that it wrote itself. It has not
    /// yet committed other entries at their indexes.
    LeaderRolledBack,
    /// The follower holds entries that may have been acknowledged to clients, and the cluster has gone on
    /// without them.
    Diverged,
}

/// The result of a follower's lookup, in its own history, of the log entries that the leader's `Reply` names.
#[derive(Clone, Copy, Debug)]
pub struct Checked {
    /// An entry from the leader's [`Reply::shorter`] for which the follower has the same log ID but a
    /// different hash. Such an entry shows that the two logs conflict.
    pub twin: Option<LogId>,
    /// Whether the follower's history has the leader's last committed entry, [`Reply::committed`].
    pub has_leaders_commits: bool,
}

/// Decides whether the follower may accept entries from the leader or candidate with `vote`, given that
/// node's `reply` to `question`.
pub fn decide(vote: &Vote, question: &Question, reply: &Reply, checked: Checked) -> Outcome {
    let leader = vote.leader_id();
    if reply.vote.leader_id() != leader || reply.relations.len() != question.tail.len() + 1 {
        return Outcome::Inconclusive;
    }
    let committed = (reply.relations[0] != Relation::Contains).then_some(question.committed.log_id);
    // A leader may lack an earlier leader's uncommitted entries: Raft then truncates them on the follower. It
    // is a conflict only if the leader lacks an entry that it wrote itself, or has the same log ID with a
    // different hash.
    let tail = question.tail.iter().zip(&reply.relations[1..]).find(|(position, relation)| match relation {
        Relation::Contains => false,
        Relation::Lacks => position.log_id.leader_id == *leader,
        Relation::Twin => true,
    });
    match committed.or(tail.map(|(position, _)| position.log_id)).or(checked.twin) {
        None => Outcome::Same,
        Some(_) if !reply.leads => Outcome::Inconclusive,
        Some(lost) if lost.leader_id == *leader && checked.has_leaders_commits => Outcome::LeaderRolledBack,
        Some(_) => Outcome::Diverged,
    }
}

/// Whether a leader's message shows that the leader lacks this node's last committed entry, `own.log`. `ids`
/// are the log IDs in the message, and `vote` is its vote. The check uses no hash, and so works at every
/// cluster version.
pub fn is_contradicted(own: &DurablePosition, vote: &Vote, mut ids: impl Iterator<Item = LogId>) -> bool {
    // A message with an older vote proves nothing, because a deposed leader may well have other entries.
    let Some(committed) = own.log.filter(|_| Some(*vote) >= own.vote) else { return false };
    ids.any(|id| are_of_two_logs(id, committed))
}

/// Whether the two entries must come from different logs. Within one log, log IDs sort in the same order as
/// their indexes, so a pair that sorts differently cannot share a log.
pub(super) fn are_of_two_logs(one: LogId, other: LogId) -> bool {
    one.cmp(&other) != one.index.cmp(&other.index)
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;

    use super::Outcome::{Diverged, Inconclusive, LeaderRolledBack, Same};
    use super::Relation::{Contains, Lacks, Twin};
    use super::*;
    use crate::lineage::participation::tests::entry;

    /// The follower has committed entry 10 of term 2, and has entry 12 of term 3.
    fn outcome(term: u64, relations: [Relation; 2], has_leaders_commits: bool) -> Outcome {
        let vote = Vote::new_committed(term, NodeId(1));
        let question = Question { committed: entry(2, 10).into(), tail: vec![entry(3, 12).into()] };
        let reply =
            Reply { vote, leads: true, committed: None, relations: relations.into(), shorter: Vec::new() };
        let checked = Checked { twin: None, has_leaders_commits };
        let deposed = decide(&vote, &question, &Reply { leads: false, ..reply.clone() }, checked);
        assert!(matches!(deposed, Same | Inconclusive), "only a leader's word stops a node");
        decide(&vote, &question, &reply, checked)
    }

    #[test]
    fn only_an_uncommitted_entry_of_an_earlier_leader_may_be_missing() {
        assert_eq!(outcome(4, [Contains, Lacks], false), Same);
        assert_eq!(outcome(4, [Contains, Twin], true), Diverged);
        assert_eq!(outcome(4, [Lacks, Lacks], true), Diverged);
        assert_eq!(outcome(3, [Contains, Lacks], true), LeaderRolledBack);
        assert_eq!(outcome(3, [Contains, Twin], false), Diverged, "the cluster has committed the twin");
    }

    #[test]
    fn only_a_current_leader_without_the_committed_entry_contradicts_it() {
        let own = DurablePosition { log: Some(entry(2, 10)), vote: Some(Vote::new(4, NodeId(1))) };
        let contradicts = |leads_in, term, index| {
            is_contradicted(&own, &Vote::new_committed(leads_in, NodeId(1)), [entry(term, index)].into_iter())
        };
        for (term, index) in [(1, 5), (2, 9), (2, 10), (2, 11), (4, 11)] {
            assert!(!contradicts(4, term, index), "{term} {index}");
        }
        for (term, index) in [(3, 5), (3, 10), (1, 10), (1, 11)] {
            assert!(contradicts(4, term, index) && !contradicts(3, term, index), "{term} {index}");
        }
    }
}
