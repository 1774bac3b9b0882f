//! Whether this node may campaign, by its part in the cluster and by its disk. Raft's own switch follows both.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use aspen_membership::history::testimony::Stage;

use crate::RaftHandle;

/// See the module. Without a [`Guard`](crate::guard::Guard), the node is a member.
#[derive(Debug)]
pub(crate) struct Gate {
    /// The stage, and whether the node is fit.
    state: Mutex<(Stage, bool)>,
    /// Each request reads this.
    is_excluded: AtomicBool,
}

impl Default for Gate {
    fn default() -> Self {
        Self { state: Mutex::new((Stage::Member, true)), is_excluded: AtomicBool::new(false) }
    }
}

impl Gate {
    pub(crate) fn stage(&self) -> Stage {
        self.lock().0
    }

    pub(crate) fn is_excluded(&self) -> bool {
        self.is_excluded.load(Ordering::Acquire)
    }

    /// Whether neither its disk nor its removal keeps the node out of elections.
    pub(crate) fn is_fit(&self) -> bool {
        self.lock().1
    }

    pub(crate) fn may_campaign(&self) -> bool {
        *self.lock() == (Stage::Member, true)
    }

    pub(crate) fn set_stage(&self, raft: &RaftHandle, stage: Stage) {
        self.is_excluded.store(stage.is_excluded(), Ordering::Release);
        self.change(raft, |state| state.0 = stage);
    }

    pub(crate) fn set_fit(&self, raft: &RaftHandle, is_fit: bool) {
        self.change(raft, |state| state.1 = is_fit);
    }

    fn change(&self, raft: &RaftHandle, change: impl FnOnce(&mut (Stage, bool))) {
        let mut state = self.lock();
        change(&mut state);
        raft.runtime_config().elect(*state == (Stage::Member, true));
    }

    fn lock(&self) -> MutexGuard<'_, (Stage, bool)> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}
