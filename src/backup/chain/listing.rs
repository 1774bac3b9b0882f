//! The chains in a directory, as far as the names of their files describe them.

use std::collections::BTreeMap;

use aspen_model::Revision;
use aspen_store::backup::{ChainId, Position};

use super::name::{self, Base, ChangeFile, Entry, PREFIX};
use crate::destination::Destination;
use crate::error::storage::StorageError;

/// How far an old chain may be behind its successor while a writer adds to both: as far as it may be behind the cluster.
const HANDOVER_LAG_MAX_MS: u64 = 10_000;

/// A chain that lacks its full backup and spans no more than this is taken for an interrupted start.
const START_MAX_MS: u64 = 10 * 60 * 1000;

#[derive(Clone, Debug)]
pub struct Chain {
    pub id: ChainId,
    pub base: Option<Base>,
    /// In ascending order. The files of two writers may overlap.
    pub changes: Vec<ChangeFile>,
}

impl Chain {
    /// The furthest file that no gap separates from the base.
    pub fn last(&self) -> Option<&ChangeFile> {
        let mut reached = self.id.base;
        let linked = self.changes.iter().filter(|file| {
            let is_linked = reached.includes(file.from);
            if is_linked {
                reached = reached.join(file.to);
            }
            is_linked
        });
        linked.max_by_key(|file| file.to)
    }

    /// The position from which a writer resumes.
    pub fn end(&self) -> Position {
        self.last().map_or(self.id.base, |file| file.to)
    }

    /// The furthest position of any file, even one after a gap.
    pub(super) fn extent(&self) -> Position {
        self.changes.iter().map(|file| file.to).fold(self.id.base, Position::max)
    }

    /// Whether it has its full backup, and no gap.
    pub fn is_complete(&self) -> bool {
        self.base.is_some() && self.end() == self.extent()
    }

    /// Whether it lacks its full backup, and another chain reaches about as far. A writer stores changes while the full
    /// backup is in progress, so this is not a fault.
    pub(super) fn is_superseded(&self, all: &[Self]) -> bool {
        let mut others =
            all.iter().filter(|other| other.base.is_some() && other.id.cluster_id == self.id.cluster_id);
        let is_as_far = |other: Position| {
            let own = self.extent();
            other.revision >= own.revision
                || (other.includes(self.id.base) && other.time_ms + HANDOVER_LAG_MAX_MS >= own.time_ms)
        };
        self.base.is_none() && others.any(|other| is_as_far(other.extent()))
    }

    /// Whether it is superseded, and the missing full backup costs no more times than an interrupted start does.
    pub(super) fn is_dispensable(&self, all: &[Self]) -> bool {
        let is_short = self.extent().time_ms <= self.id.base.time_ms + START_MAX_MS;
        let earlier = all.partition_point(|other| other.id.base.revision <= self.id.base.revision);
        self.is_superseded(if is_short { all } else { &all[..earlier] })
    }

    /// A revision that the cluster had certainly reached at a time after the base.
    pub(super) fn revision_before(&self, time_ms: u64) -> Revision {
        let earlier = self.changes.iter().filter(|file| file.to.time_ms < time_ms);
        earlier.map(|file| file.to.revision).fold(self.id.base.revision, Revision::max)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.base.is_some_and(|base| base.is_encrypted) || self.changes.iter().any(|file| file.is_encrypted)
    }

    pub fn bytes(&self) -> u64 {
        let base = self.base.map_or(0, |base| base.bytes);
        self.changes.iter().map(|file| file.bytes).fold(base, u64::saturating_add)
    }

    /// The names of its files, the newest first, so that an interrupted deletion leaves no gap.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let base = self.base.map(|base| name::base_name(self.id, base.is_encrypted));
        self.changes.iter().rev().map(|file| file.name(self.id)).chain(base)
    }
}

/// The chains of all clusters in a directory, ordered by the revision of their full backups.
pub async fn list(directory: &Destination) -> Result<Vec<Chain>, StorageError> {
    let first = list_once(directory).await?;
    if first.iter().all(|chain| chain.end() == chain.extent()) {
        return Ok(first);
    }
    // A listing can miss a file that is added meanwhile, and show its successor. The next listing has both.
    let mut second = list_once(directory).await?;
    for chain in &mut second {
        let extent = first.iter().find(|seen| seen.id == chain.id).map_or(chain.id.base, Chain::extent);
        chain.changes.retain(|file| file.to <= extent);
    }
    Ok(second)
}

async fn list_once(directory: &Destination) -> Result<Vec<Chain>, StorageError> {
    let mut chains = BTreeMap::new();
    let add = |name: &str, bytes| {
        let Some((id, entry)) = name::parse(name, bytes) else { return };
        let chain = chains.entry(id).or_insert(Chain { id, base: None, changes: Vec::new() });
        match entry {
            Entry::Base(base) => chain.base = Some(base),
            Entry::Changes(file) => chain.changes.push(file),
        }
    };
    directory.list(PREFIX, add).await?;
    for chain in chains.values_mut() {
        chain.changes.sort_unstable();
        chain.changes.dedup();
    }
    Ok(chains.into_values().collect())
}
