//! Tells a new leader at once how far the logs of its voters match its own.
//!
//! If a voter lacks some of the leader's last entries, openraft finds the end of its log by a binary search. Each step takes a
//! round trip, and nothing is committed meanwhile. A vote names the voter's last entry, so the steps below that entry are
//! answered here.
//!
//! # Invariants
//! - Only entries of earlier terms are answered here, and Raft never commits by those.
//! - A voter has flushed its entries, because its vote reached the disk after them.
//! - A vote counts only for a replication that began before the leader's first commit. After that, another node may have
//!   taken the voter's ID.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use aspen_model::NodeId;
use aspen_store::types::{LogId, TypeConfig, Vote};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};

/// For each node that has voted for this one: the vote, and the last entry that both have.
#[derive(Debug, Default)]
pub(super) struct VoterLogs(Mutex<BTreeMap<NodeId, (Vote, LogId)>>);

impl VoterLogs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Vote, LogId)>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

/// What one client of the network knows about the log of its target.
pub(super) struct VoterLog {
    all: Arc<VoterLogs>,
    voter: NodeId,
    began_before_first_commit: Option<bool>,
}

impl VoterLog {
    pub(super) fn new(all: Arc<VoterLogs>, voter: NodeId) -> Self {
        Self { all, voter, began_before_first_commit: None }
    }

    pub(super) fn note_vote(&self, request: &VoteRequest<TypeConfig>, response: &VoteResponse<TypeConfig>) {
        let Some((own, last)) = request.last_log_id.zip(response.last_log_id) else { return };
        // Of two logs that end with entries of the same leader, the shorter one is a prefix of the longer one.
        let is_prefix = last.committed_leader_id() == own.committed_leader_id() && last <= own;
        if response.vote_granted && response.vote == request.vote && is_prefix {
            self.all.lock().insert(self.voter, (request.vote, last));
        }
    }

    /// The last of the request's entries that the voter is known to have, if there is any.
    pub(super) fn matching(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let leader = request.vote.leader_id();
        let has_committed = request.leader_commit.is_some_and(|last| last.committed_leader_id() == leader);
        if !*self.began_before_first_commit.get_or_insert(!has_committed) {
            return None;
        }
        let (vote, last) = *self.all.lock().get(&self.voter)?;
        let sent = request.entries.last()?.log_id;
        (vote.leader_id() == leader && request.prev_log_id < Some(last)).then(|| sent.min(last))
    }
}

#[cfg(test)]
mod tests {
    use aspen_store::types::Entry;
    use openraft::entry::RaftEntry;
    use openraft::testing::log_id;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        log_id::<TypeConfig>(term, NodeId(1), index)
    }

    /// Node 1, whose log ends at index 100 of term 2, has asked node 2 for its vote in term 3.
    fn voted(last: LogId, is_granted: bool) -> VoterLog {
        let (log, vote) = (VoterLog::new(Arc::default(), NodeId(2)), Vote::new(3, NodeId(1)));
        log.note_vote(
            &VoteRequest::new(vote, Some(id(2, 100))),
            &VoteResponse::new(vote, Some(last), is_granted),
        );
        log
    }

    fn probe(term: u64, prev: u64, last: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(term, NodeId(1)),
            prev_log_id: Some(id(2, prev)),
            leader_commit: Some(id(2, 80)),
            entries: (prev + 1..=last).map(|index| Entry::new_blank(id(2, index))).collect(),
        }
    }

    #[test]
    fn probes_are_answered_up_to_the_last_entry_of_the_voter() {
        let mut log = voted(id(2, 90), true);
        let answers = [(50, 60), (80, 100), (90, 100), (50, 50)]
            .map(|(prev, last)| log.matching(&probe(3, prev, last)));
        assert_eq!(answers, [Some(id(2, 60)), Some(id(2, 90)), None, None]);
    }

    #[test]
    fn a_refusal_a_diverging_log_and_another_term_answer_nothing() {
        assert_eq!(voted(id(2, 90), false).matching(&probe(3, 50, 60)), None);
        assert_eq!(voted(id(1, 90), true).matching(&probe(3, 50, 60)), None);
        assert_eq!(voted(id(2, 90), true).matching(&probe(4, 50, 60)), None);
    }

    #[test]
    fn a_replication_that_begins_after_the_first_commit_asks_its_target() {
        let late = AppendEntriesRequest { leader_commit: Some(id(3, 101)), ..probe(3, 50, 60) };
        assert_eq!(voted(id(2, 90), true).matching(&late), None);
        let mut early = voted(id(2, 90), true);
        early.matching(&probe(3, 40, 50));
        assert_eq!(early.matching(&late), Some(id(2, 60)));
    }
}
