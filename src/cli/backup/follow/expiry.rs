//! Which chains `--keep` deletes.
//!
//! # Invariants
//! - Chains are ordered by revision. A time can only spare a chain, because a clock may have been corrected.
//! - Only whole chains of the same cluster are deleted, and only those before the current one, which must be intact.
//! - A chain that cannot be restored to its end does not count as kept.

use aspen_store::backup::{ChainId, Position};

use super::job::Job;
use super::mark;
use crate::backup::chain::{self, Chain};
use crate::backup::retention;
use crate::error::storage::StorageError;

/// Another copy may still be writing a chain whose last file is this recent. An idle copy writes one each minute.
const ACTIVE_MS: u64 = 5 * 60_000;

/// Files in a directory at which the command warns. A listing of S3 ends at twice as many.
const FILES_WARNING_COUNT: usize = 500_000;

/// Deletes chains so that `--keep` remain with the current one, which has reached `end`.
pub(super) async fn apply(job: &Job<'_, '_>, current: ChainId, end: Position) -> Result<(), StorageError> {
    let chains = chain::list(&job.directory).await?;
    let mut files: usize = chains.iter().map(|chain| chain.changes.len()).sum();
    let mut refusal = None;
    for chain in expired(&chains, current, end, job.keep.unwrap_or(u32::MAX), job.recipients.digest()) {
        // A chain that is locked against deletion must not keep all others.
        match retention::delete(&job.directory, chain.names()).await {
            Ok(()) => {
                files -= chain.changes.len();
                job.announce("deleted", chain.id, chain.end());
            }
            Err(error) => refusal = refusal.or(Some(error)),
        }
    }
    if files > FILES_WARNING_COUNT {
        job.note(&format!(
            "the chains have {files} files, which makes a restore slow, and no more than a million can be listed on S3; pass a lower --keep"
        ));
    }
    refusal.map_or(Ok(()), Err)
}

fn expired(chains: &[Chain], current: ChainId, end: Position, keep: u32, recipients: u64) -> Vec<&Chain> {
    // The current chain grows during the listing, so only its files up to `end` are sure to be in it.
    if !chains.iter().any(|chain| chain.id == current && chain.base.is_some() && chain.end() >= end) {
        return Vec::new();
    }
    let is_older = |chain: &&Chain| chain.id.cluster_id == current.cluster_id && chain.id < current;
    let complete = chains.iter().rev().filter(is_older).filter(|chain| chain.is_complete());
    let mut kept = std::iter::once(current).chain(complete.map(|chain| chain.id));
    let Some(oldest_kept) = kept.nth(keep as usize - 1) else { return Vec::new() };
    // A copy that still uploads its full backup, or has other recipients, could not move to the current chain.
    let is_in_use = |chain: &Chain| {
        chain.changes.iter().max_by_key(|file| file.to).is_some_and(|last| {
            let is_apart = chain.base.is_none() || !mark::has_recipients(last.mark, recipients);
            is_apart && last.to.time_ms.abs_diff(end.time_ms) < ACTIVE_MS
        })
    };
    chains.iter().filter(is_older).filter(|chain| chain.id < oldest_kept && !is_in_use(chain)).collect()
}
