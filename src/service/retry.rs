//! Decides whether a request to the leader can safely be retried, based on how the last attempt ended.

use std::time::Duration;

use aspen_model::{ClusterError, KvError, limits};
use tokio::time::Instant;

use crate::REQUEST_RETRY_INTERVAL_MS;

/// How long a membership change is retried while another change is in progress. For example, an operator may
/// promote a new member as soon as it serves. The leader may then need another moment to see that it has
/// caught up, and to finish adding it.
const OTHER_CHANGE_TIMEOUT_MS: u64 = 2_000;

/// Pause before a membership change is retried while another is in progress. It is longer than the usual
/// retry pause, because each attempt is logged and may connect to a new member.
const OTHER_CHANGE_RETRY_INTERVAL_MS: u64 = 400;

/// The outcome of one attempt to send a request to the leader, which determines whether the request can
/// safely be retried.
#[derive(Debug)]
pub(crate) enum Attempt<T> {
    /// The request got a final answer, which may be an error.
    Done(Result<T, ClusterError>),
    /// The request has certainly had no effect, so it is safe to send again.
    NotDelivered(String),
    /// The request got no answer. It may have taken effect, or may still do so.
    Unknown(String),
}

impl<T> Attempt<T> {
    /// Classifies an error from another node or from Raft: the outcome is unknown, the request can be
    /// retried, or the error is final.
    pub(super) fn of_refusal(error: ClusterError) -> Self {
        match error {
            ClusterError::Kv(KvError::OutcomeUnknown { .. }) => Self::Unknown(error.to_string()),
            // The last attempt's reason becomes part of a new `NoQuorum`, whose message would otherwise
            // appear twice.
            ClusterError::Kv(KvError::NoQuorum { reason, .. }) => Self::NotDelivered(reason),
            ClusterError::Kv(ref kv) if kv.is_transient() => Self::NotDelivered(error.to_string()),
            other => Self::Done(Err(other)),
        }
    }

    pub(super) fn map<U>(self, f: impl FnOnce(T) -> U) -> Attempt<U> {
        match self {
            Self::Done(result) => Attempt::Done(result.map(f)),
            Self::NotDelivered(reason) => Attempt::NotDelivered(reason),
            Self::Unknown(reason) => Attempt::Unknown(reason),
        }
    }

    /// Converts the last attempt into the request's final result. An undelivered request becomes `NoQuorum`,
    /// and an unanswered one becomes `OutcomeUnknown`.
    pub(super) fn into_result(self, waited_ms: u64) -> Result<T, ClusterError> {
        match self {
            Self::Done(result) => result,
            Self::NotDelivered(reason) => Err(KvError::NoQuorum { waited_ms: 0, reason }.into()),
            Self::Unknown(_) => Err(KvError::OutcomeUnknown { waited_ms }.into()),
        }
    }
}

/// Tracks the attempts of one request until its timeout. If no attempt reaches a leader for
/// [`limits::REQUEST_TIMEOUT_MS`], the request fails, even if its own timeout is longer.
pub(super) struct Retry {
    bound_ms: u64,
    ends_at: Instant,
    /// Since when all attempts have failed to reach a leader. It is `None` if the last attempt may have
    /// reached one.
    undelivered_since: Option<Instant>,
    /// Whether an earlier attempt got no answer, so that it may have taken effect.
    unknown: bool,
}

impl Retry {
    pub(super) fn within_ms(bound_ms: u64) -> Self {
        let ends_at = Instant::now() + Duration::from_millis(bound_ms);
        Self { bound_ms, ends_at, undelivered_since: None, unknown: false }
    }

    pub(super) fn left_ms(&self) -> u64 {
        let left = self.ends_at.saturating_duration_since(Instant::now());
        u64::try_from(left.as_millis()).expect("the bound is some seconds").max(1)
    }

    /// Handles the outcome of an attempt. Returns the answer, or pauses and returns `None` if the caller
    /// should try again.
    pub(super) async fn settle<T>(
        &mut self,
        attempt: Attempt<T>,
        repeatable: bool,
    ) -> Result<Option<T>, ClusterError> {
        let undelivered_since = self.undelivered_since.take();
        let pause = Duration::from_millis(match attempt {
            Attempt::Done(Err(ClusterError::ChangeInProgress)) => OTHER_CHANGE_RETRY_INTERVAL_MS,
            _ => REQUEST_RETRY_INTERVAL_MS,
        });
        let reason = match attempt {
            // The change in progress may be an earlier attempt of this request, so try again until it has
            // ended.
            Attempt::Done(Err(error @ ClusterError::ChangeInProgress)) if self.unknown => error.to_string(),
            Attempt::Done(Err(error @ ClusterError::ChangeInProgress)) if self.awaits_other_change() => {
                error.to_string()
            }
            Attempt::Done(Err(error)) => return Err(self.refusal(error)),
            Attempt::Done(Ok(answer)) => return Ok(Some(answer)),
            Attempt::NotDelivered(reason) => {
                self.undelivered_since = undelivered_since.or_else(|| Some(Instant::now()));
                reason
            }
            Attempt::Unknown(reason) if repeatable => {
                self.unknown = true;
                reason
            }
            Attempt::Unknown(reason) => {
                tracing::debug!("a request is not tried again: {reason}");
                return Err(self.outcome_unknown());
            }
        };
        let patience_ms = self.bound_ms.min(limits::REQUEST_TIMEOUT_MS);
        let gives_up_at = self.undelivered_since.map(|since| since + Duration::from_millis(patience_ms));
        if Instant::now() + pause >= gives_up_at.map_or(self.ends_at, |at| at.min(self.ends_at)) {
            let no_quorum = KvError::NoQuorum { waited_ms: patience_ms, reason };
            return Err(if self.unknown { self.outcome_unknown() } else { no_quorum.into() });
        }
        tokio::time::sleep(pause).await;
        Ok(None)
    }

    fn awaits_other_change(&self) -> bool {
        let left_ms = self.left_ms();
        left_ms > OTHER_CHANGE_TIMEOUT_MS && self.bound_ms.saturating_sub(left_ms) < OTHER_CHANGE_TIMEOUT_MS
    }

    /// Returns the error for the client after the last attempt was refused with `error`. Normally that is
    /// `error` itself. It is `OutcomeUnknown` if an earlier attempt may have taken effect, and `error` does
    /// not rule that out.
    pub(super) fn refusal(&self, error: ClusterError) -> ClusterError {
        // Decide whether this error leaves open that an earlier attempt was applied. The errors below do,
        // because their cause may have arisen only after that attempt. For example, the session was
        // forgotten, the disk filled up, or permissions changed. Or a node was removed, refused or stopped,
        // or a leader with an older build was elected.
        let is_transient = matches!(&error, ClusterError::Kv(error) if error.is_transient());
        let says_nothing_of_earlier_ones = is_transient
            || matches!(
                error,
                ClusterError::UnknownNode { .. }
                    | ClusterError::Unreachable { .. }
                    | ClusterError::QuorumAtStake { .. }
                    | ClusterError::Kv(
                        KvError::SessionExpired { .. }
                            | KvError::DiskFull { .. }
                            | KvError::DeletesTooMuch { .. }
                            | KvError::NoSuchRestore { .. }
                            | KvError::Storage { .. }
                            | KvError::LeaderVersion { .. }
                            | KvError::Auth(aspen_model::AuthError::Outdated)
                    )
            );
        if self.unknown && says_nothing_of_earlier_ones { self.outcome_unknown() } else { error }
    }

    /// Returns the error for a request that is not attempted again because its caller was cancelled. It is
    /// `OutcomeUnknown` if an earlier attempt may have taken effect, and `Stopping` otherwise.
    pub(super) fn abandoned(&self) -> ClusterError {
        self.refusal(KvError::Stopping { reason: "the request was cancelled".to_owned() }.into())
    }

    fn outcome_unknown(&self) -> ClusterError {
        let waited_ms = self.bound_ms.saturating_sub(self.left_ms());
        KvError::OutcomeUnknown { waited_ms }.into()
    }
}

#[cfg(test)]
mod tests {
    use aspen_model::NodeId;

    use super::*;

    fn unknown() -> Attempt<()> {
        Attempt::Unknown("cut off".to_owned())
    }

    #[test]
    fn a_missing_quorum_that_is_passed_on_is_stated_once() {
        let error = || ClusterError::Kv(KvError::NoQuorum { waited_ms: 0, reason: "cut off".to_owned() });
        assert_eq!(Attempt::<()>::of_refusal(error()).into_result(0), Err(error()));
    }

    #[tokio::test]
    async fn a_write_that_must_not_be_repeated_ends_with_its_first_unknown_outcome() {
        let mut retry = Retry::within_ms(1_000);
        let error = retry.settle(unknown(), false).await.unwrap_err();
        assert_eq!(error.code(), "outcome_unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_may_have_taken_effect_never_ends_as_a_clean_failure() {
        let mut retry = Retry::within_ms(50);
        assert_eq!(retry.settle(unknown(), true).await, Ok(None));
        let error = loop {
            match retry.settle::<()>(Attempt::NotDelivered("no leader".to_owned()), true).await {
                Ok(answer) => assert_eq!(answer, None),
                Err(error) => break error,
            }
        };
        assert_eq!(error.code(), "outcome_unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn a_forgotten_session_or_an_older_leader_is_no_clean_refusal_once_an_attempt_may_have_taken_effect()
     {
        for error in [
            KvError::SessionExpired { forgotten: aspen_model::Revision(7) },
            KvError::LeaderVersion { node_id: NodeId(2), reason: "it is too new".to_owned() },
        ] {
            let refused = || -> Attempt<()> { Attempt::Done(Err(error.clone().into())) };
            let mut first = Retry::within_ms(1_000);
            assert_eq!(first.settle(refused(), true).await.unwrap_err().code(), error.code());
            let mut second = Retry::within_ms(1_000);
            assert_eq!(second.settle(unknown(), true).await, Ok(None));
            assert_eq!(second.settle(refused(), true).await.unwrap_err().code(), "outcome_unknown");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_failure_of_a_node_leaves_the_outcome_of_an_unanswered_attempt_unknown() {
        let (node_id, reason) = (NodeId(2), String::new);
        for error in [
            ClusterError::Unreachable { node_id, reason: reason() },
            ClusterError::QuorumAtStake { voters: [node_id].into(), silent: [node_id].into(), needed: 1 },
            KvError::MemberRefused { node_id, reason: reason() }.into(),
            KvError::Removed { node_id }.into(),
            KvError::Stopping { reason: reason() }.into(),
            KvError::Storage { reason: reason() }.into(),
            KvError::NotInitialized.into(),
        ] {
            let mut retry = Retry::within_ms(1_000);
            assert_eq!(retry.refusal(error.clone()), error);
            assert_eq!(retry.settle(unknown(), true).await, Ok(None));
            assert_eq!(retry.refusal(error.clone()).code(), "outcome_unknown", "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_that_an_earlier_attempt_may_have_made_is_not_refused_for_what_that_one_did() {
        let gone = || -> Attempt<()> { Attempt::Done(Err(ClusterError::UnknownNode { node_id: NodeId(3) })) };
        let busy = || -> Attempt<()> { Attempt::Done(Err(ClusterError::ChangeInProgress)) };
        let mut first = Retry::within_ms(1_000);
        assert_eq!(first.settle(gone(), true).await.unwrap_err().code(), "unknown_node");
        assert_eq!(first.settle(busy(), true).await.unwrap_err().code(), "change_in_progress");
        let mut second = Retry::within_ms(1_000);
        assert_eq!(second.settle(unknown(), true).await, Ok(None));
        assert_eq!(second.settle(busy(), true).await, Ok(None), "it waits for its own");
        assert_eq!(second.settle(gone(), true).await.unwrap_err().code(), "outcome_unknown");
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_refused_only_if_another_one_stays_in_progress() {
        let (mut retry, began) = (Retry::within_ms(limits::MEMBERSHIP_TIMEOUT_MS), Instant::now());
        let refusal = loop {
            match retry.settle::<()>(Attempt::Done(Err(ClusterError::ChangeInProgress)), true).await {
                Ok(answer) => assert_eq!(answer, None),
                Err(refusal) => break refusal,
            }
        };
        assert_eq!(refusal, ClusterError::ChangeInProgress);
        assert_eq!(began.elapsed().as_secs(), OTHER_CHANGE_TIMEOUT_MS / 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_members_waits_no_longer_for_a_leader_than_a_write() {
        let mut retry = Retry::within_ms(limits::MEMBERSHIP_TIMEOUT_MS);
        let began = Instant::now();
        let error = loop {
            match retry.settle::<()>(Attempt::NotDelivered("no leader".to_owned()), true).await {
                Ok(answer) => assert_eq!(answer, None),
                Err(error) => break error,
            }
        };
        let waited_ms = limits::REQUEST_TIMEOUT_MS;
        let expected = KvError::NoQuorum { waited_ms, reason: "no leader".to_owned() };
        assert_eq!(error, ClusterError::Kv(expected));
        assert!(began.elapsed() <= Duration::from_millis(waited_ms));
        // A leader that was found has all of the time that is left.
        assert!(retry.left_ms() > limits::MEMBERSHIP_TIMEOUT_MS - 2 * waited_ms);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_never_reached_a_leader_ends_as_no_quorum_within_its_bound() {
        let mut retry = Retry::within_ms(200);
        let started = Instant::now();
        let error = loop {
            match retry.settle::<()>(Attempt::NotDelivered("no leader".to_owned()), false).await {
                Ok(answer) => assert_eq!(answer, None),
                Err(error) => break error,
            }
        };
        assert_eq!(error.code(), "no_quorum");
        assert!(started.elapsed() <= Duration::from_millis(200));
    }
}
