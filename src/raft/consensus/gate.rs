//! Decides whether this node may campaign, from its membership stage and its disk's health, and turns
//! openraft's elections on or off to match.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use aspen_membership::lineage::testimony::Stage;

use crate::RaftHandle;

/// Whether a node is suited to lead. A node that was removed, or whose disk hangs, is unfit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fitness {
    Fit,
    /// Its disk is full or slow, so it campaigns only if the others have elected no leader for a while.
    LastResort,
    Unfit,
}

/// Turns this node's elections on or off. The node may campaign only if it is fit to lead, and the checks for a rolled-back data
/// directory have admitted it (`Stage::Member`). Without a [`Guard`](crate::guard::Guard), which runs those checks, only the
/// fitness counts.
#[derive(Debug)]
pub struct ElectionGate {
    state: Mutex<(Stage, Fitness)>,
    /// Whether this node is excluded from its cluster. It is a copy of `Stage::is_excluded`, so that each request can read it
    /// without the lock.
    is_excluded: AtomicBool,
}

impl Default for ElectionGate {
    fn default() -> Self {
        Self { state: Mutex::new((Stage::Member, Fitness::Fit)), is_excluded: AtomicBool::new(false) }
    }
}

impl ElectionGate {
    pub fn stage(&self) -> Stage {
        self.lock().0
    }

    pub fn is_excluded(&self) -> bool {
        self.is_excluded.load(Ordering::Acquire)
    }

    /// Whether the node can be elected, even if only as a last resort. Such a node may hold the only copy of
    /// a write, so voters that are starting must wait for it.
    pub(crate) fn is_electable(&self) -> bool {
        self.lock().1 != Fitness::Unfit
    }

    pub fn may_campaign(&self) -> bool {
        *self.lock() == (Stage::Member, Fitness::Fit)
    }

    pub(crate) fn set_stage(&self, raft: &RaftHandle, stage: Stage) {
        self.is_excluded.store(stage.is_excluded(), Ordering::Release);
        self.change(raft, |state| state.0 = stage);
    }

    pub fn set_fitness(&self, raft: &RaftHandle, fitness: Fitness) {
        self.change(raft, |state| state.1 = fitness);
    }

    fn change(&self, raft: &RaftHandle, change: impl FnOnce(&mut (Stage, Fitness))) {
        let mut state = self.lock();
        change(&mut state);
        raft.runtime_config().elect(*state == (Stage::Member, Fitness::Fit));
    }

    fn lock(&self) -> MutexGuard<'_, (Stage, Fitness)> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_with_a_full_disk_is_waited_for_before_it_campaigns() {
        let gate = ElectionGate::default();
        for (fitness, expected) in [(Fitness::LastResort, (true, false)), (Fitness::Unfit, (false, false))] {
            gate.lock().1 = fitness;
            assert_eq!((gate.is_electable(), gate.may_campaign()), expected);
        }
    }
}
