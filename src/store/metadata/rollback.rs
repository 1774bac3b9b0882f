//! How far a data directory has got, by which members detect that it was rolled back to a snapshot or to an old copy.
//!
//! A data directory only ever moves forward. So each node counts its starts in its own, and says to the other
//! members how far its log and its vote have got on disk. They remember it. A process that begins with less than
//! that runs on a directory which has lost acknowledged entries or a vote.
//!
//! # Invariants
//! Nothing is remembered of a node that could be gone after a power cut: what it says was synced before, and
//! entries that are not committed, which another leader may truncate, never count.

use aspen_model::ClusterVersion;
use serde::{Deserialize, Serialize};

use crate::types::{LogId, Vote};

/// How far a node has got on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// An entry of the log, which has all entries before it as well.
    pub log: Option<LogId>,
    /// The last vote.
    pub vote: Option<Vote>,
}

impl Reached {
    /// This progress, or that of the log by now if it is further.
    #[must_use]
    pub fn or_further(self, now: Self) -> Self {
        // An end that was truncated may have a later term than the longer log that has replaced it.
        let index = |log: Option<LogId>| log.map(|it| it.index);
        let is_further = self.log > now.log && index(self.log) > index(now.log);
        Self { log: if is_further { self.log } else { now.log }, vote: now.vote }
    }

    /// Whether this log or vote is behind `before`.
    pub fn lacks(&self, before: &Self) -> bool {
        // The term of the last entry never falls either. It tells of a log whose end was not committed, and was
        // truncated and replaced by fewer entries.
        let is_behind = |own: LogId, before: LogId| {
            own.index < before.index || own.leader_id.term < before.leader_id.term
        };
        let lacks_entries =
            before.log.is_some_and(|before| self.log.is_none_or(|own| is_behind(own, before)));
        lacks_entries || self.vote < before.vote
    }
}

/// A process of a node, and its data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Drawn when the data directory was made.
    pub incarnation: u64,
    /// How often the node was started on it, this time included.
    pub starts: u64,
    /// Drawn when the process started.
    pub boot: u64,
    /// The newest cluster version that its program supports.
    pub supports: ClusterVersion,
    /// How far the node had got when the process started or, where others remember it, what it has said since.
    pub reached: Reached,
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;

    use super::*;
    use crate::types::TypeConfig;

    fn reached(term: u64, index: u64) -> Reached {
        Reached { log: Some(openraft::testing::log_id::<TypeConfig>(term, NodeId(1), index)), vote: None }
    }

    #[test]
    fn a_truncated_end_of_a_later_term_does_not_hide_the_longer_log_that_replaced_it() {
        let (found, now) = (reached(3, 10), reached(2, 12));
        assert_eq!(found.or_further(now), now);
        assert_eq!(found.or_further(reached(2, 8)), found);
    }
}
