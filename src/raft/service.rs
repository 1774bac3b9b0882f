//! Reads and writes over Raft: the first control backend.
//!
//! Every member takes every request. What needs the leader is forwarded to it, and sent again while
//! that is certain to be harmless. It must never send a write twice that could take effect twice, and
//! never answer a linearizable read from a state that a quorum may have left behind.
//!
//! # Invariants
//! - A request ends within [`limits::REQUEST_TIMEOUT_MS`], one on the membership within
//!   [`limits::MEMBERSHIP_TIMEOUT_MS`], and one that may delete many keys within
//!   [`limits::LARGE_DELETE_TIMEOUT_MS`]. A wait for memory, and the steps of a long reply, have their own limits.
//! - A write without a session is delivered at most once.
//! - A forwarded request is never forwarded again.

pub mod answer;
pub mod audit;
mod backup;
mod coalesce;
pub mod compactor;
pub mod disk;
mod keys;
mod leader;
mod leader_view;
pub mod leases;
pub mod membership;
mod proposals;
pub mod reply_memory;
mod retry;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use aspen_model::clock::now_ms;
use aspen_model::request::Op;
use aspen_model::{ClusterError, ClusterVersion, KvError, NodeId, Reply, Request, limits};
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::Pressure;
use aspen_store::types::Vote;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use self::coalesce::Rounds;
use self::leader_view::millis;
use self::leases::LeaseTerm;
use self::proposals::Proposals;
use self::reply_memory::ReplyMemory;
use self::retry::{Attempt, Retry};
use crate::RaftHandle;
use crate::consensus::disk_reports::DiskReports;
use crate::consensus::observe::{self, Route};
use crate::consensus::operations::Operations;
use crate::consensus::read_quorum::Voters;
use crate::consensus::staleness::Freshness;
use crate::consensus::timings::RaftTimings;
use crate::forward::{ControlPlane, ForwardError, ForwardReply, ForwardRequest, Forwarder};
use crate::service::backup::BACKUPS_MAX_COUNT;

/// Pause before a request is tried again while there is no leader.
const REQUEST_RETRY_INTERVAL_MS: u64 = 20;

/// How long a read that goes to another node waits to say what this one has voted for.
const OWN_VOTE_TIMEOUT: Duration = Duration::from_millis(50);

/// How long the answer to a write waits for this node, once the leader has applied the write.
const OWN_APPLY_TIMEOUT_MS: u64 = 1_000;

/// What the service is made of.
pub struct ServiceParts {
    /// The running Raft node.
    pub raft: RaftHandle,
    /// The operations on its membership.
    pub operations: Operations,
    /// Read access to its state.
    pub reader: StateReader,
    /// Its timings, which say when a leader has lost its quorum.
    pub timings: RaftTimings,
    /// The way to other members.
    pub forwarder: Arc<dyn Forwarder>,
    /// The way to control actors. Without one, as in the simulation, control calls are served directly or forwarded.
    pub control: Option<Arc<dyn ControlPlane>>,
    /// How old the applied state may be.
    pub freshness: Arc<Freshness>,
    /// The voters, whom a leader asks for each round of reads.
    pub voters: Voters,
    /// How this node's disk is.
    pub disk: Arc<Pressure>,
    /// The limits of the requests that this node accepts from clients.
    pub limits: limits::RequestLimits,
}

/// The key-value service of one node. Clones share it.
#[derive(Clone)]
pub struct KvService(Arc<Inner>);

struct Inner {
    parts: ServiceParts,
    proposals: Proposals,
    /// The log index that a read which begins now must wait for.
    read_index: Rounds<(), u64>,
    /// Confirms with a majority that this node leads.
    leadership: Rounds<(), ()>,
    /// Renews leases. The answer is the time to live in seconds, or 0 where the lease does not exist.
    renewals: Rounds<i64, u64>,
    lease_term: LeaseTerm,
    heard: Mutex<leader_view::LastView>,
    started_at: std::time::Instant,
    recovered: AtomicBool,
    /// Set while the members let this node in no more.
    removed: AtomicBool,
    disk_reports: DiskReports,
    backups: Arc<Semaphore>,
    pending_audits: Arc<Semaphore>,
    replies: ReplyMemory,
    /// Turns for the steps of long replies.
    long_steps: Semaphore,
}

impl KvService {
    /// Starts the service. It must be called inside a Tokio runtime.
    pub fn new(parts: ServiceParts) -> Self {
        let service = Self(Arc::new_cyclic(|weak: &Weak<Inner>| {
            let (for_reads, for_leases, for_leadership) = (weak.clone(), weak.clone(), weak.clone());
            let leadership = Rounds::start(move |asked| leader::confirm(for_leadership.clone(), asked));
            let read_index = Rounds::start(move |reads| confirm_read_index(for_reads.clone(), reads));
            let renewals = Rounds::start(move |ids| leases::renew(for_leases.clone(), ids));
            let news = parts.freshness.commit_news.clone();
            Inner {
                proposals: Proposals::start(parts.raft.clone(), parts.reader.clone(), news),
                parts,
                read_index,
                leadership,
                renewals,
                lease_term: LeaseTerm::default(),
                heard: Mutex::default(),
                started_at: std::time::Instant::now(),
                recovered: AtomicBool::new(false),
                removed: AtomicBool::new(false),
                disk_reports: DiskReports::default(),
                backups: Arc::new(Semaphore::new(BACKUPS_MAX_COUNT)),
                pending_audits: Arc::new(Semaphore::new(audit::PENDING_MAX_COUNT)),
                replies: ReplyMemory::default(),
                long_steps: Semaphore::new(answer::LONG_STEPS_MAX_COUNT),
            }
        }));
        tokio::spawn(leader_view::follow(Arc::downgrade(&service.0)));
        service
    }

    /// Waits until the state includes all that was applied before the last stop, however long that
    /// takes; local reads are refused until then.
    pub async fn recover(&self) {
        let raft = &self.0.parts.raft;
        let last_at_start = observe::metrics(raft).last_log_index;
        let wait = raft.wait(None);
        let caught_up = wait.metrics(
            |metrics| {
                // A log that is longer than the leader's is cut back: its old end may never be applied.
                let target = last_at_start.min(metrics.last_log_index);
                metrics.cluster_committed.as_ref().map(|log_id| log_id.index()) >= target
                    && metrics.last_applied.as_ref().map(|log_id| log_id.index()) >= target
            },
            "the state catches up with the log",
        );
        if caught_up.await.is_ok() {
            self.0.recovered.store(true, Ordering::Release);
        }
    }

    fn is_recovered(&self) -> bool {
        self.0.recovered.load(Ordering::Acquire)
    }

    fn route(&self) -> Route {
        observe::look(&self.0.parts.raft, |metrics| {
            // A deposed leader whose disk hangs cannot note the new term, and goes on calling itself leader.
            match self.0.parts.freshness.leader_after(metrics.current_term) {
                Some(leader) if leader != metrics.id => Route::Remote(leader),
                _ => observe::route(metrics, &self.0.parts.timings),
            }
        })
    }

    /// Read access to this node's state.
    pub fn reader(&self) -> &StateReader {
        &self.0.parts.reader
    }

    /// This node's id, and the term that it is in.
    pub fn member_and_term(&self) -> (u64, u64) {
        observe::look(&self.0.parts.raft, |metrics| (metrics.id.0, metrics.current_term))
    }

    /// Whether this node leads, and a majority has lately followed it.
    pub fn is_leader(&self) -> bool {
        self.route() == Route::Local
    }

    /// Whether this node leads, or has lately heard a leader that a majority follows.
    pub fn has_leader(&self) -> bool {
        match self.route() {
            Route::Local => true,
            Route::Remote(_) => {
                let heard = self.0.parts.freshness.last_heard();
                heard.is_some_and(|silent| millis(silent) <= self.0.parts.timings.quorum_lost_after_ms())
            }
            Route::NoLeader(_) | Route::NotInitialized | Route::Stopped(_) => false,
        }
    }

    /// Waits until this node has applied all that was committed when the call began.
    ///
    /// # Errors
    /// [`KvError`], where no leader confirms it.
    pub async fn catch_up(&self) -> Result<(), KvError> {
        self.await_linearizable(deadline()).await
    }

    /// This node, and what it has voted for by now.
    async fn own_vote(&self) -> Result<(NodeId, Vote), KvError> {
        let vote = self.0.parts.raft.with_raft_state(|state| *state.vote_ref()).await;
        Ok((self.node_id(), vote.map_err(|fatal| stopping(&fatal.to_string()))?))
    }

    fn node_id(&self) -> NodeId {
        observe::look(&self.0.parts.raft, |metrics| metrics.id)
    }

    /// Sends a validated request to the leader, here or on another node, and returns the reply once it is applied: there,
    /// and on this node as well, so that its own reads and watches show what its clients have written.
    async fn run(&self, mut request: Request, until: Instant) -> Result<Reply, KvError> {
        Ok(self.run_at_index(&mut request, until).await?.1)
    }

    /// The same with the request's log index. The request is left as it was logged.
    async fn run_at_index(&self, request: &mut Request, until: Instant) -> Result<(u64, Reply), KvError> {
        let repeatable = request.session.is_some() || request.is_idempotent();
        request.accepted_at_ms = now_ms();
        self.choose_rules(request)?;
        self.ensure_supported(request, until).await?;
        let proposed = ForwardRequest::Propose(encode_request(request)?);
        match self.lead_or_forward(proposed, repeatable, millis(left(until))).await {
            Ok(ForwardReply::Proposed { index, reply }) => {
                let bound = left(until).min(Duration::from_millis(OWN_APPLY_TIMEOUT_MS));
                // The write stands also where this node lags behind.
                tokio::time::timeout(bound, self.0.parts.reader.applied(index)).await.ok();
                Ok((index, reply))
            }
            Ok(other) => panic!("a proposal was answered with {other:?}"),
            Err(error) => Err(kv_error(error)),
        }
    }

    /// Gives a request the rules of cluster version 2, if they matter to it and the cluster has that version or the request
    /// needs it anyway.
    fn choose_rules(&self, request: &mut Request) -> Result<(), KvError> {
        let do_matter =
            !matches!(request.op(), Op::LeaseGrant(_) | Op::Auth(_) | Op::Admission(_) | Op::Noop(_));
        request.follows_version_2 = do_matter
            && (self.cluster_version()? >= ClusterVersion::SECOND
                || request.needs() >= ClusterVersion::SECOND);
        Ok(())
    }

    /// Has the leader serve a request, wherever it is, and tries again while that is harmless.
    async fn lead_or_forward(
        &self,
        request: ForwardRequest,
        repeatable: bool,
        bound_ms: u64,
    ) -> Result<ForwardReply, ClusterError> {
        let mut retry = Retry::within_ms(bound_ms);
        loop {
            self.ensure_member().map_err(|removed| retry.refusal(removed.into()))?;
            let attempt = match self.route() {
                Route::Local => self.lead(&request, retry.left_ms()).await,
                Route::Remote(leader) => self.ask(leader, &request, repeatable, retry.left_ms()).await,
                Route::NoLeader(reason) => Attempt::NotDelivered(reason),
                Route::NotInitialized => return Err(KvError::NotInitialized.into()),
                Route::Stopped(reason) => return Err(KvError::Stopping { reason }.into()),
            };
            match retry.settle(attempt, repeatable).await {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(ClusterError::Kv(error)) => return Err(self.with_own_cause(error).into()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Serves a request on this node, which leads. A control call passes its control actor like those of other members.
    async fn lead(&self, request: &ForwardRequest, bound_ms: u64) -> Attempt<ForwardReply> {
        let Some(control) = self.control_for(request) else {
            return self.serve_here(request.clone(), bound_ms).await;
        };
        let own = self.node_id();
        attempt_of(own, request, control.call_leader(own, request.clone(), bound_ms).await)
    }

    fn control_for(&self, request: &ForwardRequest) -> Option<&dyn ControlPlane> {
        self.0.parts.control.as_deref().filter(|_| request.is_control_call())
    }

    /// Corrects a report of a missing quorum if the cause lies in this node.
    fn with_own_cause(&self, error: KvError) -> KvError {
        let KvError::NoQuorum { waited_ms, reason } = error else { return error };
        let forwarder = &self.0.parts.forwarder;
        // `NoQuorum` advises `recover`, which would make a second cluster of this node's old data.
        if let Some(reason) = forwarder.refusal() {
            return KvError::MemberRefused { node_id: self.node_id(), reason };
        }
        let reason =
            forwarder.trouble().map_or_else(|| reason.clone(), |trouble| format!("{reason}; {trouble}"));
        KvError::NoQuorum { waited_ms, reason }
    }

    /// Asks the leader on another node.
    async fn ask(
        &self,
        leader: NodeId,
        request: &ForwardRequest,
        repeatable: bool,
        bound_ms: u64,
    ) -> Attempt<ForwardReply> {
        let ServiceParts { freshness, raft, timings, .. } = &self.0.parts;
        // A leader that died leaves its connection silent for seconds: a new one is heard of sooner.
        let deposed = async {
            freshness.deposed(raft, leader).await;
            // If any leader was heard just now, the old one may have handed over, and then it still answers. A request
            // that cannot be sent again would fail without that answer.
            let timeout = Duration::from_millis(timings.election_timeout_min_ms);
            if !repeatable && freshness.last_heard().is_some_and(|silent| silent < timeout) {
                tokio::time::sleep(timeout).await;
            }
        };
        // A request with a long time limit must not wait for all of it for a leader that has gone silent.
        let silent = async {
            tokio::time::sleep(Duration::from_millis(limits::REQUEST_TIMEOUT_MS)).await;
            while self.has_leader() || !matches!(request, ForwardRequest::Propose(_)) {
                tokio::time::sleep(Duration::from_millis(timings.election_timeout_min_ms)).await;
            }
        };
        let sent = match self.control_for(request) {
            Some(control) => control.call_leader(leader, request.clone(), bound_ms),
            None => self.0.parts.forwarder.forward(leader, request.clone(), bound_ms),
        };
        let answer = tokio::select! {
            biased;
            answer = sent => answer,
            () = deposed => return Attempt::Unknown(format!("node {leader} lost the leadership")),
            () = silent, if bound_ms > limits::REQUEST_TIMEOUT_MS => {
                return Attempt::Unknown(format!("node {leader} does not answer"));
            }
        };
        attempt_of(leader, request, answer)
    }

    /// Waits until this node has applied all that was committed when the call began.
    async fn await_linearizable(&self, until: Instant) -> Result<(), KvError> {
        #[cfg(madsim)]
        if aspen_store::testing::planted::has(aspen_store::testing::planted::Bug::StaleReadAsLinearizable) {
            return Ok(());
        }
        let index = self.confirmed_index(until).await?;
        self.read_in_time(until, self.0.parts.reader.applied(index)).await?;
        // All that this node had applied before its last stop was committed.
        if !self.is_recovered() {
            self.0.recovered.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// The commit index when the call began, from a leader that a quorum has confirmed since.
    async fn confirmed_index(&self, until: Instant) -> Result<u64, KvError> {
        let confirmed = tokio::time::timeout(left(until), self.0.read_index.ask(())).await;
        confirmed.map_err(|_| {
            let reason = "no quorum confirmed a leader".to_owned();
            self.with_own_cause(KvError::NoQuorum { waited_ms: limits::REQUEST_TIMEOUT_MS, reason })
        })?
    }

    /// Refuses a read of this node's own state where that is of no cluster, of the past, or not there yet.
    fn ensure_readable(&self) -> Result<(), KvError> {
        if !observe::look(&self.0.parts.raft, observe::is_initialized) {
            return Err(KvError::NotInitialized);
        }
        self.ensure_member()?;
        if !self.is_recovered() {
            return Err(self.with_own_cause(membership::status::not_recovered(self)));
        }
        Ok(())
    }
}

/// What the leader's answer, or the lack of one, says about a request.
fn attempt_of(
    leader: NodeId,
    request: &ForwardRequest,
    answer: Result<Result<ForwardReply, ClusterError>, ForwardError>,
) -> Attempt<ForwardReply> {
    match answer {
        Ok(Ok(reply)) if reply.answers(request) => Attempt::Done(Ok(reply)),
        Ok(Ok(_)) => Attempt::Unknown(format!("node {leader} answered another request")),
        Ok(Err(error)) => Attempt::of_refusal(error),
        Err(error @ ForwardError::Unreachable { .. }) => Attempt::NotDelivered(error.to_string()),
        Err(error @ ForwardError::NoAnswer { .. }) => Attempt::Unknown(error.to_string()),
    }
}

/// One round of read index for all reads that wait for it.
async fn confirm_read_index(service: Weak<Inner>, reads: Vec<()>) -> Result<Vec<u64>, KvError> {
    let Some(inner) = service.upgrade() else {
        return Err(stopping("the service has ended"));
    };
    let service = KvService(inner);
    let asker = match service.route() {
        // Raft gives no answer while it waits for a disk.
        Route::Remote(_) => {
            let vote = tokio::time::timeout(OWN_VOTE_TIMEOUT, service.own_vote()).await;
            vote.ok().transpose()?
        }
        _ => None,
    };
    let request = ForwardRequest::ReadIndex(asker);
    match service.lead_or_forward(request, true, limits::REQUEST_TIMEOUT_MS).await {
        Ok(ForwardReply::ReadIndex(index)) => Ok(vec![index; reads.len()]),
        Ok(other) => panic!("a read index was answered with {other:?}"),
        // It changes nothing, so nothing is uncertain but the leadership.
        Err(ClusterError::Kv(KvError::OutcomeUnknown { waited_ms })) => {
            let reason = "the leader could not confirm with a majority that it still leads".to_owned();
            Err(KvError::NoQuorum { waited_ms, reason })
        }
        Err(error) => Err(kv_error(error)),
    }
}

/// When a read or a write that begins now must have ended.
fn deadline() -> Instant {
    Instant::now() + Duration::from_millis(limits::REQUEST_TIMEOUT_MS)
}

/// The same for a write, which gets longer if applying it may take seconds.
fn deadline_of(request: &Request) -> Instant {
    let bound_ms =
        if request.may_delete_many() { limits::LARGE_DELETE_TIMEOUT_MS } else { limits::REQUEST_TIMEOUT_MS };
    Instant::now() + Duration::from_millis(bound_ms)
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

fn unreadable(error: impl ToString) -> KvError {
    KvError::Storage { reason: error.to_string() }
}

fn stopping(reason: &str) -> KvError {
    KvError::Stopping { reason: reason.to_owned() }
}

/// Reads and writes meet only errors of reads and writes; another node that runs a newer version may
/// still answer with something else.
fn kv_error(error: ClusterError) -> KvError {
    match error {
        ClusterError::Kv(error) => error,
        other => KvError::NoQuorum { waited_ms: 0, reason: other.to_string() },
    }
}
