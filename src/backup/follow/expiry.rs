//! Deletes old backup chains, as `--keep` requires.
//!
//! # Invariants
//!
//! - Chains are ordered by revision, not by time, because a clock may have been corrected. A chain's time can
//!   save it from deletion, but never causes its deletion.
//! - Only entire chains are deleted. They must belong to the same cluster as the current chain, and be older
//!   than it. The current chain's files are verified first.
//! - A chain that cannot be restored to its end does not count toward `--keep`.
//! - Several restores of the cluster can leave a series of short chains. These do not cause the deletion of
//!   the long chains, and their number stays limited.
//! - Nothing is deleted until all listings that the decision needs are complete.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aspen_store::copies::backup::{ChainId, Position};
use tokio::time::Instant;

use super::job::{Job, Settings};
use super::scrub;
use crate::chain::{self, Chain, Indexed};
use crate::error::storage::StorageError;
use crate::retention;

/// If a chain's last file is this recent, another instance of the command may still be writing that chain.
/// Even for an idle cluster, an instance writes a file each minute.
const ACTIVE_MS: u64 = 5 * 60_000;

/// Limits how many recent chains are spared from deletion, on top of the chains that `--keep` keeps. The
/// limit is `--keep` plus this number. Recent chains are spared because each restore of the cluster starts a
/// new chain early, so the kept chains alone would cover a shorter period.
const SPARED_EXTRA_COUNT: usize = 2;

/// The kept chains take turns to be listed again, in case they have lost files. This many of their names are
/// listed for each second of `--full-every`, which is about 100 MB a day on S3, or a week of a busy cluster's
/// chains.
const RELISTED_NAMES_PER_S: usize = 3;

/// However short `--full-every` is, this many names of kept chains are listed again. They fill one page on
/// S3.
const RELISTED_NAMES_MIN_COUNT: usize = 1_000;

/// Deletes old chains as `--keep` requires. The chain `current` counts as one of the kept chains, and `end`
/// is the position up to which it has been written. More than `--keep` chains may remain, for example because
/// some are recent or still being written.
pub(super) async fn apply(job: &Job<'_>, current: ChainId, end: Position) -> Result<(), StorageError> {
    let Settings { keep, full_every, ref recipients, ref directory, .. } = job.settings;
    let Some(keep) = keep else { return Ok(()) };
    let mut older = chain::index(directory, &format!("{}{}", chain::PREFIX, current.cluster_id)).await?;
    older.retain(|chain| chain.id < current);
    let Some(surplus) = older.len().checked_sub(keep as usize - 1).filter(|count| *count > 0) else {
        return Ok(());
    };
    // Forget the chains that may be deleted, so that each of them is judged by a new listing.
    let newest: BTreeSet<_> = older[surplus..].iter().filter(|it| it.has_base).map(|it| it.id).collect();
    job.intact.borrow_mut().retain(|id, _| newest.contains(id) && !job.broken.borrow().contains(id));
    forget_oldest(&mut job.intact.borrow_mut(), full_every);
    let mut chains = outlines(job, &older).await?;
    let kept = chain::list_one(directory, current).await?;
    chains.push(kept.outline(&[]));
    let is_sound = |chain: &Chain| match chain.id == current {
        true => job.is_sound(&kept),
        false => job.intact.borrow().contains_key(&chain.id),
    };
    // Do not spare recent chains from deletion until this command has stored a file, because the store may be
    // full. Until then, `--keep` alone decides what is deleted.
    let full_every = if job.has_stored.get() { full_every } else { Duration::ZERO };
    let rule = Rule { keep, full_every, recipients: recipients.digest(), is_sound: &is_sound };
    let expired: BTreeSet<_> = expired(&rule, &chains, current, end).iter().map(|chain| chain.id).collect();
    assert!(expired.is_disjoint(&newest), "the newest chains never expire");
    if expired.is_empty() || !scrub::is_readable(job, &kept).await? {
        return Ok(());
    }
    older.retain(|chain| expired.contains(&chain.id));
    delete(job, &older).await
}

/// Forgets the chains that were listed longest ago, so that they are listed again.
fn forget_oldest(intact: &mut BTreeMap<ChainId, (Instant, usize)>, full_every: Duration) {
    let seconds = usize::try_from(full_every.as_secs()).unwrap_or(usize::MAX);
    let mut names = seconds.saturating_mul(RELISTED_NAMES_PER_S).max(RELISTED_NAMES_MIN_COUNT);
    while names > 0
        && let Some((&id, &(_, files))) = intact.iter().min_by_key(|(_, (listed, _))| *listed)
    {
        intact.remove(&id);
        names = names.saturating_sub(files);
    }
}

/// Returns the outlines of these chains, and records in `job.intact` which are intact. A chain that is
/// already recorded there is not listed, and is returned without files.
async fn outlines(job: &Job<'_>, chains: &[Indexed]) -> Result<Vec<Chain>, StorageError> {
    let directory = &job.settings.directory;
    let (known, unknown): (Vec<Indexed>, Vec<Indexed>) =
        chains.iter().copied().partition(|chain| job.intact.borrow().contains_key(&chain.id));
    let mut outlines: Vec<_> = known.iter().map(|chain| Chain::without_files(chain.id)).collect();
    for batch in chain::batches(directory, &unknown) {
        for chain in chain::list(directory, &batch).await? {
            if job.is_sound(&chain) {
                job.intact.borrow_mut().insert(chain.id, (Instant::now(), chain.changes.len()));
            }
            outlines.push(chain.outline(&[]));
        }
    }
    outlines.sort_by_key(|chain| chain.id);
    Ok(outlines)
}

async fn delete(job: &Job<'_>, chains: &[Indexed]) -> Result<(), StorageError> {
    let directory = &job.settings.directory;
    let mut refusal = None;
    for batch in chain::batches(directory, chains) {
        for chain in chain::list(directory, &batch).await? {
            job.intact.borrow_mut().remove(&chain.id);
            // Go on after an error, so that one chain that cannot be deleted, for example a locked one, does
            // not prevent the deletion of the others.
            match retention::delete(directory, chain.names()).await {
                Ok(()) => {
                    job.broken.borrow_mut().remove(&chain.id);
                    job.announce("deleted", chain.id, chain.end());
                }
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
    }
    refusal.map_or(Ok(()), Err)
}

pub(super) struct Rule<'r> {
    pub(super) keep: u32,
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
    let Rule { keep, full_every, recipients, is_sound } = *rule;
    // Delete nothing unless the listing shows the current chain intact up to `end`. Files after `end` are not
    // required, because the chain grows while the directory is listed, so the listing may lack them.
    if !chains.iter().any(|chain| chain.id == current && is_sound(chain) && chain.end() >= end) {
        return Vec::new();
    }
    let is_older = |chain: &&Chain| chain.id.cluster_id == current.cluster_id && chain.id < current;
    let complete = chains.iter().rev().filter(is_older).filter(|chain| is_sound(chain));
    let mut kept = std::iter::once(current).chain(complete.map(|chain| chain.id));
    let Some(oldest_kept) = kept.nth(keep as usize - 1) else { return Vec::new() };
    // Keep an old chain if another instance of the command is still writing it and cannot switch to the
    // current chain. That is so while the instance is uploading the old chain's full backup, or if it uses
    // other encryption keys.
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

/// Deletes the change files of a chain whose full backup has failed. Errors are ignored, because `--keep`
/// deletes any leftover files later.
pub(super) async fn remove_failed(job: &Job<'_>, id: ChainId) {
    if let Ok(chain) = chain::list_one(&job.settings.directory, id).await
        && chain.base.is_none()
    {
        retention::delete(&job.settings.directory, chain.names()).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_year_of_busy_chains_is_listed_again_in_turns() {
        let cluster_id = "7ab6271e-ca92-46c2-865a-39464a5ce2dd".parse().unwrap();
        let id = |tag| ChainId { base: Position::default(), cluster_id, tag };
        let day = Duration::from_secs(86_400);
        let now = Instant::now();
        let mut intact =
            BTreeMap::from_iter((0..365).map(|tag| (id(tag), (now + day * (365 - tag), 28_800))));
        forget_oldest(&mut intact, day);
        assert!(intact.into_keys().eq((0..356).map(id)));
    }
}
