//! Sends a request to one member after the other until it is answered. If a member names the leader, the leader is asked next.
//! One pass over all addresses is called a round.
//!
//! A request that may have reached a node is sent again only if its [`Repeat`] allows that. Once a write may have reached a
//! node, any failure of it is reported as an unknown outcome.
//!
//! # Invariants
//! - A call ends at its deadline, or earlier if a retry is unlikely to help ([`RetryBudget`]).
//! - Each round asks each address, and each leader that a member names during the round. Between rounds the call pauses, longer
//!   each time.
//! - Only a [`Repeat::Concurrently`] request has several attempts in flight.
//! - A further attempt uses a new connection, unless the member was only busy.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_model::KvError;
use aspen_model::json::ErrorBody;
use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::{Method, StatusCode};
use tokio::time::Instant;

use super::{Call, Deadline, Http, Pool, Repeat, RetryBudget};
use crate::codes::REMOVED;
use crate::retry::{Again, Attempt, RetryDecision, RetryOutlook, judge_membership, judge_stream};
use crate::{Address, ClientError, Effect};

/// Pause after the first round over all addresses. It doubles with each round, up to `BACKOFF_MAX_MS`.
const BACKOFF_MIN_MS: u64 = 20;

/// Longest pause between two rounds.
const BACKOFF_MAX_MS: u64 = 1_000;

/// Time without an answer after which a read or a renewal also goes to the next member.
const NEXT_MEMBER_AFTER_MS: u64 = 1_000;

/// Timeout for finding a ready member. It is enough to skip two unresponsive members, or to wait for an election.
const PROBE_TIMEOUT_MS: u64 = 3_500;

/// Pause between two rounds of probes. It is short compared with an election.
const PROBE_PAUSE_MS: u64 = 200;

/// Turns an attempt into the caller's result, as [`crate::retry::judge`] does.
type Judge<R> = fn(Option<StatusCode>, &Address, Attempt) -> RetryDecision<R>;

/// The progress of a call: the addresses it tried, and their last errors.
#[derive(Default)]
struct Progress {
    tried: Vec<Address>,
    /// Whether any attempt reached a node, or a proxy in front of one.
    has_reached_node: bool,
    /// How likely a retry is to succeed, judged by the most promising attempt of the latest round.
    outlook: RetryOutlook,
    unsure: bool,
    was_token_refused: bool,
    last_refusal: Option<ClientError>,
    /// Whether a member of the client's cluster has said that it cannot serve now.
    has_member_answered: bool,
    /// The last refusal by a node of another cluster. If that cluster is related to the client's by a disaster recovery, the
    /// refusal explains the outage, so later refusals do not replace it.
    last_mismatch: Option<ClientError>,
    last_reason: String,
    /// The failure at the last address where nothing answered.
    last_unanswered: Option<String>,
}

impl Progress {
    /// Records a failed attempt, and returns the leader's address if the response named one.
    fn note(&mut self, address: &Address, again: Again) -> Option<Address> {
        self.outlook = self.outlook.max(again.outlook());
        self.unsure |= again.unsure;
        self.has_member_answered |= again.is_from_member();
        self.last_reason = again.reason;
        // Store errors from nodes separately from failures to get any answer. A node's error is more useful, so a later timeout
        // must not overwrite it.
        match again.error {
            Some(ClientError::OtherCluster { .. }) if self.has_met_recovery() => {}
            Some(error @ ClientError::OtherCluster { .. }) => self.last_mismatch = Some(error),
            // Keep the earlier refusal if this one may come from a removed or wiped member, which no longer knows the cluster's state.
            Some(error)
                if (error.code() == REMOVED || !error.is_unavailable()) && self.last_refusal.is_some() => {}
            Some(error) => self.last_refusal = Some(error),
            None => self.last_unanswered = Some(format!("{address}: {}", self.last_reason)),
        }
        again.leader
    }

    fn has_met_recovery(&self) -> bool {
        self.last_mismatch.as_ref().is_some_and(ClientError::is_after_recovery)
    }

    /// Returns the pause before the next round, which is at most `pause`. Returns `None` if the call should give up instead.
    fn pause(&self, call: &Call, retry_budget: &RetryBudget, pause: Duration) -> Option<Duration> {
        let retry_budget = match self.outlook {
            RetryOutlook::None => Duration::ZERO,
            RetryOutlook::Little if self.has_reached_node => retry_budget.without_quorum,
            RetryOutlook::Little => retry_budget.absent,
            RetryOutlook::Fair => Duration::MAX,
        };
        let left = retry_budget.checked_sub(call.deadline.waited()).filter(|left| !left.is_zero())?;
        // Shorten the pause, so that one last round starts just as the retry budget runs out.
        let pause = pause.min(left);
        (Instant::now() + pause < call.deadline.at).then_some(pause)
    }

    fn outcome_unknown(&self, call: &Call) -> Option<Effect> {
        (self.unsure && matches!(call.repeat, Repeat::WithSession | Repeat::Never)).then_some(call.effect)
    }

    fn error(&mut self, call: &Call) -> ClientError {
        if self.has_met_recovery() && !self.has_member_answered {
            // The cluster has been through a disaster recovery, and the error should say so. Drop the other refusal, which would
            // be reported instead. It came from a wiped machine, a member that the recovery stopped, or a proxy.
            self.last_refusal = None;
        }
        // A wiped member refuses clients that it no longer knows. Such a refusal is not reported if another member was
        // unresponsive, because that member might have served the client.
        let refusal =
            self.last_refusal.take().filter(|it| it.is_unavailable() || self.last_unanswered.is_none());
        let reported = refusal
            .or_else(|| Some(self.last_mismatch.take()?.with_failure_elsewhere(&self.last_unanswered)));
        let waited_ms = call.deadline.waited_ms();
        let mut error = reported.unwrap_or_else(|| ClientError::Unreachable {
            tried: self.tried.clone(),
            waited_ms,
            reason: self.last_reason.clone(),
            outcome_unknown: None,
        });
        let in_all = KvError::OutcomeUnknown { waited_ms };
        if let ClientError::Refused { error, .. } = &mut error
            && error.code == in_all.code()
        {
            // The node's message has only the duration of the last attempt, so it is replaced with the total.
            **error = ErrorBody::from(&in_all);
        }
        error.with_outcome(self.outcome_unknown(call))
    }
}

impl Http {
    pub(super) async fn send<R>(&self, call: &Call, judge: Judge<R>) -> Result<R, ClientError> {
        if call.probes_first && self.has_several_addresses() {
            Box::pin(self.prefer_ready_member(probe_for(call))).await;
        }
        let mut progress = Progress::default();
        let mut pauses = pauses();
        loop {
            if let Some(outcome) = self.round(call, judge, &mut progress).await {
                return outcome.map_err(|error| error.with_outcome(progress.outcome_unknown(call)));
            }
            let pause = pauses.next().expect("the pauses have no end");
            let Some(pause) = progress.pause(call, &self.retry_budget, pause) else {
                return Err(progress.error(call));
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Makes the next request begin at a member that reaches a quorum, or else at one that belongs to a cluster.
    async fn prefer_ready_member(&self, probe: Call) {
        let progress = &mut Progress::default();
        let Some(Ok(member)) = self.round(&probe, judge_membership, progress).await else { return };
        // With `verbose`, the member makes a linearizable read before it answers. Plain `/readyz` would still succeed on a
        // member that has just been cut off from the others.
        let probe = Call { path: "/readyz?verbose".into(), is_stream: true, ..probe };
        while self.round(&probe, judge_stream, progress).await.is_none() {
            if probe.deadline.has_passed() {
                return self.targets.prefer(&member);
            }
            tokio::time::sleep_until(
                probe.deadline.at.min(Instant::now() + Duration::from_millis(PROBE_PAUSE_MS)),
            )
            .await;
        }
    }

    pub(crate) fn has_several_addresses(&self) -> bool {
        self.addresses().len() > 1
    }

    /// Makes the next request begin at a member other than the one at `address`, if there is one. Also discards the open
    /// connections, because a load balancer may lead a new connection to another member at the same address.
    pub(crate) fn avoid(&self, address: &Address) {
        self.targets.avoid(address);
        self.connections.replace_pool(None);
    }

    /// Tries each address. Returns `None` if no attempt gave a final result, so that another round may follow.
    async fn round<R>(
        &self,
        call: &Call,
        judge: Judge<R>,
        progress: &mut Progress,
    ) -> Option<Result<R, ClientError>> {
        let has_received = AtomicBool::new(false);
        let mut is_next_due = true;
        let mut queue = VecDeque::from(self.targets.in_order());
        let mut asked = Vec::new();
        let mut worth_retrying = Vec::new();
        let mut in_flight = FuturesUnordered::new();
        progress.outlook = RetryOutlook::None;
        loop {
            // No attempt starts after the deadline, because its timeout would replace the true cause in the error.
            if let Some(address) = queue.pop_front_if(|_| is_next_due && !call.deadline.has_passed()) {
                asked.push(address.clone());
                if !progress.tried.contains(&address) {
                    progress.tried.push(address.clone());
                }
                let new_pool = (!in_flight.is_empty()).then(|| self.connections.empty_pool());
                in_flight.push(self.ask(new_pool, call, judge, address, &has_received));
            }
            let (address, has_reached_node, decision) = tokio::select! {
                biased;
                ended = in_flight.next() => ended?,
                () = tokio::time::sleep(Duration::from_millis(NEXT_MEMBER_AFTER_MS)), if call.repeat == Repeat::Concurrently => {
                    // Retry the addresses that have already failed now. An unresponsive member keeps this round open, so waiting
                    // for the next round would delay those retries.
                    queue.extend(std::mem::take(&mut worth_retrying));
                    // Start no further attempt while an answer is arriving. A second copy of that answer would only compete for
                    // bandwidth.
                    is_next_due = !has_received.swap(false, Ordering::Relaxed);
                    // Ask the same addresses again, because a load balancer may pass a new connection on to another member.
                    if is_next_due && queue.is_empty() && asked.len() < call.attempts_count {
                        queue.extend(self.targets.in_order());
                    }
                    continue;
                }
            };
            progress.has_reached_node |= has_reached_node;
            is_next_due = true;
            let again = match decision {
                RetryDecision::Done(reply) => {
                    self.targets.prefer(&address);
                    self.cluster.remember().await;
                    return Some(Ok(reply));
                }
                // Try another member after the first refusal of the token, and fail only at the second. The first may come from
                // a member that was wiped and has bootstrapped a new cluster, in which it reports itself as ready.
                RetryDecision::Fail { error, .. }
                    if self.login.is_none()
                        && matches!(error.code(), "not_admitted" | "unauthorized")
                        && !std::mem::replace(&mut progress.was_token_refused, true) =>
                {
                    Again::after(error)
                }
                RetryDecision::Fail { error, unsure } => {
                    progress.unsure |= unsure;
                    return Some(Err(error));
                }
                RetryDecision::Again(again) => again,
            };
            tracing::debug!(%address, path = %call.path, reason = again.reason, "the request was not served");
            match again.error.as_ref().map(ClientError::code) {
                // The member is only busy, so keep the connections. New ones would add to its load.
                Some("overloaded" | "contended") => self.targets.avoid(&address),
                _ => self.avoid(&address),
            }
            if again.is_from_other_cluster()
                && again.unsure
                && matches!(call.repeat, Repeat::WithSession | Repeat::Never)
            {
                tracing::warn!(%address, path = %call.path, "the request may have taken effect: {}", again.reason);
            }
            let give_up = again.unsure && call.repeat == Repeat::Never;
            worth_retrying.extend((again.outlook() == RetryOutlook::Fair).then(|| address.clone()));
            if let Some(leader) = progress.note(&address, again).filter(|leader| !asked.contains(leader)) {
                queue.retain(|queued| *queued != leader);
                queue.push_front(leader);
            }
            if give_up {
                return Some(Err(progress.error(call)));
            }
        }
    }

    /// Makes one attempt. Returns its address, whether it may have reached a node, and the retry decision.
    ///
    /// If `new_pool` is given, the attempt uses that connection pool. It replaces the client's current pool only if this attempt
    /// is the first to succeed, so a client on a slow link keeps its connections.
    async fn ask<R>(
        &self,
        new_pool: Option<Pool>,
        call: &Call,
        judge: Judge<R>,
        address: Address,
        has_received: &AtomicBool,
    ) -> (Address, bool, RetryDecision<R>) {
        let pool = new_pool.clone().unwrap_or_else(|| self.connections.current_pool());
        let mut attempt =
            self.attempt(&pool, call, &address, || has_received.store(true, Ordering::Relaxed)).await;
        has_received.store(false, Ordering::Relaxed);
        // A member that was wiped or rolled back may not know the client's credentials. So after a 401 or 403, probe that
        // member, and treat the refusal as final only if the member is ready.
        let may_be_outdated =
            matches!(attempt.status(), Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN))
                && self.has_several_addresses()
                && Box::pin(self.attempt(&pool, &probe_for(call), &address, || {})).await.status()
                    == Some(StatusCode::SERVICE_UNAVAILABLE);
        if let Some(subject) = &call.gateway {
            subject.translate(&mut attempt, self.login.as_ref());
        }
        let has_reached_node = attempt.has_reached_node();
        let decision = match judge(call.also_answer, &address, attempt) {
            RetryDecision::Fail { error, .. } if may_be_outdated => RetryDecision::Again(Again::after(error)),
            decision => decision,
        };
        if new_pool.is_some() && matches!(decision, RetryDecision::Done(_)) {
            self.connections.replace_pool(new_pool);
        }
        (address, has_reached_node, decision)
    }
}

/// Builds a request for `/readyz`, which only a ready member answers with success. Its timeout is at most half of the time that
/// `call` has left.
fn probe_for(call: &Call) -> Call {
    let timeout = Duration::from_millis(PROBE_TIMEOUT_MS).min((call.deadline.at - Instant::now()) / 2);
    Call::new(Method::GET, "/readyz", Bytes::new(), Repeat::Concurrently, Deadline::after(timeout))
}

/// The pauses between rounds.
fn pauses() -> impl Iterator<Item = Duration> {
    ExponentialBuilder::new()
        .with_min_delay(Duration::from_millis(BACKOFF_MIN_MS))
        .with_max_delay(Duration::from_millis(BACKOFF_MAX_MS))
        .with_jitter()
        .without_max_times()
        .build()
}
