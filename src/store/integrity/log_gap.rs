//! Detects at startup that the log was purged beyond the last entry that the state has applied.
//!
//! The entries between those two indexes are then missing from both the log and the state. So the node has
//! lost writes, and must be repaired.

use crate::state::StateMachine;
use crate::wal::DiskLog;

/// A range of lost log entries, after `applied` and up to `purged`. They were purged from the Raft log, but
/// neither the state nor a snapshot includes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The index of the last entry that the state or a snapshot includes, whichever is higher. It is `None`
    /// if neither includes any entry.
    pub applied: Option<u64>,
    /// The last entry that was purged from the log.
    pub purged: u64,
}

impl Gap {
    /// Returns the gap if `log` has purged entries that neither `state` nor its snapshot includes. Returns
    /// `None` if no entries are missing.
    pub fn between(log: &DiskLog, state: &StateMachine) -> Option<Self> {
        let applied = state.reader().applied_index().max(state.snapshot_index());
        log.purged_index().filter(|purged| applied < Some(*purged)).map(|purged| Self { applied, purged })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offline::verify::tests::store::{Closed, Open, Store};
    use crate::state::store::STATE_FILE;

    #[test]
    fn lost_state_leaves_a_gap_unless_a_snapshot_fills_it() {
        let store = Store::written(Closed::Cleanly);
        std::fs::remove_file(store.dir().join(STATE_FILE)).unwrap();
        let Open { log, state, .. } = Open::at(store.dir()).unwrap();
        assert_eq!(Gap::between(&log, &state), None);
        drop((log, state));

        std::fs::remove_file(store.snapshot()).unwrap();
        let Open { log, state, .. } = Open::at(store.dir()).unwrap();
        assert_eq!(Gap::between(&log, &state), Some(Gap { applied: None, purged: 20 }));
    }
}
