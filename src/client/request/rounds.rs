//! Sends a request to one member after the other until it is answered. If a member names the leader, the
//! leader is asked next. One pass over all addresses is called a round.
//!
//! A request that may have taken effect is sent again only if its [`Repeat`] allows that. If a change to keys
//! or to the cluster's configuration fails after an attempt that may have taken effect, the error reports an
//! unknown outcome.
//!
//! # Invariants
//!
//! - A call ends at its deadline, or earlier if a retry is unlikely to help ([`RetryBudget`]).
//! - Unless the call ends first, a round asks each address, and each leader that a member names during the
//!   round, if the client may contact it. Between rounds the call pauses, with exponential backoff.
//! - Only a [`Repeat::Concurrently`] request has several attempts in flight.
//! - A further attempt uses a new connection, unless the member was only busy.
//! - A call may be dropped at any time. Its unanswered attempts then count against their member.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_model::json::ErrorBody;
use aspen_model::{KvError, code};
use backon::BackoffBuilder;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::{Method, StatusCode};
use tokio::time::Instant;

use super::{ABSENT_TIMEOUT_MS, Call, Deadline, Http, Needs, Pending, Pool, Repeat, RetryBudget};
use crate::retry::{
    Again, AnyReply, Judge, RetryDecision, RetryOutlook, backoff, downcast, judge_membership, judge_stream,
};
use crate::unreached::Unreached;
use crate::{Address, ClientError, Effect};

/// Pause after the first round over all addresses. It doubles with each round, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(20);

/// Longest pause between two rounds, before jitter is added.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// A write starts no further round with less than this time left. Its deadline could cut that attempt off,
/// and a write that all members have refused would then end with an unknown outcome. A short timeout lowers
/// this time to a quarter of its own, so that such a write is repeated too.
const LAST_ROUND_MIN_MS: u64 = 250;

/// If a member has not answered a read or a lease renewal after this time, the client also sends the request
/// to the next member.
const NEXT_MEMBER_AFTER_MS: u64 = 1_000;

/// Timeout for probing the members to find one that is ready to serve a request. It is long enough to skip
/// two unresponsive members, or to wait for an election.
const PROBE_TIMEOUT_MS: u64 = 3_500;

/// Pause before the members are probed again when none of them was ready. It is short compared with an
/// election.
const PROBE_PAUSE_MS: u64 = 200;

/// What a call's attempts have found so far: the addresses tried, and the latest errors.
#[derive(Default)]
struct Progress {
    tried: Vec<Address>,
    /// Whether any attempt may have reached a node of the client's cluster, or a proxy in front of one.
    has_reached_node: bool,
    /// How likely a retry is to succeed, judged by the most promising attempt in the latest pass over the
    /// addresses.
    outlook: RetryOutlook,
    unsure: bool,
    was_token_refused: bool,
    last_refusal: Option<ClientError>,
    /// Whether a member of the client's cluster has said that it cannot serve now.
    has_member_answered: bool,
    /// The last error from reaching a node of another cluster. Later errors do not replace it if one of the
    /// two clusters was created from the other by a disaster recovery, because that explains the outage.
    last_mismatch: Option<ClientError>,
    /// Each address at which an attempt got no answer from a node, with the reason. The latest failure comes
    /// last.
    unanswered: Vec<(Address, Unreached, String)>,
}

impl Progress {
    /// Records a failed attempt, and returns the leader's address if the response named one.
    fn note(&mut self, call: &Call, address: &Address, again: Again) -> Option<Address> {
        self.outlook = self.outlook.max(again.outlook());
        self.unsure |= again.unsure || again.error.as_ref().is_some_and(ClientError::is_applied);
        self.has_member_answered |= again.is_from_member();
        // The deadline may have cut this attempt short, in which case an earlier one says more.
        let is_cut_short = again.cause == Unreached::Absent && !again.unsure && call.deadline.has_passed();
        // Store errors from nodes separately from failures to get any answer. A node's error is more useful,
        // so a later timeout must not overwrite it.
        match again.error {
            Some(ClientError::OtherCluster { .. }) if self.has_met_recovery() => {}
            Some(error @ ClientError::OtherCluster { .. }) => self.last_mismatch = Some(error),
            // Keep the earlier error if the new one says `removed`, or refuses the request instead of
            // reporting an unavailable cluster. The new error may then come from a member that was removed or
            // has lost its data, and so no longer knows the cluster's state.
            Some(error)
                if (error.code() == code::REMOVED || !error.is_unavailable())
                    && self.last_refusal.is_some() => {}
            Some(error) => self.last_refusal = Some(error),
            None if is_cut_short && self.unanswered.iter().any(|(earlier, ..)| earlier == address) => {}
            None => {
                self.unanswered.retain(|(earlier, ..)| earlier != address);
                self.unanswered.push((address.clone(), again.cause, again.reason));
            }
        }
        again.leader
    }

    fn has_met_recovery(&self) -> bool {
        self.last_mismatch.as_ref().is_some_and(ClientError::is_after_recovery)
    }

    /// Returns how long to wait before trying all addresses again, at most `pause`. Returns `None` if the
    /// call should give up, because its retry budget or its deadline leaves no time.
    fn pause(&self, call: &Call, retry_budget: &RetryBudget, pause: Duration) -> Option<Duration> {
        let retry_budget = match self.outlook {
            RetryOutlook::None => Duration::ZERO,
            RetryOutlook::Little if self.has_reached_node => retry_budget.without_quorum,
            // A node may still start, but a wrong CA or an expired certificate stays.
            RetryOutlook::Little
                if self.unanswered.iter().all(|(_, cause, _)| cause.is_handshake_failure()) =>
            {
                retry_budget.absent.min(Duration::from_millis(ABSENT_TIMEOUT_MS))
            }
            RetryOutlook::Little => retry_budget.absent,
            RetryOutlook::Fair => Duration::MAX,
        };
        let left = retry_budget.checked_sub(call.deadline.waited()).filter(|left| !left.is_zero())?;
        // Shorten the pause, so that one last round starts just as the retry budget runs out.
        let pause = pause.min(left);
        let has_no_effect_yet = call.repeat.reports_unknown_outcome() && !self.unsure;
        let reserve = Duration::from_millis(if has_no_effect_yet { LAST_ROUND_MIN_MS } else { 0 });
        let reserve = reserve.min((call.deadline.at - call.deadline.began) / 4);
        (Instant::now() + pause + reserve < call.deadline.at).then_some(pause)
    }

    fn outcome_unknown(&self, call: &Call) -> Option<Effect> {
        (self.unsure && call.repeat.reports_unknown_outcome()).then_some(call.effect)
    }

    /// If one member has refused the client and another gave no answer, makes the call fail as unreachable,
    /// and returns the refusal for the error's reason. The refusal may come from a member that has lost its
    /// data and no longer knows this client. The unresponsive member might have accepted the request.
    fn doubt_refusal(&mut self) -> Option<String> {
        let Some(refusal @ ClientError::Refused { address, .. }) = &self.last_refusal else { return None };
        if refusal.is_unavailable() || self.unanswered.iter().all(|(other, ..)| other == address) {
            return None;
        }
        let doubted = format!("; {address} refused the request: {refusal}");
        self.tried.retain(|other| other != address);
        self.unanswered.retain(|(other, ..)| other != address);
        self.last_refusal = None;
        Some(doubted)
    }

    /// Returns each distinct reason why an address gave no answer, with the list of those addresses. A server
    /// that has failed the TLS handshake says more than a silent one, so its reason comes first.
    fn reasons(&self) -> Vec<(&str, String)> {
        let mut reasons: Vec<(&str, String)> = Vec::new();
        let mut unanswered = Vec::from_iter(&self.unanswered);
        unanswered.sort_by_key(|(_, cause, _)| !cause.may_be_tls());
        for (address, _, reason) in unanswered {
            match reasons.iter_mut().find(|(listed, _)| *listed == reason.as_str()) {
                Some((_, addresses)) => addresses.push_str(&format!(", {address}")),
                None => reasons.push((reason.as_str(), address.to_string())),
            }
        }
        reasons
    }

    fn error(&mut self, call: &Call) -> ClientError {
        if self.has_met_recovery() && !self.has_member_answered {
            // The cluster has been through a disaster recovery, and the error should say so. Drop
            // `last_refusal`, which would otherwise take priority. It came from a machine that lost its data,
            // a member that the recovery stopped, or a proxy.
            self.last_refusal = None;
        }
        let doubted = self.doubt_refusal().unwrap_or_default();
        let reasons = self.reasons();
        let each: Vec<_> =
            reasons.iter().map(|(reason, addresses)| format!("{addresses}: {reason}")).collect();
        let reason = match &reasons[..] {
            [(only, _)] => format!("{only}{doubted}"),
            _ => format!("{}{doubted}", each.join("; ")),
        };
        if let Some(ClientError::OtherCluster { elsewhere, .. }) = &mut self.last_mismatch {
            *elsewhere = (!each.is_empty()).then(|| each.join("; "));
        }
        let reported = self.last_refusal.take().or_else(|| self.last_mismatch.take());
        let waited_ms = call.deadline.waited_ms();
        let mut error = reported.unwrap_or_else(|| ClientError::Unreachable {
            tried: self.tried.clone(),
            waited_ms,
            cause: self.unanswered.iter().map(|(_, cause, _)| *cause).min().unwrap_or(Unreached::Other),
            reason,
            outcome_unknown: None,
        });
        let in_all = KvError::OutcomeUnknown { waited_ms };
        if let ClientError::Refused { error, .. } = &mut error
            && error.code == in_all.code()
        {
            // The node's timeout message gives only the duration of the last attempt. Replace it with a
            // message that gives the duration of the whole call.
            **error = ErrorBody::from(&in_all);
        }
        error.with_outcome(self.outcome_unknown(call))
    }
}

/// An attempt that waits for its answer. If it is dropped meanwhile, the client remembers the wait.
struct Unanswered<'a> {
    http: &'a Http,
    address: &'a Address,
    needs: Needs,
    /// Whether another attempt has served the call. That attempt has then shown which member to prefer.
    is_served: &'a AtomicBool,
    /// When the attempt began, or `None` once it has ended.
    began: Option<Instant>,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Self { http, address, needs, is_served, began } = *self;
        match began {
            None => http.abandoned.clear(address, needs),
            Some(_) if is_served.load(Ordering::Relaxed) => {}
            Some(began) => {
                if http.targets.is_preferred(address) && http.abandoned.add(address, needs, began) {
                    http.avoid(address);
                }
            }
        }
    }
}

impl Http {
    /// Sends the request without logging in. Retries until it succeeds, fails permanently, or runs out of
    /// time.
    pub(super) fn send<'a>(&'a self, call: &'a Call, judge: Judge) -> Pending<'a, AnyReply> {
        Box::pin(self.rounds(call, judge))
    }

    async fn rounds(&self, call: &Call, judge: Judge) -> Result<AnyReply, ClientError> {
        if call.probes_first && self.has_several_addresses() {
            Box::pin(self.prefer_ready_member(probe_for(call))).await;
        }
        let is_write = call.repeat.reports_unknown_outcome() && call.effect != Effect::Staging;
        if is_write {
            self.writes.send_modify(|writes| writes.begun += 1);
        }
        let mut progress = Progress::default();
        let mut pauses = backoff(BACKOFF_MIN, BACKOFF_MAX).build();
        loop {
            if let Some(outcome) = self.round(call, judge, &mut progress).await {
                if is_write && outcome.is_ok() {
                    self.writes.send_modify(|writes| writes.acknowledged += 1);
                }
                progress.unsure |= outcome.as_ref().is_err_and(ClientError::is_applied);
                return outcome.map_err(|error| error.with_outcome(progress.outcome_unknown(call)));
            }
            let pause = pauses.next().expect("the pauses have no end");
            let Some(pause) = progress.pause(call, &self.retry_budget, pause) else {
                return Err(progress.error(call));
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Probes the members, so that the next request goes first to one that reaches a quorum. If none does in
    /// time, prefers a node that at least belongs to a cluster.
    async fn prefer_ready_member(&self, probe: Call) {
        let progress = &mut Progress::default();
        let Some(Ok(member)) = self.round(&probe, judge_membership, progress).await else { return };
        // With `verbose`, the member makes a linearizable read before it answers. Plain `/readyz` would still
        // succeed on a member that has just been cut off from the others.
        let probe = Call { path: "/readyz?verbose".into(), is_stream: true, is_local: false, ..probe };
        while self.round(&probe, judge_stream, progress).await.is_none() {
            if probe.deadline.has_passed() {
                return self.targets.prefer(&downcast::<Address>(member));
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

    /// Makes the next request go first to an address other than `address`, if there is one. Also discards the
    /// open connections, because behind a load balancer a new connection to the same address may reach
    /// another member.
    pub(crate) fn avoid(&self, address: &Address) {
        self.targets.avoid(address);
        self.connections.replace_pool(None);
    }

    /// Runs one round: sends `call` to one address after another, until an attempt succeeds or fails
    /// permanently. Returns that result, or `None` if there was none, in which case the caller may run
    /// another round.
    async fn round(
        &self,
        call: &Call,
        judge: Judge,
        progress: &mut Progress,
    ) -> Option<Result<AnyReply, ClientError>> {
        let has_received = AtomicBool::new(false);
        let is_served = AtomicBool::new(false);
        let mut is_next_due = true;
        let mut queue = VecDeque::from(self.targets.in_order());
        let mut asked = Vec::new();
        let mut worth_retrying = Vec::new();
        let mut in_flight = FuturesUnordered::new();
        progress.outlook = RetryOutlook::None;
        loop {
            // Start no attempt after the deadline. It would time out at once, and that timeout would replace
            // the real cause in the error.
            if let Some(address) = queue.pop_front_if(|_| is_next_due && !call.deadline.has_passed()) {
                asked.push(address.clone());
                if !progress.tried.contains(&address) {
                    progress.tried.push(address.clone());
                }
                let new_pool = (!in_flight.is_empty()).then(|| self.connections.empty_pool());
                in_flight.push(self.ask(new_pool, call, judge, address, &has_received, &is_served));
            }
            let (address, has_reached_node, decision) = tokio::select! {
                biased;
                ended = in_flight.next() => ended?,
                () = tokio::time::sleep(Duration::from_millis(NEXT_MEMBER_AFTER_MS)), if call.repeat == Repeat::Concurrently => {
                    // Queue the failed addresses that are worth retrying, without waiting for the next round.
                    // An unresponsive member keeps this round open, which would delay those retries.
                    queue.extend(std::mem::take(&mut worth_retrying));
                    // Start no further attempt while an answer is arriving. A second copy of that answer
                    // would only compete for bandwidth.
                    is_next_due = !has_received.swap(false, Ordering::Relaxed);
                    // Ask the same addresses again, because a load balancer may pass a new connection on to
                    // another member.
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
                    is_served.store(true, Ordering::Relaxed);
                    self.targets.prefer(&address);
                    self.cluster.remember().await;
                    return Some(Ok(reply));
                }
                // When the token is refused for the first time, try another member, and fail only if it is
                // refused again. The first refusal may come from a node that lost its data and bootstrapped a
                // new cluster. Such a node reports itself as ready, so probing it does not reveal the
                // problem.
                RetryDecision::Fail { error, .. }
                    if self.login.is_none()
                        && matches!(error.code(), code::NOT_ADMITTED | code::UNAUTHORIZED)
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
                Some(code::OVERLOADED | code::CONTENDED) => self.targets.avoid(&address),
                _ => self.avoid(&address),
            }
            if again.is_from_other_cluster() && again.unsure && call.repeat.reports_unknown_outcome() {
                tracing::warn!(%address, path = %call.path, "the request may have taken effect: {}", again.reason);
            }
            let give_up = again.unsure && call.repeat == Repeat::Never;
            worth_retrying.extend((again.outlook() == RetryOutlook::Fair).then(|| address.clone()));
            if let Some(leader) = progress
                .note(call, &address, again)
                .filter(|leader| self.targets.allows(leader) && !asked.contains(leader))
            {
                queue.retain(|queued| *queued != leader);
                queue.push_front(leader);
            }
            if give_up {
                return Some(Err(progress.error(call)));
            }
        }
    }

    /// Makes one attempt. Returns `address`, whether the attempt may have reached a node, and the retry
    /// decision.
    ///
    /// If `new_pool` is given, the attempt uses that connection pool. `new_pool` replaces the client's pool
    /// only if this attempt is the first to succeed. A client whose link is merely slow thus keeps its
    /// existing connections.
    async fn ask(
        &self,
        new_pool: Option<Pool>,
        call: &Call,
        judge: Judge,
        address: Address,
        has_received: &AtomicBool,
        is_served: &AtomicBool,
    ) -> (Address, bool, RetryDecision) {
        let pool = new_pool.clone().unwrap_or_else(|| self.connections.current_pool());
        let mut unanswered = Unanswered {
            http: self,
            address: &address,
            needs: call.needs(),
            is_served,
            began: Some(Instant::now()),
        };
        let mut attempt =
            self.attempt(&pool, call, &address, || has_received.store(true, Ordering::Relaxed)).await;
        unanswered.began = None;
        drop(unanswered);
        has_received.store(false, Ordering::Relaxed);
        // A member whose data was wiped or rolled back may not know the client's credentials. So after a 401
        // or 403, probe that member's readiness. If it reports that it is not ready, retry the request
        // instead of failing.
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

/// Builds a request for `/readyz`, which only a ready member answers with success. Its timeout is at most
/// half of the time that `call` has left.
fn probe_for(call: &Call) -> Call {
    let timeout = Duration::from_millis(PROBE_TIMEOUT_MS).min((call.deadline.at - Instant::now()) / 2);
    let call =
        Call::new(Method::GET, "/readyz", Bytes::new(), Repeat::Concurrently, Deadline::after(timeout));
    Call { is_local: true, ..call }
}
