//! Deletes old backup chains, as `--keep` requires.
//!
//! # Invariants
//!
//! - Chains are ordered by revision, not by time, because a clock may have been corrected. A chain's time can save it from
//!   deletion, but never causes its deletion.
//! - Only entire chains are deleted. They must belong to the same cluster as the current chain, and be older than it. The
//!   current chain's files are verified first.
//! - A chain that cannot be restored to its end does not count toward `--keep`.
//! - Several restores of the cluster can leave a series of short chains. These do not cause the deletion of the long chains, and
//!   their number stays limited.

use std::cmp::Reverse;
use std::time::Duration;

use aspen_store::copies::backup::{ChainId, Position};

use super::job::{Job, Settings};
use super::scrub;
use crate::chain::{self, Chain};
use crate::error::storage::StorageError;
use crate::retention;

/// If a chain's last file is this recent, another instance of the command may still be writing that chain. Even for an idle
/// cluster, an instance writes a file each minute.
const ACTIVE_MS: u64 = 5 * 60_000;

/// Limits how many recent chains are spared from deletion, on top of the chains that `--keep` keeps. The limit is `--keep` plus
/// this number. Recent chains are spared because each restore of the cluster starts a new chain early, so the kept chains alone
/// would cover a shorter period.
const SPARED_EXTRA_COUNT: usize = 2;

/// The command warns if the chains in a directory have more change files than this. Listing a directory on S3 fails at twice
/// this number.
const FILES_WARNING_COUNT: usize = 500_000;

/// Deletes old chains as `--keep` requires. The chain `current` counts as one of the kept chains, and `end` is the position up
/// to which it has been written. More than `--keep` chains may remain, for example because some are recent or still being
/// written.
pub(super) async fn apply(job: &Job<'_>, current: ChainId, end: Position) -> Result<(), StorageError> {
    let chains = chain::list(&job.settings.directory).await?;
    let mut files: usize = chains.iter().map(|chain| chain.changes.len()).sum();
    let mut refusal = None;
    let Settings { keep, full_every, ref recipients, .. } = job.settings;
    // Do not spare recent chains from deletion until this command has stored a file, because the store may be full. Until then,
    // `--keep` alone decides what is deleted.
    let full_every = if job.has_stored.get() { full_every } else { Duration::ZERO };
    let rule =
        Rule { keep, full_every, recipients: recipients.digest(), is_sound: &|chain| job.is_sound(chain) };
    let expired = expired(&rule, &chains, current, end);
    if let Some(kept) = chains.iter().find(|chain| chain.id == current && !expired.is_empty())
        && !scrub::is_readable(job, kept).await?
    {
        return Ok(());
    }
    for chain in expired {
        // Go on after an error, so that one chain that cannot be deleted, for example a locked one, does not prevent the
        // deletion of the others.
        match retention::delete(&job.settings.directory, chain.names()).await {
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

pub(super) struct Rule<'r> {
    pub(super) keep: Option<u32>,
    pub(super) full_every: Duration,
    pub(super) recipients: u64,
    pub(super) is_sound: &'r dyn Fn(&Chain) -> bool,
}

pub(super) fn expired<'c>(
    rule: &Rule<'_>,
    chains: &'c [Chain],
    current: ChainId,
    end: Position,
) -> Vec<&'c Chain> {
    let Rule { keep: Some(keep), full_every, recipients, is_sound } = *rule else { return Vec::new() };
    // Delete nothing unless the listing shows the current chain intact up to `end`. Files after `end` are not required, because
    // the chain grows while the directory is listed, so the listing may lack them.
    if !chains.iter().any(|chain| chain.id == current && is_sound(chain) && chain.end() >= end) {
        return Vec::new();
    }
    let is_older = |chain: &&Chain| chain.id.cluster_id == current.cluster_id && chain.id < current;
    let complete = chains.iter().rev().filter(is_older).filter(|chain| is_sound(chain));
    let mut kept = std::iter::once(current).chain(complete.map(|chain| chain.id));
    let Some(oldest_kept) = kept.nth(keep as usize - 1) else { return Vec::new() };
    // Keep an old chain if another instance of the command is still writing it and cannot switch to the current chain. That is
    // so while the instance is uploading the old chain's full backup, or if it uses other encryption keys.
    let is_in_use = |chain: &Chain| {
        chain.changes.iter().max_by_key(|file| file.to).is_some_and(|last| {
            let is_apart = chain.base.is_none() || !chain.has_recipients(recipients);
            is_apart && last.to.time_ms.abs_diff(end.time_ms) < ACTIVE_MS
        })
    };
    let older = chains.iter().filter(is_older).filter(|chain| chain.id < oldest_kept && !is_in_use(chain));
    let is_recent = |chain: &&Chain| {
        let age = Duration::from_millis(chain.id.base.time_ms.abs_diff(end.time_ms));
        chain.base.is_some() && age < full_every.saturating_mul(keep)
    };
    let (mut recent, mut expired): (Vec<_>, Vec<_>) = older.partition(is_recent);
    recent.sort_by_cached_key(|chain| Reverse(chain.end().time_ms.saturating_sub(chain.id.base.time_ms)));
    expired.extend(recent.into_iter().skip(keep as usize + SPARED_EXTRA_COUNT));
    expired
}

/// Deletes the change files of a chain whose full backup has failed. Errors are ignored, because `--keep` deletes any leftover
/// files later.
pub(super) async fn remove_failed(job: &Job<'_>, id: ChainId) {
    let chains = chain::list(&job.settings.directory).await.unwrap_or_default();
    if let Some(chain) = chains.iter().find(|chain| chain.id == id && chain.base.is_none()) {
        retention::delete(&job.settings.directory, chain.names()).await.ok();
    }
}
