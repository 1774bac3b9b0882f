//! Detects that another node's data directory was rolled back. This node remembers the furthest log position
//! and vote that the other node has reported. If a process (one run) of that node later reports less, its
//! directory was rolled back.
//!
//! # Invariants
//!
//! - Only progress that survives a power cut is remembered, so uncommitted log entries never count.
//! - A new process may run on a copy of the data directory while the original still runs. So it replaces the
//!   remembered process only after it has finished its startup checks and the two nodes have compared their
//!   logs.
//! - A message proves no rollback if a newer message from the same node may have overtaken it.

#[cfg(test)]
mod tests;

use std::time::Instant;

use aspen_store::metadata::rollback::{DurablePosition, Process};
use aspen_store::types::LogId;

use super::testimony::Introduction;

/// What this node remembers of another node's processes, to detect that its data directory was rolled back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    /// The other node's last process that has taken part in the cluster, with the furthest log position and
    /// vote that it has reported.
    pub known: Option<Process>,
    /// A newer process of the other node, which was accepted provisionally. It replaces `known` only once it
    /// reports its durable log position.
    on_trial: Option<Process>,
    /// The boot ID of a process of the other node that was rolled back, but is not excluded from the cluster
    /// for that. It is exempt because its log was already ahead of this node's before the two nodes compared
    /// their histories. The exemption lasts even after this node catches up.
    pub outgrown_by: Option<u64>,
    /// Whether the process in `known` has itself reported the committed entry that is recorded there. If
    /// false, the entry was carried over from the node's previous process. The new process may then report a
    /// lower commit index without a rollback, because a power cut can lower that index while the entry stays
    /// in the log.
    has_told: bool,
    /// When `known` or `on_trial` last changed.
    changed_at: Option<Instant>,
}

/// The result of checking another node's process for a rollback, against what this node remembers of that
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weight {
    UpToDate,
    /// The checked process runs on a rolled-back data directory. The value is the process that this node
    /// remembers; the directory lacks its start, its vote or its committed entry.
    Behind(Process),
    /// The check proves nothing. Another process of the same node was heard in the meantime, so the message
    /// under check may be stale.
    Overtaken,
}

impl Evidence {
    pub fn recalled(known: Process) -> Self {
        Self { known: Some(known), ..Self::default() }
    }

    /// Returns the other node's most recently accepted process, even if it was accepted only provisionally.
    pub fn latest(&self) -> Option<Process> {
        self.on_trial.or(self.known)
    }

    pub fn has_accepted(&self, process: &Process) -> bool {
        [self.known, self.on_trial].iter().flatten().any(|it| is_same(it, process))
    }

    /// Checks whether `other`, another node's report about itself, shows that its data directory was rolled
    /// back. `began` is a time before that report was made. If this node leads, `acknowledged` is the last
    /// committed entry that the other node has acknowledged to it.
    pub fn weigh(&self, other: &Introduction, acknowledged: Option<LogId>, began: Instant) -> Weight {
        let next = &other.process;
        let is_newer = self.changed_at.is_some_and(|at| at >= began);
        if is_newer {
            return if self.has_accepted(next) { Weight::UpToDate } else { Weight::Overtaken };
        }
        let Some(known) = self.known.filter(|known| known.incarnation == next.incarnation) else {
            return Weight::UpToDate;
        };
        let is_behind = if next.boot == known.boot {
            // The same boot ID does not rule out a rollback: a virtual machine that resumes from an old
            // snapshot keeps it. That machine's log may also have regained its old length, so its last
            // committed entry is compared too.
            let committed = other.testimony.as_ref().map(|it| it.committed.map(|position| position.log_id));
            let committed =
                committed.filter(|_| self.has_told).map(|log| DurablePosition { log, ..next.reached });
            [Some(next.reached), committed].iter().flatten().any(|now| now.lacks(&known.reached))
        } else {
            // `acknowledged` is ignored for a process that is already accepted. That process may have
            // acknowledged more entries since it sent `other`, and would wrongly look rolled back.
            let acknowledged =
                DurablePosition { log: acknowledged.filter(|_| !self.has_accepted(next)), vote: None };
            next.starts <= known.starts
                || is_forgotten(&known, next, &other.boots)
                || next.reached.lacks(&known.reached)
                || next.reached.lacks(&acknowledged)
        };
        if is_behind { Weight::Behind(known) } else { Weight::UpToDate }
    }

    /// Records that this node has accepted `other.process`, which normally replaces the remembered process in
    /// `known`. If the process is still in its startup checks (stage `Asking` or `Disputed`), it is recorded
    /// only provisionally, because it may run on a copied data directory.
    pub fn accept(&mut self, other: &Introduction, began: Instant, now: Instant) {
        let is_known = self.known.is_some_and(|known| is_same(&known, &other.process));
        if is_known || other.testimony.as_ref().is_some_and(|it| it.stage.waits()) {
            return self.accept_on_trial(other.process, began, now);
        }
        self.replace(other.process);
        self.changed_at = Some(now);
    }

    /// Records an accepted process provisionally. It replaces `known` only once it reports its durable
    /// position.
    pub fn accept_on_trial(&mut self, next: Process, began: Instant, now: Instant) {
        let before = self.on_trial;
        if self.known.is_some_and(|known| is_same(&known, &next)) {
            // The known process still runs. So a different process that was provisionally accepted before
            // this message must be a copy, and is forgotten.
            self.on_trial = self.on_trial.filter(|_| self.changed_at.is_some_and(|at| at >= began));
        } else {
            self.on_trial = Some(self.on_trial.filter(|on_trial| is_same(on_trial, &next)).unwrap_or(next));
        }
        if before != self.on_trial {
            self.changed_at = Some(now);
        }
    }

    /// Forgets the other node's remembered process and log position. A process that is behind that position
    /// then no longer counts as rolled back.
    pub fn forgive(&mut self) {
        self.known = None;
    }

    /// Records `reached`, the durable position that the process with the boot ID `boot` reports. Returns the
    /// furthest position that its node has reported.
    pub fn advance(&mut self, boot: u64, reached: DurablePosition, now: Instant) -> DurablePosition {
        let before = self.known;
        if let Some(on_trial) = self.on_trial.filter(|on_trial| on_trial.boot == boot) {
            let is_overtaken = |known: &Process| {
                known.incarnation == on_trial.incarnation && on_trial.reached.lacks(&known.reached)
            };
            match self.known.filter(is_overtaken) {
                // The known process has got further than the new process. The new one may run on a copied
                // data directory, so it is not adopted.
                Some(original) => return original.reached,
                None => self.replace(on_trial),
            }
        }
        // A report from any process but the remembered one is ignored. Another process of the same node may
        // have been accepted since the reporting one connected.
        let Some(known) = self.known.as_mut().filter(|known| known.boot == boot) else { return reached };
        if !reached.lacks(&known.reached) {
            (known.reached, self.has_told) = (reached, true);
        }
        let furthest = known.reached;
        if before != self.known {
            self.changed_at = Some(now);
        }
        furthest
    }

    fn replace(&mut self, next: Process) {
        // The remembered log position is carried over from the previous process. The new process's own
        // position is not used, because it is the end of its log, which may be uncommitted.
        let log =
            self.known.filter(|known| known.incarnation == next.incarnation).and_then(|it| it.reached.log);
        self.has_told = false;
        self.outgrown_by = None;
        (self.known, self.on_trial) =
            (Some(Process { reached: DurablePosition { log, ..next.reached }, ..next }), None);
    }
}

fn is_same(one: &Process, other: &Process) -> bool {
    (one.incarnation, one.boot) == (other.incarnation, other.boot)
}

/// Whether the process `next` runs on a copy of the data directory that was made before the process `known`
/// started.
///
/// Comparing start counts cannot always show this, because each restart of the copy raises its count. So this
/// uses `boots`, the boot IDs of the directory's recent starts, newest first. It returns true if the start
/// with the same number as `known` has a different boot ID there.
fn is_forgotten(known: &Process, next: &Process, boots: &[u64]) -> bool {
    let starts_ago = next.starts.checked_sub(known.starts).and_then(|ago| usize::try_from(ago).ok());
    starts_ago.and_then(|ago| boots.get(ago)).is_some_and(|boot| *boot != known.boot)
}
