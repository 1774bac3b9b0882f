//! Sorts changes by key with an external merge sort, and keeps only the last change of each key.
//!
//! # Invariants
//!
//! Memory holds the sort buffer and, for each run (sorted temporary file) being merged, one key and the
//! file's buffers. At most `MERGED_RUNS_MAX_COUNT` runs are merged at once.

use std::collections::BTreeMap;
use std::io;

use crate::scratch::{Run, RunReader, Scratch};

/// The most bytes of changes that are sorted in memory. They are then written to a sorted temporary file,
/// called a run.
pub const SORT_BUFFER_BYTES: usize = 64 * 1024 * 1024;

/// The memory that a buffered change takes in addition to its key and row: its share of a half-full B-tree
/// node, and the overhead of two allocations.
pub const ENTRY_OVERHEAD_BYTES: usize = 160;

/// The most runs (sorted temporary files) that are merged at once. With the default buffer size, one merge
/// pass is enough for 3 GiB of changes.
const MERGED_RUNS_MAX_COUNT: usize = 64;

pub struct Sorter {
    scratch: Scratch,
    buffer: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    max_bytes: usize,
    longest_key_bytes: usize,
    /// The sorted temporary files, the oldest first. Each is paired with the number of merge passes that its
    /// data has been through.
    runs: Vec<(u32, Run)>,
}

impl Sorter {
    pub fn new(scratch: Scratch, max_bytes: usize) -> Self {
        Self { scratch, buffer: BTreeMap::new(), bytes: 0, max_bytes, longest_key_bytes: 1, runs: Vec::new() }
    }

    pub fn push(&mut self, key: &[u8], row: Vec<u8>) -> io::Result<()> {
        let memory = |row: &Vec<u8>| ENTRY_OVERHEAD_BYTES + key.len() + row.capacity();
        self.longest_key_bytes = self.longest_key_bytes.max(key.len());
        self.bytes += memory(&row);
        self.bytes -= self.buffer.insert(key.to_vec(), row).as_ref().map_or(0, memory);
        if self.bytes >= self.max_bytes { self.spill() } else { Ok(()) }
    }

    pub fn finish(mut self) -> io::Result<Sorted> {
        self.spill()?;
        while self.runs.len() > self.fan_in() {
            self.merge_from(self.runs.len() - self.fan_in())?;
        }
        Sorted::open(&self.runs)
    }

    /// How many runs (sorted temporary files) are merged at once, which is at least 2. The merge holds one
    /// key of each run in memory, so the number is chosen to keep those keys within the sort buffer's size.
    fn fan_in(&self) -> usize {
        (self.max_bytes / self.longest_key_bytes).clamp(2, MERGED_RUNS_MAX_COUNT)
    }

    fn spill(&mut self) -> io::Result<()> {
        let mut run = self.scratch.create()?;
        std::mem::take(&mut self.buffer).into_iter().try_for_each(|(key, row)| run.push(&key, &row))?;
        self.bytes = 0;
        self.runs.push((0, run.finish()?));
        // Merge only runs that have been through the same number of merges, so that each change is copied
        // only a logarithmic number of times.
        while let Some(first) = self.runs.len().checked_sub(self.fan_in())
            && self.runs[first].0 <= self.runs[self.runs.len() - 1].0
        {
            self.merge_from(first)?;
        }
        Ok(())
    }

    fn merge_from(&mut self, first: usize) -> io::Result<()> {
        let runs = self.runs.split_off(first);
        let mut sorted = Sorted::open(&runs)?;
        let mut merged = self.scratch.create()?;
        while let Some((key, row)) = sorted.pop()? {
            merged.push(&key, &row)?;
        }
        self.runs.push((runs[0].0 + 1, merged.finish()?));
        Ok(())
    }
}

/// The output of a `Sorter`: yields the last change of each key, in key order.
pub struct Sorted {
    /// A reader for each sorted file that still has records, paired with the file's index (0 is the oldest).
    /// The readers are ordered by their next key, and then by that index.
    readers: Vec<(usize, RunReader)>,
    /// The total size of the rows that have not been read.
    pub bytes_left: u64,
}

impl Sorted {
    fn open(runs: &[(u32, Run)]) -> io::Result<Self> {
        let mut sorted =
            Self { readers: Vec::new(), bytes_left: runs.iter().map(|(_, run)| run.bytes).sum() };
        for (number, (_, run)) in runs.iter().enumerate() {
            sorted.insert(number, run.open()?);
        }
        Ok(sorted)
    }

    pub fn peek(&self) -> Option<&[u8]> {
        self.readers.first()?.1.peek()
    }

    pub fn pop(&mut self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        while !self.readers.is_empty() {
            let (number, mut reader) = self.readers.remove(0);
            let (key, row) = reader.pop()?.expect("only unfinished runs are kept");
            self.bytes_left -= row.len() as u64;
            self.insert(number, reader);
            if self.peek() != Some(&key[..]) {
                return Ok(Some((key, row)));
            }
        }
        Ok(None)
    }

    fn insert(&mut self, number: usize, reader: RunReader) {
        if reader.peek().is_some() {
            let index =
                self.readers.partition_point(|(other, run)| (run.peek(), *other) < (reader.peek(), number));
            self.readers.insert(index, (number, reader));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn last_change_of_each_key_remains_whatever_the_buffer(
            changes in vec((vec(0..4_u8, 1..4), vec(any::<u8>(), 0..3)), 0..200),
            max_bytes in prop_oneof![1..20_usize, 20..4_000_usize],
        ) {
            let mut sorter = Sorter::new(Scratch::plain().unwrap(), max_bytes);
            for (key, row) in &changes {
                sorter.push(key, row.clone()).unwrap();
                prop_assert!(sorter.bytes < max_bytes);
            }
            let mut sorted = sorter.finish().unwrap();
            let found: Vec<_> = std::iter::from_fn(|| sorted.pop().unwrap()).collect();
            prop_assert_eq!(found, Vec::from_iter(BTreeMap::from_iter(changes)));
        }
    }
}
