//! Uses vote replies to tell a new leader where each voter's log ends, which saves a round trip and a search.
//!
//! A leader's first append to a voter is a probe, which assumes that the voter has all of the leader's
//! entries. If the voter lacks some, openraft expects a conflict reply with a hint about where the voter's
//! log ends. Without the hint, openraft begins a binary search.
//!
//! Aspen's append reply has no field for that hint, but its vote reply names the voter's last entry. So if
//! that entry shows that the probe would fail, this module returns the conflict and the hint locally, without
//! sending the probe.
//!
//! # Invariants
//!
//! - This module only ever answers with a conflict. Every acknowledgement that counts towards a commit comes
//!   from the voter itself.
//! - This module answers only a leader's first append to a voter, because the voter's log changes after that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use aspen_model::NodeId;
use aspen_store::mutex::lock;
use aspen_store::types::{LogId, TypeConfig, Vote};
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, VoteRequest, VoteResponse};

/// Records where each voter's log ended when it voted for this node. Maps the voter's ID to the granted vote
/// and the voter's last log ID.
#[derive(Debug, Default)]
pub(super) struct VoterLogs(Mutex<BTreeMap<NodeId, (Vote, LogId)>>);

impl VoterLogs {
    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        lock(&self.0).retain(|node_id, _| is_member(*node_id));
    }
}

/// Lets one voter's network client record where that voter's log ends, and predict from that whether the
/// leader's first append will conflict.
pub(super) struct VoterLog {
    all: Arc<VoterLogs>,
    voter: NodeId,
    has_appended: bool,
}

impl VoterLog {
    pub(super) fn new(all: Arc<VoterLogs>, voter: NodeId) -> Self {
        Self { all, voter, has_appended: false }
    }

    pub(super) fn note_vote(&self, request: &VoteRequest<TypeConfig>, response: &VoteResponse<TypeConfig>) {
        let is_granted = response.vote_granted && response.vote == request.vote;
        if let Some(last) = response.last_log_id.filter(|_| is_granted) {
            lock(&self.all.0).insert(self.voter, (request.vote, last));
        }
    }

    /// Predicts whether the voter will reject `request` because its log is too short, judging by its vote
    /// reply. If so, returns that conflict error. Only this leader's first append to the voter is predicted;
    /// later ones return `None`.
    pub(super) fn known_conflict(
        &mut self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<AppendError<TypeConfig>> {
        let leader = request.vote.leader_id();
        // Once the leader has committed an entry, never treat an append as its first. `has_appended` is
        // unreliable by then, because a membership change creates new clients for the same voters.
        let has_committed = request.leader_commit.is_some_and(|last| last.committed_leader_id() == leader);
        let is_heartbeat = request.entries.is_empty();
        if std::mem::replace(&mut self.has_appended, true) || has_committed || is_heartbeat {
            return None;
        }
        let (vote, last) = lock(&self.all.0).remove(&self.voter)?;
        let log_id = request.prev_log_id.filter(|prev| vote.leader_id() == leader && *prev > last)?;
        Some(AppendError::Conflict { log_id, hint: Some(ConflictHint::new(vec![last])) })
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

    fn probe(term: u64) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(term, NodeId(1)),
            prev_log_id: Some(id(2, 100)),
            leader_commit: Some(id(2, 80)),
            entries: vec![Entry::new_blank(id(term, 101))],
        }
    }

    #[test]
    fn only_the_first_probe_of_a_lagging_voter_is_answered_with_its_last_entry() {
        for last in [id(2, 90), id(1, 120)] {
            let mut log = voted(last, true);
            let hint = Some(ConflictHint::new(vec![last]));
            assert_eq!(
                log.known_conflict(&probe(3)),
                Some(AppendError::Conflict { log_id: id(2, 100), hint })
            );
            assert_eq!(log.known_conflict(&probe(3)), None);
        }
    }

    #[test]
    fn a_refusal_a_complete_log_and_another_term_prove_no_conflict() {
        assert_eq!(voted(id(2, 90), false).known_conflict(&probe(3)), None);
        assert_eq!(voted(id(2, 100), true).known_conflict(&probe(3)), None);
        assert_eq!(voted(id(2, 90), true).known_conflict(&probe(4)), None);
    }

    #[test]
    fn a_heartbeat_and_a_replication_that_begins_after_the_first_commit_ask_their_target() {
        let late = AppendEntriesRequest { leader_commit: Some(id(3, 101)), ..probe(3) };
        let heartbeat = AppendEntriesRequest { entries: Vec::new(), ..probe(3) };
        assert_eq!(voted(id(2, 90), true).known_conflict(&late), None);
        assert_eq!(voted(id(2, 90), true).known_conflict(&heartbeat), None);
    }
}
