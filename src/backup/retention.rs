//! Generates the file names of backups, and deletes old backups for `--keep`.
//!
//! A name is `aspen-2026-03-01T02-00-00.000Z-CLUSTER_ID.backup`, with `.age` after it if the backup is
//! encrypted. The name includes the cluster ID because the machine that takes backups cannot decrypt a backup
//! to read its ID. Names written by the backup timers of earlier releases have no ID.
//!
//! # Invariants
//!
//! After a new backup, another backup is deleted only if it is in the same directory, has a generated name,
//! is of the same cluster, and is older. So if several backups run at the same time, the newest of them
//! always remains.

use std::fs::File;
use std::path::Path;

use aspen_model::ClusterId;
use chrono::{DateTime, NaiveDateTime};
use futures::{StreamExt, stream};

use super::destination::Destination;
use crate::error::storage::StorageError;
use crate::reader::BackupReader;

// The fixed parts of a generated backup file name. They must stay stable, because existing backups are
// recognized by them.
const PREFIX: &str = "aspen-";
const TIME: &str = "%Y-%m-%dT%H-%M-%S%.3fZ";
const SUFFIX: &str = ".backup";
const ENCRYPTED_SUFFIX: &str = ".backup.age";

/// The most delete requests in flight at a time. The first run with a low `--keep` may have thousands of
/// backups to delete.
const DELETES_MAX_COUNT: usize = 8;

/// A backup's file name in the format that this module generates, with its parsed time and cluster ID. Names
/// are ordered by time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    time: NaiveDateTime,
    pub text: String,
    pub cluster_id: Option<ClusterId>,
}

impl Name {
    pub fn format(time_ms: u64, cluster_id: ClusterId, is_encrypted: bool) -> String {
        let time = DateTime::from_timestamp_millis(time_ms.cast_signed()).unwrap_or_default().format(TIME);
        format!("{PREFIX}{time}-{cluster_id}{}", if is_encrypted { ENCRYPTED_SUFFIX } else { SUFFIX })
    }

    /// Returns the time in the name, in milliseconds since 1970. It is when the backup began, by the clock of
    /// the machine that ran the backup command.
    pub fn time_ms(&self) -> u64 {
        self.time.and_utc().timestamp_millis().try_into().unwrap_or(0)
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let stem = text.strip_suffix(SUFFIX).or_else(|| text.strip_suffix(ENCRYPTED_SUFFIX))?;
        let (time, rest) = NaiveDateTime::parse_and_remainder(stem.strip_prefix(PREFIX)?, TIME).ok()?;
        let cluster_id: Option<ClusterId> = rest.strip_prefix('-').and_then(|id| id.parse().ok());
        // Accept the name only if it is exactly what would be generated. The parsers above also accept other
        // spellings.
        let id = cluster_id.map(|id| format!("-{id}")).unwrap_or_default();
        let is_generated = stem == format!("{PREFIX}{}{id}", time.format(TIME));
        is_generated.then(|| Self { time, text: text.to_owned(), cluster_id })
    }
}

/// The backups with generated names in a directory, the oldest first, each with its size.
pub async fn list(directory: &Destination) -> Result<Vec<(Name, u64)>, StorageError> {
    let mut backups = Vec::new();
    let add = |name: &str, bytes| backups.extend(Name::parse(name).map(|name| (name, bytes)));
    directory.list(&[PREFIX.to_owned()], add).await?;
    for (name, _) in &mut backups {
        if let (None, Destination::File(path)) = (name.cluster_id, directory) {
            name.cluster_id = cluster_in_header(&path.join(&name.text));
        }
    }
    backups.sort();
    // Remove duplicates, so that a backup does not count twice if the store lists it twice.
    backups.dedup_by(|(one, _), (other, _)| one == other);
    Ok(backups)
}

fn cluster_in_header(path: &Path) -> Option<ClusterId> {
    let file = File::open(path).ok()?;
    BackupReader::new(path, Box::new(file)).header().ok()?.origin.cluster_id
}

/// Which backups remain. Both numbers include the new backup.
#[derive(Clone, Copy, Debug)]
pub struct Keep {
    /// This many of the newest backups remain.
    pub count: u32,
    /// The last backup of each of this many days remains too. Only days that have backups count, so that
    /// neither an outage nor a jump of the clock makes all backups expire.
    pub days: u32,
}

/// Deletes the cluster's backups in the directory of the new backup `stored`, except those that `keep` keeps.
/// Backups that are newer than `stored` are neither counted nor deleted. Returns how many were deleted.
pub async fn apply(stored: &Destination, cluster_id: ClusterId, keep: Keep) -> Result<usize, StorageError> {
    let (directory, name) = stored.split();
    let new = Name::parse(&name).expect("the new backup has a generated name");
    let names = list(&directory).await?.into_iter().map(|(name, _)| name);
    let expired = expired(names, &new, cluster_id, keep);
    delete(&directory, expired.iter().map(|name| name.text.clone())).await.map(|()| expired.len())
}

/// Deletes files in a directory, a few at a time.
pub async fn delete(
    directory: &Destination,
    names: impl Iterator<Item = String>,
) -> Result<(), StorageError> {
    let deletes = stream::iter(names).map(|name| directory.join(&name).delete());
    let mut deletes = deletes.buffer_unordered(DELETES_MAX_COUNT);
    // Go on after a permanent error, and return the first such error at the end. One backup that is locked
    // against deletion must not prevent the deletion of the others.
    let mut refusal = None;
    while let Some(deleted) = deletes.next().await {
        match deleted {
            Err(error) if error.failure().is_some_and(|failure| failure.is_transient()) => return Err(error),
            Err(error) => refusal = refusal.or(Some(error)),
            // Yield to the runtime, because deleting a local file blocks without yielding, and this thread
            // may also be writing a backup chain.
            Ok(()) => tokio::task::yield_now().await,
        }
    }
    refusal.map_or(Ok(()), Err)
}

/// Returns the backups to delete. `names` are all backups in the directory, the oldest first.
fn expired(names: impl Iterator<Item = Name>, new: &Name, cluster_id: ClusterId, keep: Keep) -> Vec<Name> {
    let mut older: Vec<_> =
        names.filter(|name| name.cluster_id == Some(cluster_id) && name.time < new.time).collect();
    let days = older.chunk_by(|one, next| one.time.date() == next.time.date());
    let last_of_days = days.filter_map(<[Name]>::last).filter(|name| name.time.date() < new.time.date());
    let saved: Vec<_> = last_of_days.rev().take(keep.days.saturating_sub(1) as usize).cloned().collect();
    older.truncate((older.len() + 1).saturating_sub(keep.count as usize));
    older.retain(|name| !saved.contains(name));
    older
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const ID: &str = "7ab6271e-ca92-46c2-865a-39464a5ce2dd";

    #[test]
    fn only_generated_names_are_recognized() {
        let name = Name::format(1_772_330_400_007, ID.parse().unwrap(), true);
        assert_eq!(name, format!("aspen-2026-03-01T02-00-00.007Z-{ID}.backup.age"));
        assert_eq!(Name::parse(&name).unwrap().cluster_id, ID.parse().ok());
        assert_eq!(Name::parse("aspen-2026-03-01T02-00-00.007Z.backup").unwrap().cluster_id, None);
        for other in [
            format!("{name}.partial"),
            format!("aspen-old/{name}"),
            name.replace("-03-", "-3-"),
            name.replace(ID, &ID.to_uppercase()),
            name.replace(".backup", "-before-upgrade.backup"),
            "aspen-manual.backup".to_owned(),
        ] {
            assert_eq!(Name::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn any_schedule_keeps_its_days_and_all_that_the_count_keeps() {
        let id = ID.parse().unwrap();
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let keep = Keep { count: random.random_range(1..9), days: random.random_range(1..9) };
            let mut stored = Vec::<Name>::new();
            let mut days = BTreeSet::new();
            let mut time_ms = 0;
            for _ in 0..100 {
                time_ms += [1, 1, 60, 24 * 60, 100 * 24 * 60][random.random_range(0..5)] * 60_000;
                let new = Name::parse(&Name::format(time_ms, id, false)).unwrap();
                let by_count = expired(stored.iter().cloned(), &new, id, Keep { days: 0, ..keep });
                let deleted = expired(stored.iter().cloned(), &new, id, keep);
                assert!(deleted.iter().all(|name| by_count.contains(name)), "seed {seed}");
                stored.retain(|name| !deleted.contains(name));
                days.insert(new.time.date());
                stored.push(new);
                for day in days.iter().rev().take(keep.days as usize) {
                    assert!(stored.iter().any(|name| name.time.date() == *day), "seed {seed}");
                }
                assert!(stored.len() < (keep.count + keep.days) as usize, "seed {seed}");
            }
        }
    }

    #[test]
    fn only_older_backups_of_the_same_cluster_expire() {
        let (own, other) = (ID.parse().unwrap(), ID.replace('7', "8").parse().unwrap());
        let name = |time_ms, id| Name::parse(&Name::format(time_ms, id, false)).unwrap();
        let all = [name(1, other), name(2, own), name(3, own), name(4, other), name(5, own), name(6, own)];
        let with = |count| expired(all.iter().cloned(), &name(5, own), own, Keep { count, days: 0 });
        assert_eq!(with(1), [name(2, own), name(3, own)]);
        assert_eq!(with(2), [name(2, own)]);
        assert_eq!((with(3), with(u32::MAX)), (vec![], vec![]));
    }
}
