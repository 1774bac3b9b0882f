//! Decides from the members' reports whether the leader should transfer the leadership, and to which voter.
//!
//! # Invariants
//!
//! - The leadership only moves to a strictly higher priority, so transfers alone never form a cycle.
//! - The target must have been fit to lead (see `is_fit`) in every poll of the last `STEADY_MS`, all within
//!   the current term. If the leader has priority 0, `STEADY_AT_ZERO_MS` is enough.
//! - Repeated transfers to the same voter back off, whether they failed or the voter lost the leadership
//!   again. As the one exception, a leader with priority 0 uses the shortest pause if the last transfer
//!   succeeded.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use aspen_model::status::{MemberReport, MemberView};
use aspen_model::{NodeId, NodeState};

/// How long a voter must have been fit to lead before it gets the leadership. This keeps the leadership away
/// from a node that crashes soon after each start.
const STEADY_MS: u64 = 10_000;

/// Replaces `STEADY_MS` while the current leader has priority 0: a voter then gets the leadership after being
/// fit to lead for only this long. This time spans three polls.
const STEADY_AT_ZERO_MS: u64 = 1_000;

/// Initial pause before another leadership transfer to the same voter. The pause doubles with each transfer,
/// because every transfer interrupts writes.
const BACKOFF_MIN_MS: u64 = 15_000;

/// Longest pause between two transfers to the same voter.
const BACKOFF_MAX_MS: u64 = 600_000;

/// After this long without a leadership transfer to a voter, the pause between transfers to that voter resets
/// to its minimum.
const BACKOFF_RESET_MS: u64 = 2 * BACKOFF_MAX_MS;

/// The members' reports, as a leader has just received them.
pub(super) struct Poll<'a> {
    pub leader: NodeId,
    pub term: u64,
    pub voters: &'a [NodeId],
    pub views: &'a [MemberView],
}

impl Poll<'_> {
    /// Whether the next poll should follow soon, because a leadership transfer may be due. That is the case
    /// if any of these holds:
    ///
    /// - A voter has a higher priority than the leader.
    /// - The leader has priority 0, and a voter's report is missing.
    /// - The leader's own report is missing.
    pub fn is_urgent(&self) -> bool {
        self.report_of(self.leader).is_none_or(|own| {
            let is_voter_missing = || self.voters.iter().any(|voter| self.report_of(*voter).is_none());
            self.above(own).next().is_some() || own.vitals.leader_priority == 0 && is_voter_missing()
        })
    }

    fn report_of(&self, node_id: NodeId) -> Option<&MemberReport> {
        self.views.iter().find(|view| view.node_id == node_id)?.report.as_ref()
    }

    /// Returns the voters whose `leader_priority` is higher than the leader's, with their reports. `own` is
    /// the leader's report.
    fn above(&self, own: &MemberReport) -> impl Iterator<Item = (NodeId, &MemberReport)> {
        let own = own.vitals.leader_priority;
        let reports = self.voters.iter().filter_map(|voter| Some((*voter, self.report_of(*voter)?)));
        reports.filter(move |(_, report)| report.vitals.leader_priority > own)
    }

    /// Whether the voter that sent `report` could lead now. Among other conditions, it must have applied
    /// `committed`, the leader's committed index at the previous poll. The current index is not used, because
    /// under heavy writes even a healthy voter is always slightly behind it.
    fn is_fit(&self, report: &MemberReport, committed: Option<u64>) -> bool {
        let paths = report.peers.iter().filter(|path| path.path_type.is_some());
        let reached = 1 + paths.filter(|path| self.voters.contains(&path.node_id)).count();
        report.state == NodeState::Serving
            && (report.term, report.leader) == (self.term, Some(self.leader))
            && report.applied_index >= committed
            && report.disk.is_none_or(|disk| disk.state.may_lead())
            && !report.vitals.is_stopping
            && reached > self.voters.len() / 2
    }
}

/// Decides when to transfer the leadership and to which voter, based on earlier polls of the members and
/// earlier transfers.
#[derive(Default)]
pub(super) struct Policy {
    /// The term of the previous poll.
    term: u64,
    /// The leader's committed index at the previous poll.
    committed: Option<u64>,
    /// For each voter with a higher priority than the leader's, the time since which it has been fit to lead.
    fit_since: BTreeMap<NodeId, Instant>,
    /// The recent leadership transfers to each voter, for backoff. They are kept when the term changes,
    /// because every transfer changes the term.
    transfers: BTreeMap<NodeId, Transfers>,
}

struct Transfers {
    count: u32,
    last_at: Instant,
    has_failed: bool,
}

impl Policy {
    /// Records a poll, and returns the voter that should get the leadership now, if any.
    pub fn successor(&mut self, poll: &Poll<'_>, now: Instant) -> Option<NodeId> {
        if std::mem::replace(&mut self.term, poll.term) != poll.term {
            self.forget_polls();
        }
        self.transfers.retain(|_, past| now - past.last_at < Duration::from_millis(BACKOFF_RESET_MS));
        let before = std::mem::take(&mut self.fit_since);
        // Choose no successor if this leader is stopping, because its shutdown transfers the leadership
        // anyway.
        let own = poll.report_of(poll.leader).filter(|own| !own.vitals.is_stopping)?;
        let committed = std::mem::replace(&mut self.committed, own.committed_index);
        let fit: Vec<_> = poll.above(own).filter(|(_, report)| poll.is_fit(report, committed)).collect();
        self.fit_since = fit.iter().map(|(id, _)| (*id, before.get(id).copied().unwrap_or(now))).collect();

        let steady = Duration::from_millis(if own.vitals.leader_priority == 0 {
            STEADY_AT_ZERO_MS
        } else {
            STEADY_MS
        });
        let allowed =
            || fit.iter().filter(|(id, _)| !self.is_backing_off(*id, own.vitals.leader_priority, now));
        // Consider only the voters with the highest priority, even if none of them has been fit for as long
        // as `steady` yet. Transferring to a lower-priority voter now would require a second transfer later.
        let highest = allowed().map(|(_, report)| report.vitals.leader_priority).max()?;
        let successor = allowed().find(|(id, report)| {
            // The voter may have restarted between two polls, so cap `fit_for` at its uptime.
            let fit_for = (now - self.fit_since[id]).min(Duration::from_secs(report.uptime_s));
            report.vitals.leader_priority == highest && fit_for >= steady
        });
        successor.map(|(id, _)| *id)
    }

    /// Forgets how long each voter has been fit to lead. Each voter must then stay fit for the full waiting
    /// time again before it can get the leadership.
    pub fn forget_polls(&mut self) {
        self.fit_since.clear();
    }

    /// Records that a transfer has succeeded or failed, which starts the backoff for that voter.
    pub fn note_transfer(&mut self, to: NodeId, has_failed: bool, now: Instant) {
        let count = self.transfers.get(&to).map_or(0, |past| past.count).saturating_add(1);
        self.transfers.insert(to, Transfers { count, last_at: now, has_failed });
        self.forget_polls();
    }

    fn is_backing_off(&self, to: NodeId, own_priority: u32, now: Instant) -> bool {
        self.transfers.get(&to).is_some_and(|past| {
            // The pause between transfers normally doubles with each transfer. A leader of priority 0 must
            // not keep the leadership for minutes, so it uses the shortest pause unless the last transfer
            // failed.
            let doublings = if own_priority == 0 && !past.has_failed { 0 } else { past.count - 1 };
            let pause_ms = BACKOFF_MIN_MS.saturating_mul(2_u64.saturating_pow(doublings));
            now - past.last_at < Duration::from_millis(pause_ms.min(BACKOFF_MAX_MS))
        })
    }
}

#[cfg(test)]
mod tests;
