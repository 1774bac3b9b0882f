//! Detects a data directory that was rolled back to a snapshot of its machine or to an old copy.
//!
//! A data directory only ever moves forward. So each node counts its starts in its own, and says to the other
//! members how far its log and its vote have got on disk. They remember it. A process that begins with less than
//! that runs on a directory which has lost acknowledged entries or a vote.
//!
//! # Invariants
//! Nothing is remembered of a node that could be gone after a power cut: what it says was synced before, and
//! entries that are not committed, which another leader may truncate, never count.

use aspen_model::ClusterVersion;
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};

use crate::types::{LogId, TypeConfig, Vote};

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
        Self { log: self.log.max(now.log), vote: now.vote }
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

    /// Whether a leader's request shows that its log lacks this node's entry, which must be a committed one. Raft rules that
    /// out, unless a member has forgotten what it acknowledged. openraft would go on with two different states.
    pub fn is_contradicted_by(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        // A deposed leader may well have other entries.
        let Some(own) = self.log.filter(|_| Some(request.vote) >= self.vote) else { return false };
        let mut ids = request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id);
        // Within one log, ids have the same order as their indexes.
        ids.any(|id| id.cmp(&own) != id.index.cmp(&own.index))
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

impl Process {
    /// Whether a later process runs on a copy from before this one started. Restarts let such a copy catch up in the number
    /// of starts, but its `boots`, the newest first, lack the number that this process drew.
    pub fn is_forgotten_by(&self, next: &Self, boots: &[u64]) -> bool {
        let starts_ago = next.starts.checked_sub(self.starts).and_then(|ago| usize::try_from(ago).ok());
        let then = starts_ago.and_then(|ago| boots.get(ago));
        next.incarnation == self.incarnation && then.is_some_and(|boot| *boot != self.boot)
    }

    /// Takes a process of the same node for its newest one, and keeps what the node had reached before. Returns
    /// false, and keeps all as it is, if that process runs on a data directory that was rolled back: behind this one,
    /// or behind a committed entry that the node has acknowledged.
    pub fn accept_restart(&mut self, next: Self, acknowledged: Option<LogId>) -> bool {
        let is_same_directory = next.incarnation == self.incarnation;
        if is_same_directory && next.boot == self.boot {
            // A machine that was set back together with its memory goes on with the same process.
            return !next.reached.lacks(&self.reached);
        }
        let acknowledged = Reached { log: acknowledged, vote: None };
        let is_behind = next.starts <= self.starts
            || next.reached.lacks(&self.reached)
            || next.reached.lacks(&acknowledged);
        if is_same_directory && is_behind {
            return false;
        }
        // The end of the log at a start need not be committed.
        let log = self.reached.log.filter(|_| is_same_directory);
        *self = Self { reached: Reached { log, ..next.reached }, ..next };
        true
    }

    /// Notes how far this process has got since, and returns the furthest that it has said. A process that has less than
    /// that runs on a machine which was set back together with its memory.
    pub fn advance(&mut self, reached: Reached) -> Reached {
        if !reached.lacks(&self.reached) {
            self.reached = reached;
        }
        self.reached
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;
    use openraft::alias::LeaderIdOf;

    use super::*;

    fn reached(term: u64, index: u64, voted_in: u64) -> Reached {
        let leader_id = LeaderIdOf::<TypeConfig> { term, node_id: NodeId(1) };
        Reached { log: Some(LogId { leader_id, index }), vote: Some(Vote::new(voted_in, NodeId(1))) }
    }

    fn started(starts: u64, reached: Reached) -> Process {
        Process { incarnation: 1, starts, boot: 100 + starts, reached, ..Process::default() }
    }

    /// What is remembered of a node that was started three times and has got to entry 10 of term 2.
    fn remembered() -> Process {
        let mut process = Process::default();
        assert!(process.accept_restart(started(3, reached(2, 8, 2)), None));
        process.advance(reached(2, 10, 2));
        process
    }

    #[test]
    fn next_start_on_the_same_disk_is_believed_whatever_happened_to_uncommitted_entries() {
        for (term, index) in [(2, 10), (2, 50), (3, 11)] {
            let mut process = remembered();
            assert!(process.accept_restart(started(4, reached(term, index, 3)), None));
            assert_eq!(
                process.reached.log,
                reached(2, 10, 0).log,
                "an end that may be truncated does not count"
            );
            assert!(process.accept_restart(started(5, reached(2, 10, 3)), None), "it was truncated");
        }
    }

    #[test]
    fn directory_from_before_the_last_start_is_recognized_though_nothing_was_written_since() {
        let mut process = remembered();
        assert!(!process.accept_restart(Process { boot: 7, ..started(3, reached(2, 10, 2)) }, None));
        assert_eq!(process, remembered());
        assert!(
            process.accept_restart(started(3, reached(2, 12, 2)), None),
            "the remembered process calls again"
        );
        assert_eq!(process, remembered(), "the end of its log may be truncated, and is not remembered");
        assert!(
            !process.accept_restart(started(3, reached(2, 8, 2)), None),
            "its machine was set back together with its memory"
        );
    }

    #[test]
    fn lost_entries_and_lost_votes_are_recognized_within_one_start() {
        for lost in [reached(2, 9, 2), reached(1, 50, 2), reached(2, 10, 1), Reached::default()] {
            let mut process = remembered();
            assert!(!process.accept_restart(started(4, lost), None), "{lost:?}");
            assert!(lost.lacks(&process.advance(lost)), "the machine was set back with its memory: {lost:?}");
            assert_eq!(process, remembered());
        }
    }

    #[test]
    fn committed_entry_that_was_acknowledged_counts_as_well() {
        let acknowledged = reached(2, 20, 2).log;
        assert!(!remembered().accept_restart(started(4, reached(2, 19, 2)), acknowledged));
        assert!(remembered().accept_restart(started(4, reached(2, 20, 2)), acknowledged));
        let mut process = remembered();
        assert!(process.accept_restart(started(3, reached(2, 10, 2)), acknowledged), "the same process");
        let since = reached(2, 11, 2);
        assert_eq!(process.advance(since), since, "it hears later than the leader what is committed");
    }

    #[test]
    fn only_a_current_leader_without_the_committed_entry_contradicts_it() {
        let contradicts = |leads_in, term, index| {
            reached(2, 10, 4).is_contradicted_by(&AppendEntriesRequest {
                vote: Vote::new_committed(leads_in, NodeId(1)),
                prev_log_id: reached(term, index, 0).log,
                entries: Vec::new(),
                leader_commit: None,
            })
        };
        for (term, index) in [(1, 5), (2, 9), (2, 10), (2, 11), (4, 11)] {
            assert!(!contradicts(4, term, index), "{term} {index}");
        }
        for (term, index) in [(3, 5), (3, 10), (1, 10), (1, 11)] {
            assert!(contradicts(4, term, index) && !contradicts(3, term, index), "{term} {index}");
        }
    }

    #[test]
    fn another_data_directory_begins_anew() {
        let mut process = remembered();
        assert!(process.accept_restart(Process { incarnation: 2, ..started(1, Reached::default()) }, None));
        assert_eq!(process.starts, 1);
        assert_eq!(process.reached, Reached::default());
    }
}
