//! Sends a request to one member after the other until it is answered: failover, the leader's hint, and pauses.
//!
//! A request that may have reached a node is sent again only if its [`Repeat`] allows that. From then on, a failure of
//! a write is reported as an unknown outcome.
//!
//! # Invariants
//! - A call ends at its deadline, or earlier if a retry is unlikely to help ([`RetryBudget`]).
//! - Each round asks each address, and each leader that was named in it. Between rounds the call pauses, longer each time.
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

/// Pause after the first round over all addresses. It doubles with each round, up to the longest.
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
    /// The best outlook for a retry among the attempts of the latest round.
    outlook: RetryOutlook,
    unsure: bool,
    was_token_refused: bool,
    last_refusal: Option<ClientError>,
    /// Whether a member of the client's cluster has said that it cannot serve now.
    has_member_answered: bool,
    /// The last refusal by a node of another cluster. A refusal by a recovered cluster is never replaced, because it
    /// explains the outage.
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
        // A node's error is more useful than a later failure to get an answer, so they are kept apart.
        match again.error {
            Some(ClientError::OtherCluster { .. }) if self.has_met_recovery() => {}
            Some(error @ ClientError::OtherCluster { .. }) => self.last_mismatch = Some(error),
            // A removed or wiped member knows nothing of the cluster any more.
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

    /// The pause before the next round, at most as long as `pause`. None if there is to be no further round.
    fn pause(&self, call: &Call, retry_budget: &RetryBudget, pause: Duration) -> Option<Duration> {
        let retry_budget = match self.outlook {
            RetryOutlook::None => Duration::ZERO,
            RetryOutlook::Little if self.has_reached_node => retry_budget.without_quorum,
            RetryOutlook::Little => retry_budget.absent,
            RetryOutlook::Fair => Duration::MAX,
        };
        let left = retry_budget.checked_sub(call.deadline.waited()).filter(|left| !left.is_zero())?;
        // The last round starts when the retry budget runs out.
        let pause = pause.min(left);
        (Instant::now() + pause < call.deadline.at).then_some(pause)
    }

    fn outcome_unknown(&self, call: &Call) -> Option<Effect> {
        (self.unsure && matches!(call.repeat, Repeat::WithSession | Repeat::Never)).then_some(call.effect)
    }

    fn error(&mut self, call: &Call) -> ClientError {
        if self.has_met_recovery() && !self.has_member_answered {
            // The refusal would hide the recovery. It came from a wiped machine, a member that the recovery stopped, or
            // a proxy.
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
        // With `verbose`, the probe makes a linearizable read. A member that has just been cut off still passes the
        // plain probe.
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

    /// Makes the next request begin at another member, if there is one. A load balancer may offer that member at the
    /// same address.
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
                    // An unresponsive member keeps this round open, and must not delay the retries at the others.
                    queue.extend(std::mem::take(&mut worth_retrying));
                    // A second copy of an answer that is arriving would only compete for the link.
                    is_next_due = !has_received.swap(false, Ordering::Relaxed);
                    // A load balancer may pass a new connection on to another member.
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
                // A wiped member may be ready in a new cluster of its own, so only the second refusal of a token is
                // final.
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
                // New connections would only add to the load.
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
    /// A new pool replaces the current one only if its attempt is served first, so a slow link keeps its connections.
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
        // A member that was wiped or rolled back may not know the client, so only a ready member's refusal is final.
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

/// A request that only a ready member answers with success. It leaves the call at least half of its remaining time.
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
