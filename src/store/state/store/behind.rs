//! The changes that are checkpointed while a defragmentation copies the state, and that its copy still lacks.

use crate::mvcc::tables::Unsaved;

/// Memory taken by changes that are kept for the copy. If there are more, the copy is given up.
pub(super) const SHRINK_BEHIND_MAX_BYTES: usize = 256 * 1024 * 1024;

/// What was written to disk since a copy was begun, the oldest first.
#[derive(Default)]
pub(super) struct Behind {
    pub(crate) changes: Vec<Unsaved>,
    pub(super) bytes: usize,
}

impl Behind {
    pub(super) fn push(&mut self, changes: Unsaved) {
        self.bytes += changes.bytes();
        if self.bytes <= SHRINK_BEHIND_MAX_BYTES {
            self.changes.push(changes);
        } else {
            self.changes.clear();
        }
    }

    /// Whether no change was dropped.
    pub(super) fn is_whole(&self) -> bool {
        self.bytes <= SHRINK_BEHIND_MAX_BYTES
    }
}
