//! Reduces chains to outlines, so that years of them fit into memory. In an outline, one entry stands for
//! each run of consecutive files that are alike. Only the chain that is being read needs all its files.
//!
//! # Invariants
//!
//! - An outline has the same size, ends, gaps and holes as its chain.
//! - A run never includes a file that is truncated, provisional or unusually long, or the first file after a
//!   gap.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::index::{Indexed, batches};
use super::listing::{Chain, list, list_one};
use super::name::ChangeFile;
use super::timeline::{DISAGREEMENT_MAX_MS, Timeline, UNPAUSED_MAX_MS};
use crate::destination::Destination;
use crate::error::storage::StorageError;

/// The files within this time of a moment decide whether another chain contradicts the file that covers the
/// moment.
const DETAIL_MS: u64 = UNPAUSED_MAX_MS + DISAGREEMENT_MAX_MS;

impl Chain {
    /// Returns the chain's outline. The files near `times_ms`, which must be sorted, stay separate.
    pub(crate) fn outline(&self, times_ms: &[u64]) -> Self {
        let is_ordinary = |file: &ChangeFile| {
            file.is_run
                || (file.is_final()
                    && file.has_size()
                    && file.to.includes(file.from)
                    && file.to.time_ms <= file.from.time_ms + UNPAUSED_MAX_MS
                    && !is_near(file, times_ms, DETAIL_MS))
        };
        let mut changes = Vec::<ChangeFile>::new();
        for file in &self.changes {
            match &mut changes[..] {
                [.., before, run]
                    if is_ordinary(run)
                        && is_ordinary(file)
                        && continues(before, run)
                        && continues(run, file) =>
                {
                    let last = if file.to >= run.to { *file } else { *run };
                    let bytes = run.bytes.saturating_add(file.bytes);
                    *run = ChangeFile { from: run.from, bytes, is_run: true, ..last };
                }
                _ => changes.push(*file),
            }
        }
        Self { changes, ..*self }
    }

    pub(super) fn has_runs(&self) -> bool {
        self.changes.iter().any(|file| file.is_run)
    }

    /// Replaces the runs of this outline with their files, from a new listing of the chain.
    fn expanded(&self, mut listed: Vec<ChangeFile>) -> Self {
        let (runs, separate): (Vec<ChangeFile>, Vec<ChangeFile>) =
            self.changes.iter().copied().partition(|file| file.is_run);
        listed.retain(|file| runs.iter().any(|run| file.from.includes(run.from) && run.to.includes(file.to)));
        listed.extend(separate);
        listed.sort_unstable();
        listed.dedup();
        Self { changes: listed, ..*self }
    }
}

/// Whether `next` is of the same kind as `file`, and the two cover one period without a gap.
fn continues(file: &ChangeFile, next: &ChangeFile) -> bool {
    let kind = |it: &ChangeFile| (it.mark.kind(), it.mark.users().may_differ, it.is_encrypted);
    kind(file) == kind(next)
        && next.from.includes(file.from)
        && file.to.includes(next.from)
        && (next.to.includes(file.to) || file.to.includes(next.to))
}

fn is_near(file: &ChangeFile, times_ms: &[u64], margin_ms: u64) -> bool {
    let next = times_ms.partition_point(|ms| *ms < file.from.time_ms.saturating_sub(margin_ms));
    times_ms.get(next).is_some_and(|ms| *ms <= file.to.time_ms + margin_ms)
}

/// Lists these chains, and returns their outlines. They have the detail that a restore of `time_ms` needs, if
/// it is given.
pub async fn outlines(
    directory: &Destination,
    chains: &[Indexed],
    time_ms: Option<u64>,
) -> Result<Vec<Chain>, StorageError> {
    let mut outlines = Vec::new();
    for batch in batches(directory, chains) {
        outlines.extend(list(directory, &batch).await?.iter().map(|chain| chain.outline(time_ms.as_slice())));
    }
    add_detail(directory, &mut outlines, time_ms).await?;
    Ok(outlines)
}

/// Lists a chain again if one of its runs overlaps a pause in the cluster's chains. Only the separate files
/// show whether they contradict the times of that pause.
pub(super) async fn add_detail(
    directory: &Destination,
    outlines: &mut [Chain],
    time_ms: Option<u64>,
) -> Result<(), StorageError> {
    for cluster_id in BTreeSet::from_iter(outlines.iter().map(|chain| chain.id.cluster_id)) {
        let timeline = Timeline::new(outlines.iter().filter(|chain| chain.id.cluster_id == cluster_id));
        let mut times_ms: Vec<_> = timeline.pause_limits_ms().chain(time_ms).collect();
        times_ms.sort_unstable();
        for outline in outlines.iter_mut().filter(|chain| chain.id.cluster_id == cluster_id) {
            if outline.changes.iter().any(|file| file.is_run && is_near(file, &times_ms, 0)) {
                *outline = expand(directory, outline).await?.outline(&times_ms);
            }
        }
    }
    Ok(())
}

/// Returns the chain that an outline stands for, without the files that were appended since.
pub(super) async fn expand(directory: &Destination, outline: &Chain) -> Result<Chain, StorageError> {
    Ok(outline.expanded(list_one(directory, outline.id).await?.changes))
}
