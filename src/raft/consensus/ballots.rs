//! Records how the voters answered this node's campaign, so that a log message can name the cause of a failed
//! election.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_store::types::{TypeConfig, Vote};
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

/// The least time between two warnings about failed elections. A warning is not repeated while its cause
/// stays the same.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Each voter's latest answer to this node's vote or pre-vote requests, since this node last had a leader.
/// Used to log why an election fails.
#[derive(Debug, Default)]
pub(super) struct Ballots {
    began: Option<Instant>,
    answers: BTreeMap<NodeId, String>,
    /// The vote that this node has asked others to grant, while it is a candidate. It is cleared when the
    /// node next saves any vote to disk.
    candidacy: Option<Vote>,
    last_save: Duration,
    warned: Option<(String, Instant)>,
}

impl Ballots {
    pub(super) fn note_request(&mut self, voter: NodeId, request: &VoteRequest<TypeConfig>) {
        self.candidacy = Some(request.vote);
        self.note_answer(voter, request, None);
    }

    /// Records how `voter` answered a vote or pre-vote request. A `response` of `None` means that it has not
    /// answered.
    pub(super) fn note_answer(
        &mut self,
        voter: NodeId,
        request: &VoteRequest<TypeConfig>,
        response: Option<&VoteResponse<TypeConfig>>,
    ) {
        let answer = match response {
            None => "does not answer".to_owned(),
            Some(response) if response.vote_granted => "agrees".to_owned(),
            Some(response) if response.last_log_id > request.last_log_id => "has a newer log".to_owned(),
            Some(VoteResponse { vote, .. }) if vote.is_committed() => {
                format!("still takes node {} for the leader", vote.leader_id().node_id)
            }
            Some(_) => "takes part in another election".to_owned(),
        };
        self.began.get_or_insert_with(Instant::now);
        self.answers.insert(voter, answer);
    }

    pub(super) fn note_saved(&mut self, vote: &Vote, took: Duration) {
        let next = vote.leader_id();
        let save_ms = std::mem::replace(&mut self.last_save, took).as_millis();
        if let Some(lost) = self.candidacy.take().filter(|own| own.leader_id() != next) {
            tracing::info!(
                "the election of this node in term {} failed, because node {} campaigned in term {} before a majority had agreed: {}. Saving the vote took {save_ms} ms",
                lost.leader_id().term,
                next.node_id,
                next.term,
                self.causes()
            );
        }
        if vote.is_committed() {
            *self = Self::default();
        }
    }

    /// Returns the voters' answers as text, if it is time to warn that this node's campaign keeps failing.
    /// All of these must hold:
    ///
    /// - The campaign has lasted at least `after`.
    /// - The answers differ from those in the last warning.
    /// - `WARNING_INTERVAL` has passed since that warning.
    ///
    /// `last_heard` is the time since a leader's last message. If that message came during the campaign, this
    /// forgets the answers and returns `None`.
    pub(super) fn lasting_failure(
        &mut self,
        after: Duration,
        last_heard: Option<Duration>,
        now: Instant,
    ) -> Option<String> {
        let lasted = now - self.began?;
        if last_heard.is_some_and(|unheard| unheard < lasted) {
            *self = Self::default();
            return None;
        }
        let causes = self.causes();
        let is_new =
            self.warned.as_ref().is_none_or(|(said, at)| *said != causes && now - *at >= WARNING_INTERVAL);
        (lasted >= after && is_new).then(|| self.warned.insert((causes, now)).0.clone())
    }

    fn causes(&self) -> String {
        self.answers
            .iter()
            .map(|(voter, answer)| format!("node {voter} {answer}"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;

    use super::*;

    #[test]
    fn a_lasting_failure_is_reported_once_for_each_cause_until_a_leader_is_heard() {
        let (mut ballots, second) = (Ballots::default(), Duration::from_secs(1));
        let request = VoteRequest::new(Vote::new(2, NodeId(1)), None);
        let newer = VoteResponse::new(request.vote, Some(log_id::<TypeConfig>(1, NodeId(2), 5)), false);
        ballots.note_answer(NodeId(2), &request, Some(&newer));
        ballots.note_answer(NodeId(3), &request, None);
        let began = ballots.began.unwrap();
        let at =
            |ballots: &mut Ballots, seconds| ballots.lasting_failure(second, None, began + second * seconds);
        assert_eq!(at(&mut ballots, 0), None);
        assert_eq!(at(&mut ballots, 1).unwrap(), "node 2 has a newer log, node 3 does not answer");
        assert_eq!(at(&mut ballots, 20), None);
        ballots.note_answer(NodeId(2), &request, None);
        assert_eq!(at(&mut ballots, 21).unwrap(), "node 2 does not answer, node 3 does not answer");
        ballots.note_answer(NodeId(2), &request, Some(&newer));
        assert_eq!(ballots.lasting_failure(second, Some(second), began + second * 40), None);
    }
}
