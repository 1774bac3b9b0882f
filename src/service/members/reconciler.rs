//! The reconciler: while this node leads, it changes the membership to match the members' settings and the
//! operators' requests (ADR 0056).
//!
//! It works in rounds. Each round reads a `View` of the cluster, and takes at most one step, such as a
//! promotion. The functions `next_step` and `verdict` decide from that view alone, so a new leader continues
//! where the previous one stopped. The Raft actor runs the rounds. It also runs all membership changes one at
//! a time, whether they come from the reconciler or from an operator.
//!
//! # Invariants
//!
//! - A view includes all entries that earlier leaders committed, and its membership is committed.
//! - A member is removed because of the members' settings only if the members reported those settings in the
//!   same round.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aspen_membership::reconciler::contacts::Contacts;
use aspen_membership::reconciler::next_step::next_step;
pub use aspen_membership::reconciler::report::Report;
use aspen_membership::reconciler::step::Step;
use aspen_membership::reconciler::view::{Contact, View};
use aspen_model::status::Finding;
use aspen_model::{ClusterError, NodeId, Severity, limits};
use aspen_raft::consensus::observe::{self, Metrics};
use aspen_raft::consensus::operations::Operation;
use aspen_raft::forward::ForwardRequest;
use aspen_store::types::LogId;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use self::applicants::Applicants;
use crate::leader::reconfiguration::version;
use crate::{Services, deadline};

mod applicants;
mod observation;

/// Pause between two rounds, in each of which the leader checks whether the membership needs a change.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// How long the reconciler waits before it completes a half-finished membership change. The wait is needed
/// because the request that began the change may still be running. It is slightly less than `ROUND_INTERVAL`,
/// so that it is over by the reconciler's next round, even if that round begins early.
const COMPLETION_DELAY: Duration = Duration::from_millis(450);

/// How often the reconciler polls the members while it is idle: no membership change is due, and no member
/// has become responsive or unresponsive.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Pause after one of the reconciler's membership changes has failed. It gives changes that operators have
/// requested a chance to run.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The name under which the reconciler stores the problems (findings) that it detects. `aspen doctor` shows
/// them.
const SOURCE: &str = "reconciler";

/// A callback that asks the members for their status reports, and returns them by node ID. A report has a
/// member's settings, applied index and disk status. The callback must finish within a second.
pub type Poll = Arc<dyn Fn() -> BoxFuture<'static, BTreeMap<NodeId, Report>> + Send + Sync>;

/// Runs a reconciler (the leader's loop that changes the membership) until this future is dropped. This
/// variant needs no Raft actor. It also does not poll the members, so it works without their reports.
pub fn reconcile(services: Services) -> BoxFuture<'static, ()> {
    let mut reconciler = Reconciler::new(services, Arc::new(|| Box::pin(async { BTreeMap::new() })));
    Box::pin(async move {
        loop {
            reconciler.round().await;
        }
    })
}

/// Brings the membership in line with the members' settings and the operators' requests, while this node
/// leads.
pub struct Reconciler {
    services: Services,
    poll: Poll,
    started_at: Instant,
    tenure: Tenure,
}

/// The reconciler's state for one term of leadership. It is reset when the term changes or this node stops
/// leading.
#[derive(Default)]
struct Tenure {
    term: u64,
    contacts: Contacts,
    applicants: Applicants,
    /// Lets rounds skip polling the members while nothing needs to change. A round that finds nothing to do
    /// sets it to the membership's log ID, each member's responsiveness, and a deadline. Polling resumes when
    /// the membership or a member's responsiveness changes, or the deadline passes.
    idle: Option<(Option<LogId>, BTreeMap<NodeId, Contact>, Instant)>,
    /// The next membership change or leadership transfer to make, and the time at which it first became due.
    due: Option<(Step, Instant)>,
    /// The first error with which the step in `due` has failed.
    failure: Option<ClusterError>,
}

impl Reconciler {
    /// A reconciler that has observed nothing yet.
    pub fn new(services: Services, poll: Poll) -> Self {
        Self { services, poll, started_at: Instant::now(), tenure: Tenure::default() }
    }

    /// Runs one round. If this node leads, it makes the membership change or leadership transfer that is due,
    /// if any. Then it waits until it is time for the next round.
    pub fn round(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Services { replica, reconfiguration, .. } = self.services.clone();
            let roles_changed = replica.consensus.roles_changed.notified();
            if !replica.is_leader() || self.tenure.term != replica.term() {
                self.tenure = Tenure { term: replica.term(), ..Tenure::default() };
                replica.observe_starts();
                replica.findings.set(SOURCE, Vec::new());
                reconfiguration.admissions.unlogged().clear();
                reconfiguration.applications.take();
            }
            if replica.is_leader()
                && let Err(error) = self.lead().await
            {
                tracing::debug!("the reconciler skips a round: {error}");
            }
            tokio::select! {
                biased;
                () = roles_changed => {
                    replica.raft.wait(Some(ROUND_INTERVAL)).metrics(is_settled, "the membership is applied").await.ok();
                }
                () = reconfiguration.applications.arrived.notified() => {}
                () = aspen_raft::ticks::pause(ROUND_INTERVAL) => {}
            }
        })
    }

    async fn lead(&mut self) -> Result<(), ClusterError> {
        let Services { replica, reconfiguration, state, .. } = self.services.clone();
        let admissions = &reconfiguration.admissions;
        admissions.note_members().await;
        version::raise(admissions).await;
        let pending = reconfiguration.applications.take();
        if !pending.is_empty() {
            // Confirm the leadership before answering the requests for node IDs. A deposed leader would
            // decide them from an outdated membership.
            state.await_linearizable(deadline()).await?;
        } else if self.is_idle() {
            return Ok(());
        }
        let mut reports = (self.poll)().await;
        reports.entry(replica.node_id()).or_default().declaration = replica.declarations.own();
        let (metrics, contacts) = self.observe(&reports);
        if !is_settled(&metrics) || metrics.current_term != self.tenure.term {
            pending.into_iter().for_each(|it| reconfiguration.applications.push(it));
            return Ok(());
        }
        let mut view = observation::view(admissions, &metrics, &contacts, &reports)?;
        view.admitted_by_list.clone_from(&self.tenure.applicants.by_list);
        admissions.record_machines(view.update_machines()).await?;
        let (step, mut findings) = next_step(&view);
        let release = self.tenure.applicants.decide(&self.services, &view, pending).await?;
        findings.extend(self.tenure.applicants.findings());
        let step = release.or(step);
        if self.tenure.due.as_ref().map(|(due, _)| due) != step.as_ref() {
            (self.tenure.due, self.tenure.failure) = (step.map(|step| (step, Instant::now())), None);
        }
        self.publish(&view, findings);
        let until = Instant::now() + IDLE_POLL_INTERVAL;
        self.tenure.idle =
            self.tenure.due.is_none().then(|| (*metrics.membership_config.log_id(), contacts, until));
        // An operator's change that is still running looks the same as an interrupted one. So give it a
        // moment to finish before the reconciler completes it.
        let is_overdue =
            |(step, since): &(Step, Instant)| !step.is_completion() || since.elapsed() >= COMPLETION_DELAY;
        let Some((step, _)) = self.tenure.due.clone().filter(is_overdue) else { return Ok(()) };
        match self.take(&view, &metrics, &step).await {
            Err(error) if error != ClusterError::ChangeInProgress && replica.is_leader() => {
                self.tenure.failure.get_or_insert(error);
                sleep(RETRY_PAUSE).await;
            }
            _ => {}
        }
        Ok(())
    }

    fn observe(&mut self, reports: &BTreeMap<NodeId, Report>) -> (Metrics, BTreeMap<NodeId, Contact>) {
        let replica = &self.services.replica;
        let metrics = observe::metrics(&replica.raft);
        let sample = observation::sample(replica, &metrics, reports, self.started_at.elapsed());
        let contacts = self.tenure.contacts.update(&sample);
        (metrics, contacts)
    }

    fn is_idle(&mut self) -> bool {
        let (metrics, contacts) = self.observe(&BTreeMap::new());
        let Some((membership, seen, until)) = &self.tenure.idle else { return false };
        Instant::now() < *until && metrics.membership_config.log_id() == membership && contacts == *seen
    }

    fn publish(&self, view: &View, mut findings: Vec<Finding>) {
        if let Some((step, _)) = &self.tenure.due {
            let change = step.change().unwrap_or_default();
            let step = step.describe(view);
            findings.push(match &self.tenure.failure {
                None => Finding::new(
                    Severity::Note,
                    "membership_changes",
                    format!("the leader is about to {step}"),
                    "wait",
                )
                .about(change.promote.into_iter().chain(change.remove)),
                // This finding lists no member, so that the doctor still gives its own advice on each.
                Some(error) => {
                    let message = format!("the leader has failed to {step}, and keeps trying: {error}");
                    Finding::new(Severity::Warning, "membership_waits", message, "resolve the other findings")
                }
            });
        }
        let new_findings = self.services.replica.findings.set(SOURCE, findings);
        for Finding { message, action, .. } in new_findings.iter().filter(|it| it.severity != Severity::Note)
        {
            tracing::warn!("{message}; {action}");
        }
    }

    async fn take(&self, view: &View, seen: &Metrics, step: &Step) -> Result<(), ClusterError> {
        let Services { replica, state, reconfiguration, audit, .. } = &self.services;
        let timeout_ms = limits::MEMBERSHIP_TIMEOUT_MS;
        reconfiguration.admissions.release(step.records(view)).await?;
        if observe::with_metrics(&replica.raft, |now| {
            now.membership_config != seen.membership_config || now.vote != seen.vote
        }) {
            return Err(ClusterError::ChangeInProgress);
        }
        let attempt = match (step, step.change()) {
            (_, Some(change)) => state.router.lead(&ForwardRequest::Reconcile(change), timeout_ms).await,
            (Step::TransferLeadership, _) => {
                state.router.lead(&ForwardRequest::TransferLeader(None), timeout_ms).await
            }
            _ => reconfiguration.changes.run(Operation::FinishJoint, Duration::from_millis(timeout_ms)).await,
        };
        attempt.into_result(0)?;
        let text = step.describe(view);
        match step {
            Step::Promote(new) => new.iter().for_each(|id| {
                tracing::info!(
                    member = view.members[id].machine.name,
                    "node {id} has caught up and was promoted to voter"
                );
            }),
            _ if step.is_completion() => {
                tracing::info!("completed an interrupted membership change with this step: {text}");
            }
            _ => tracing::info!("the reconciler has taken this step: {text}"),
        }
        count_step(step.kind());
        audit.note("leader", "member change", &text);
        Ok(())
    }
}

/// Counts an automatic membership action, such as a promotion or an admission, in the metrics.
pub fn count_step(kind: &'static str) {
    metrics::counter!("aspen_automatic_steps_total", "step" => kind).increment(1);
}

/// Whether this leader has applied the latest membership entry, and every entry that earlier leaders
/// committed.
fn is_settled(metrics: &Metrics) -> bool {
    metrics.last_applied.is_some_and(|applied| applied.leader_id == *metrics.vote.leader_id())
        && metrics.last_applied >= *metrics.membership_config.log_id()
}
