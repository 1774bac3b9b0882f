//! Types with which members detect that a node's data directory was rolled back to a disk snapshot or an old
//! copy.
//!
//! A data directory only ever moves forward. Each node counts its starts in its directory, and reports to the
//! other members how far its log and vote are on disk. They remember that position. If the node later starts
//! at an earlier position, its directory has lost acknowledged entries or a vote.
//!
//! # Invariants
//!
//! Members only remember positions that survive a power cut. A node reports only what it has synced.
//! Uncommitted entries never count, because another leader may truncate them.

use aspen_model::ClusterVersion;
use serde::{Deserialize, Serialize};

use crate::types::{LogId, Vote};

/// The durable position of a node's log and vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DurablePosition {
    /// The entry up to which the node's log is on disk.
    pub log: Option<LogId>,
    /// The last vote.
    pub vote: Option<Vote>,
}

impl DurablePosition {
    /// Merges this position with the newer report `now`. The result has the vote of `now`. It also has the
    /// log position of `now`, unless the one in `self` has both a greater log ID and a higher index.
    #[must_use]
    pub fn or_further(self, now: Self) -> Self {
        // Comparing log IDs is not enough, because they order by term first. An entry that was truncated may
        // have a later term than the last entry of the longer log that replaced it.
        let index = |log: Option<LogId>| log.map(|it| it.index);
        let is_further = self.log > now.log && index(self.log) > index(now.log);
        Self { log: if is_further { self.log } else { now.log }, vote: now.vote }
    }

    /// Whether this position's log or vote is behind that of the earlier position `before`.
    pub fn lacks(&self, before: &Self) -> bool {
        // A log is also behind if its last entry has a lower term, because that term never decreases.
        // Comparing indexes alone would miss an old copy that is long enough only because of uncommitted
        // entries, which a later leader replaced with fewer entries.
        let is_behind = |own: LogId, before: LogId| {
            own.index < before.index || own.leader_id.term < before.leader_id.term
        };
        let lacks_entries =
            before.log.is_some_and(|before| self.log.is_none_or(|own| is_behind(own, before)));
        lacks_entries || self.vote < before.vote
    }
}

/// Identifies one run of a node, from its start to its exit, and the data directory that it runs on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Identifies the data directory. It is a random number that was generated when the directory was
    /// created.
    pub incarnation: u64,
    /// How often the node was started on this data directory, including this start.
    pub starts: u64,
    /// The boot ID, a random number that was generated when the process started.
    pub boot: u64,
    /// The newest cluster version that the process's build supports.
    pub supports: ClusterVersion,
    /// How far the node's log and vote are on disk. In the copy of this struct that another member stores, it
    /// is the furthest position that the process has reported to that member.
    pub reached: DurablePosition,
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;

    use super::*;
    use crate::types::TypeConfig;

    fn reached(term: u64, index: u64) -> DurablePosition {
        DurablePosition {
            log: Some(openraft::testing::log_id::<TypeConfig>(term, NodeId(1), index)),
            vote: None,
        }
    }

    #[test]
    fn a_truncated_end_of_a_later_term_does_not_hide_the_longer_log_that_replaced_it() {
        let (found, now) = (reached(3, 10), reached(2, 12));
        assert_eq!(found.or_further(now), now);
        assert_eq!(found.or_further(reached(2, 8)), found);
    }
}
