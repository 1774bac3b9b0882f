//! A cache of the members' status reports, with one row for each member.
//!
//! A reader passes the maximum age that it accepts. If a row is older, the reader waits for a new request for
//! that member's report (a `Call`). One task, the poller in the crate `cluster`, sends all such requests.
//! Services that run without actors have no poller, so they must not wait for new reports.
//!
//! # Invariants
//!
//! - The age of a row counts from the start of the request that filled it. A reader that demands an age of
//!   zero gets only results of requests that began after it asked.
//! - A request never waits for another, so an unresponsive member delays a reader by one timeout at most.
//! - The outcome of a request never replaces that of a later one.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::status::{MemberReport, MemberView};
use aspen_model::{NodeId, RollbackTerms, limits};
use aspen_raft::clock_offset::ClockOffset;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// Age at which a member's report is fetched again although no reader asks for it. Reports carry the members'
/// clocks, so this node notices a changed clock after about this time.
const IDLE_MAX_AGE: Duration = Duration::from_secs(10);

/// How long the last report of a removed member is kept. It is dropped sooner if the same machine rejoins
/// under a new ID. The time is long enough for a machine to rejoin automatically.
const DEPARTED_KEPT: Duration = Duration::from_secs(60 * 60);

/// The longest that a reader waits for new reports from the members. Requests for reports end sooner, so
/// this timeout expires only if the polling task is not running.
pub const POLLER_TIMEOUT_MS: u64 = 3_500;

/// How long a node that has begun to serve waits for the voters' first reports, from which it learns their
/// clocks. This leaves time to connect, because a member retries a connection within a second.
pub const CLOCKS_WAIT_MS: u64 = 1_500;

const _: () = assert!(limits::REQUEST_TIMEOUT_MS + CLOCKS_WAIT_MS < limits::CLIENT_ATTEMPT_TIMEOUT_MS);

/// The outcome of asking a member for its report, with the offset of the member's clock if it has answered.
pub type Answer = (MemberView, Option<ClockOffset>);

/// The status reports that this node has received from the members since its start.
pub struct Reports {
    members: Box<dyn Fn() -> Vec<NodeId> + Send + Sync>,
    rows: watch::Sender<BTreeMap<NodeId, Row>>,
    demanded: Notify,
    /// Whether the polling task has set the cluster's time from the voters' clocks, or has given up waiting
    /// for the missing ones.
    is_time_known: watch::Sender<bool>,
}

/// The parts of a member's last status report that are kept even if the member stops answering or leaves the
/// cluster.
#[derive(Clone, Default)]
pub struct Reported {
    /// Whether the node is still a member, and has answered the last request for its report.
    pub answers: bool,
    /// The name that the member reported for itself, which may be empty.
    pub name: String,
    /// The member's settings and timer for the downgrade window, which is the period after an upgrade in
    /// which the old build can still be reinstalled. They decide when the cluster version may rise.
    pub downgrade: Option<RollbackTerms>,
    /// The URLs that the member advertises to clients.
    pub client_urls: Vec<String>,
    /// When the report arrived, and the member's clock reading in it, in milliseconds since 1970. It is
    /// `None` if the member runs an early release, which does not report its clock.
    pub clock: Option<(Instant, u64)>,
}

/// A request for one member's report, which the polling task is to send.
#[derive(Clone, Copy)]
pub struct Call {
    /// The member to ask.
    pub node_id: NodeId,
    /// The sequence number of this request among those to the same member, starting at 1.
    number: u64,
}

#[derive(Default)]
struct Row {
    is_due: bool,
    /// The sequence number of the last request for this member's report that has begun. `begun_at` is when it
    /// began.
    begun: u64,
    begun_at: Option<Instant>,
    /// The highest sequence number among the finished requests for this member's report. `answer` is that
    /// request's outcome.
    ended: u64,
    answer: Option<Answer>,
    last: Option<Reported>,
    /// When the node was first seen to be no longer a member.
    left_at: Option<Instant>,
}

impl Row {
    fn is_older_than(&self, age: Duration) -> bool {
        self.begun_at.is_none_or(|at| at.elapsed() >= age)
    }

    fn has_failed(&self) -> bool {
        self.answer.as_ref().is_some_and(|(view, _)| view.report.is_none())
    }

    /// Returns the sequence number of the request whose result a reader must wait for. That is the last
    /// request for this member's report, unless it is older than `max_age`. In that case a new request is
    /// scheduled.
    fn demand(&mut self, max_age: Duration) -> u64 {
        let is_outdated = self.is_older_than(max_age);
        self.is_due |= is_outdated;
        self.begun + u64::from(is_outdated)
    }
}

impl Reported {
    fn of(report: &MemberReport) -> Self {
        let declaration = report.vitals.declaration.as_ref();
        Self {
            answers: true,
            name: declaration.map(|it| it.name.clone()).unwrap_or_default(),
            downgrade: declaration.and_then(|it| it.rollback.clone()),
            client_urls: report.client_urls.clone(),
            clock: Some((Instant::now(), report.vitals.clock_ms)),
        }
    }
}

impl Reports {
    /// An empty table. `members` returns the IDs of the current members.
    pub(crate) fn new(members: impl Fn() -> Vec<NodeId> + Send + Sync + 'static) -> Self {
        Self {
            members: Box::new(members),
            rows: watch::channel(BTreeMap::new()).0,
            demanded: Notify::new(),
            is_time_known: watch::channel(false).0,
        }
    }

    /// Returns each member's status report, or the reason why there is none. A cached result is used if it
    /// was requested less than `max_age` ago. Otherwise, this asks the member again, and waits for the
    /// outcome.
    pub async fn views(&self, max_age: Duration) -> Vec<MemberView> {
        self.answers(max_age).await.into_iter().map(|(view, _)| view).collect()
    }

    /// Returns each member's status report like [`Self::views`], paired with the offset of that member's
    /// clock.
    pub async fn answers(&self, max_age: Duration) -> Vec<Answer> {
        let calls = self.demand(|row| Some(row.demand(max_age)));
        self.await_ends(&calls).await;
        let rows = self.rows.borrow();
        calls.iter().filter_map(|call| rows.get(&call.node_id)?.answer.clone()).collect()
    }

    /// Fetches the reports that are older than `max_age` again, and waits for them. It skips members that did
    /// not answer the last request.
    pub async fn renew_responsive(&self, max_age: Duration) {
        self.await_ends(&self.demand(|row| (!row.has_failed()).then(|| row.demand(max_age)))).await;
    }

    /// The last report of a node, of any age.
    pub fn last(&self, node_id: NodeId) -> Option<Reported> {
        let rows = self.rows.borrow();
        let row = rows.get(&node_id)?;
        Some(Reported { answers: !row.has_failed() && row.left_at.is_none(), ..row.last.clone()? })
    }

    /// Notes that the polling task has set the cluster's time from the voters' clocks, or has given up
    /// waiting for the missing ones.
    pub fn note_time_known(&self) {
        self.is_time_known.send_replace(true);
    }

    pub(crate) fn is_time_known(&self) -> bool {
        *self.is_time_known.borrow()
    }

    /// Waits for [`Self::note_time_known`], for at most [`CLOCKS_WAIT_MS`].
    pub(crate) async fn await_time(&self) {
        let mut is_known = self.is_time_known.subscribe();
        timeout(Duration::from_millis(CLOCKS_WAIT_MS), is_known.wait_for(|is_known| *is_known)).await.ok();
    }

    /// Returns the downgrade settings and timers from the last reports of recently removed members.
    pub(crate) fn departed(&self, is_member: impl Fn(NodeId) -> bool) -> Vec<RollbackTerms> {
        let rows = self.rows.borrow();
        let departed = rows.iter().filter(|(node_id, _)| !is_member(**node_id));
        departed.filter_map(|(_, row)| row.last.as_ref()?.downgrade.clone()).collect()
    }

    /// Schedules the routine requests for reports, which are made even if no reader asks. A member is asked
    /// if it is new, did not answer the last request, or was last asked at least `IDLE_MAX_AGE` ago.
    pub fn schedule(&self) {
        self.demand(|row| {
            let is_retry_due = row.has_failed() && row.ended >= row.begun;
            Some(row.demand(if is_retry_due { Duration::ZERO } else { IDLE_MAX_AGE }))
        });
    }

    /// Waits until requests for reports are due, marks them as begun, and returns them. The caller must send
    /// them at once, and pass each outcome to [`Self::note`].
    pub async fn due_calls(&self) -> Vec<Call> {
        self.demanded.notified().await;
        let mut calls = Vec::new();
        self.rows.send_modify(|rows| {
            for (node_id, row) in rows.iter_mut().filter(|(_, row)| row.is_due) {
                (row.is_due, row.begun, row.begun_at) = (false, row.begun + 1, Some(Instant::now()));
                calls.push(Call { node_id: *node_id, number: row.begun });
            }
        });
        calls
    }

    /// Stores the outcome of `call`: the member's report, or the failure to get it. The outcome is ignored if
    /// a later request to that member has already ended.
    pub fn note(&self, call: Call, answer: Answer) {
        self.rows.send_modify(|rows| {
            let Some(row) = rows.get_mut(&call.node_id).filter(|row| row.ended <= call.number) else {
                return;
            };
            let reported = answer.0.report.as_ref().map(Reported::of);
            (row.ended, row.answer) = (call.number, Some(answer));
            let Some(reported) = reported else { return };
            let member_name = row.left_at.is_none().then(|| reported.name.clone());
            row.last = Some(reported);
            // If this machine has rejoined under a new ID, drop the report kept for its old ID. The new
            // report carries the machine's downgrade settings again.
            for departed in rows.values_mut().filter(|row| row.left_at.is_some()) {
                departed.last.take_if(|last| Some(&last.name) == member_name.as_ref());
            }
        });
    }

    /// Selects the report requests that the caller wants to wait for, and wakes the polling task if any
    /// request is due. `call_of` is called with each member's row. It returns the sequence number of the
    /// request to wait for, or `None` to skip that member.
    ///
    /// This also adds rows for new members, and drops the rows of nodes that left more than `DEPARTED_KEPT`
    /// ago.
    fn demand(&self, call_of: impl Fn(&mut Row) -> Option<u64>) -> Vec<Call> {
        let members = (self.members)();
        let mut calls = Vec::new();
        self.rows.send_modify(|rows| {
            rows.retain(|node_id, row| {
                members.contains(node_id)
                    || row.left_at.get_or_insert_with(Instant::now).elapsed() < DEPARTED_KEPT
            });
            for node_id in members {
                let row = rows.entry(node_id).or_default();
                row.left_at = None;
                calls.extend(call_of(row).map(|number| Call { node_id, number }));
                if row.is_due {
                    self.demanded.notify_one();
                }
            }
        });
        calls
    }

    async fn await_ends(&self, calls: &[Call]) {
        let is_open = |rows: &BTreeMap<NodeId, Row>, call: &Call| {
            rows.get(&call.node_id).is_some_and(|row| row.ended < call.number)
        };
        let mut rows = self.rows.subscribe();
        let ends = rows.wait_for(|rows| !calls.iter().any(|call| is_open(rows, call)));
        if timeout(Duration::from_millis(POLLER_TIMEOUT_MS), ends).await.is_ok() {
            return;
        }
        // Unfinished calls are recorded as failed, so that the reader does not mistake an old report for a
        // new one.
        for call in calls.iter().filter(|call| is_open(&self.rows.borrow(), call)) {
            let reason = format!("this node could not ask it within {POLLER_TIMEOUT_MS} ms");
            self.note(*call, (MemberView::without_report(call.node_id, None, reason), None));
        }
    }
}

#[cfg(test)]
mod tests;
