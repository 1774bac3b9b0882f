//! The changes that are checkpointed while a defragmentation copies the state, and that its copy still lacks.

use crate::mvcc::tables::Unsaved;

/// What was written to disk since a copy was begun, the oldest first.
pub(super) struct Behind {
    pub(crate) changes: Vec<Unsaved>,
    pub(super) bytes: usize,
    /// With more, the copy is given up.
    pub(super) max_bytes: usize,
}

impl Behind {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { changes: Vec::new(), bytes: 0, max_bytes }
    }

    pub(super) fn push(&mut self, changes: Unsaved) {
        self.bytes += changes.bytes();
        if self.bytes <= self.max_bytes {
            self.changes.push(changes);
        } else {
            self.changes.clear();
        }
    }

    /// Whether the copy must go on without pauses, so that it ends before it is given up.
    pub(super) fn is_urgent(&self) -> bool {
        self.bytes > self.max_bytes / 8
    }

    /// Whether no change was dropped.
    pub(super) fn is_whole(&self) -> bool {
        self.bytes <= self.max_bytes
    }
}
