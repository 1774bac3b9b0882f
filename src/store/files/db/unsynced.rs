//! Tracks the parts of a file that were written since its last sync, so that they can be written back to the
//! disk in file order and in small steps.
//!
//! A checkpoint of the state database writes tens of megabytes, and a Raft log sync waits for all data that
//! is already on its way to the disk. Small steps keep that wait short. Simply syncing after every few pages
//! would cause scattered disk writes, because redb writes its pages in no particular order.

use std::collections::BTreeMap;
use std::ops::Range;

/// Each step writes at least this many bytes back to the disk.
const STEP_BYTES: u64 = 2 * 1024 * 1024;

/// Counts the bytes that were written since the last sync, for each region of [`STEP_BYTES`] in the file.
#[derive(Debug, Default)]
pub(super) struct Unsynced(BTreeMap<u64, u64>);

impl Unsynced {
    pub(super) fn note(&mut self, offset: u64, length: u64) {
        let end = offset + length;
        for stretch in offset / STEP_BYTES..end.div_ceil(STEP_BYTES) {
            let bytes = end.min((stretch + 1) * STEP_BYTES) - offset.max(stretch * STEP_BYTES);
            *self.0.entry(stretch).or_default() += bytes;
        }
    }

    /// Splits the file into ranges to write back, each with at least `STEP_BYTES` of unsynced bytes. A
    /// smaller remainder is left for the sync that follows.
    pub(super) fn steps(self) -> Vec<Range<u64>> {
        let mut steps = Vec::new();
        let mut from = 0;
        let mut bytes = 0;
        for (stretch, written) in self.0 {
            bytes += written;
            if bytes >= STEP_BYTES {
                let to = (stretch + 1) * STEP_BYTES;
                steps.push(from..to);
                (from, bytes) = (to, 0);
            }
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_in_the_order_of_the_file_and_join_scattered_writes() {
        let mut unsynced = Unsynced::default();
        for stretch in [40, 20, 10] {
            unsynced.note(stretch * STEP_BYTES, STEP_BYTES / 2);
        }
        unsynced.note(0, 2 * STEP_BYTES);
        let steps = unsynced.steps().into_iter().map(|step| (step.start / STEP_BYTES, step.end / STEP_BYTES));
        assert_eq!(steps.collect::<Vec<_>>(), [(0, 1), (1, 2), (2, 21)]);
    }
}
