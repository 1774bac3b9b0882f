//! Reads a chain's changes in the order of their revisions, up to a target.
//!
//! # Invariants
//! - A file is used only if it continues from a position that intact files have reached.
//! - Files that overlap have the same changes, or the chain is refused from where they begin to overlap.
//! - A missing or corrupt file is passed over only if other files have all of its changes.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::path::Path;

use aspen_model::{BackupCatalog, BackupLease, Revision};
use aspen_store::backup::{BackupRow, ChainId, ChangeError, ChangeReader, ChangeRow, Position};

use super::base::{as_fault, misnamed, unusable};
use super::directory::Directory;
use super::listing::Chain;
use super::name::ChangeFile;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault, time};
use crate::error::storage::StorageError;
use crate::progress::byte_bar;
use crate::source::read_error;

/// The state that is to be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest one.
    End,
    /// The one just before this time, in milliseconds since 1970.
    Time(u64),
    Revision(Revision),
}

impl Target {
    /// Whether a position is at or before the target.
    pub(super) fn includes(self, at: Position) -> bool {
        match self {
            Self::End => true,
            Self::Time(time_ms) => at.time_ms < time_ms,
            Self::Revision(revision) => at.revision <= revision,
        }
    }

    /// Whether a position is at or after the target, if the newest state is at `end`.
    pub(super) fn is_reached(self, at: Position, end: Position) -> bool {
        match self {
            Self::End => at >= end,
            Self::Time(time_ms) => at.time_ms >= time_ms,
            Self::Revision(revision) => at.revision >= revision,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::End => f.write_str("the end"),
            Self::Time(time_ms) => f.write_str(&time(*time_ms)),
            Self::Revision(revision) => write!(f, "revision {revision}"),
        }
    }
}

/// Takes a key and its new row, or `None` for a delete. After a corrupt file, it gets that file's changes again.
type Apply<'a> = &'a mut dyn FnMut(&[u8], Option<&BackupRow<'_>>) -> Result<(), Error>;

/// Hashes of the changes of revisions.
type Digests = BTreeMap<Revision, u64>;

pub(super) struct Replay {
    chain: ChainId,
    target: Target,
    /// How far intact files lead, which may be past the target.
    reached: Position,
    /// The last position at or before the target.
    pub(super) at: Position,
    /// The last revision that was applied, possibly in part, from a file that then proved corrupt.
    begun: Revision,
    /// The newest catalog up to the target, unless that is the full backup's.
    pub(super) catalog: Option<(Position, BackupCatalog)>,
    /// The leases at the end of the file that contains the target.
    pub(super) later_leases: Option<Vec<BackupLease>>,
    /// The first unusable file that was not needed.
    pub(super) passed_over: Option<Fault>,
    /// Only revisions that another file may repeat are kept.
    digests: Digests,
}

impl Replay {
    pub(super) fn run(
        directory: &mut Directory,
        chain: &Chain,
        target: Target,
        apply: Apply<'_>,
    ) -> Result<Self, Error> {
        let (mut replay, end) = (Self::new(chain.id, target), chain.extent());
        let needed = chain.changes.iter().filter(|file| target.includes(file.from));
        let files: Vec<_> = needed.copied().collect();
        let bar = byte_bar("changes", files.iter().map(|file| file.bytes).fold(0, u64::saturating_add));
        let mut obstacle = None;
        for (index, file) in files.iter().enumerate() {
            if !replay.reached.includes(file.from) {
                continue;
            }
            directory.prefetch(chain.id, &files[index..])?;
            let name = file.name(chain.id);
            let path = directory.path(&name);
            let next = files.get(index + 1).map_or(file.to, |next| next.from).revision;
            let read =
                directory.open(&name, &bar).and_then(|input| replay.read(input, &path, file, next, apply));
            if let Err(error) = read {
                let fault = fault_of(&path, error)?;
                replay.passed_over.get_or_insert_with(|| fault.clone());
                if obstacle.as_ref().is_none_or(|(to, _)| *to < file.to) {
                    obstacle = Some((file.to, fault));
                }
            }
        }
        let is_consistent = replay.begun <= replay.at.revision;
        if target.is_reached(replay.reached, end) && is_consistent {
            return Ok(replay);
        }
        let after_gap = chain.changes.iter().find(|file| !replay.reached.includes(file.from));
        let fault = match (obstacle, after_gap) {
            (Some((to, fault)), _) if !replay.reached.includes(to) || !is_consistent => fault,
            (_, Some(file)) => Fault::Gap { next: directory.path(&file.name(chain.id)) },
            (_, None) => {
                return Err(
                    ChainError::NotCovered { target: target.to_string(), last: Some(replay.at) }.into()
                );
            }
        };
        Err(ChainError::Broken { fault, last: Some(replay.at) }.into())
    }

    fn new(chain: ChainId, target: Target) -> Self {
        Self {
            chain,
            target,
            reached: chain.base,
            at: chain.base,
            begun: chain.base.revision,
            catalog: None,
            later_leases: None,
            passed_over: None,
            digests: Digests::new(),
        }
    }

    /// Applies what is new in a file. No later file repeats a revision up to `next`.
    fn read(
        &mut self,
        input: Box<dyn Read>,
        path: &Path,
        file: &ChangeFile,
        next: Revision,
        apply: Apply<'_>,
    ) -> Result<(), Error> {
        let bad = |error| match error {
            ChangeError::Io(error) => read_error(path, error),
            error => unusable(path, error),
        };
        let mut reader = ChangeReader::open(input).map_err(bad)?;
        if (reader.chain, reader.from) != (self.chain, file.from) {
            return Err(misnamed(path));
        }
        let (mut current, mut at, mut digests) = (file.from, self.at, Digests::new());
        while let Some(row) = reader.next_row().map_err(bad)? {
            let (key, put) = match row {
                ChangeRow::End(to) if to != file.to => return Err(misnamed(path)),
                ChangeRow::Revision(position) | ChangeRow::End(position) => {
                    current = position;
                    if self.target.includes(position) {
                        at = at.join(position);
                    }
                    continue;
                }
                ChangeRow::Catalog(_) => continue,
                ChangeRow::Put(row) => (row.key, Some(row)),
                ChangeRow::Delete(key) => (key, None),
            };
            if current.revision <= self.reached.revision || current.revision > next {
                let sum = digests.entry(current.revision).or_default();
                *sum = sum.wrapping_add(digest(key, put));
            }
            if current.revision > self.at.revision && self.target.includes(current) {
                self.begun = self.begun.max(current.revision);
                apply(key, put.as_ref())?;
            }
        }
        // Two writers may have given a revision different times, and the changes between must not be left out.
        if file.from.revision > self.at.revision && at != self.at {
            return Err(unusable(path, "its times contradict those of the files before it"));
        }
        if let Some(revision) = self.disagreement(file, &digests).filter(|revision| *revision <= at.revision)
        {
            let fault = Fault::Fork { path: path.to_owned(), revision };
            return Err(ChainError::Broken { fault, last: Some(file.from) }.into());
        }
        self.digests.append(&mut digests);
        self.digests.retain(|revision, _| *revision > next);
        (self.at, self.reached) = (at, self.reached.join(file.to));
        if let Some(catalog) = reader.into_catalog() {
            self.take_catalog(file.to, catalog);
        }
        Ok(())
    }

    /// The first revision that a file repeats with other changes.
    fn disagreement(&self, file: &ChangeFile, digests: &Digests) -> Option<Revision> {
        let (after, last) = (file.from.revision, file.to.revision.min(self.reached.revision));
        let shared = digests.keys().chain(self.digests.keys()).filter(|at| after < **at && **at <= last);
        shared.filter(|at| digests.get(at) != self.digests.get(at)).min().copied()
    }

    fn take_catalog(&mut self, at: Position, catalog: BackupCatalog) {
        if !self.target.includes(at) {
            self.later_leases = Some(catalog.leases);
        } else if self.catalog.as_ref().is_none_or(|(known, _)| *known <= at) {
            self.catalog = Some((at, catalog));
        }
    }
}

/// Leaves out the lease's time to live, which only one of two writers may have known.
fn digest(key: &[u8], put: Option<BackupRow<'_>>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, put.map(|row| (row.create_revision, row.version, row.lease, row.value))).hash(&mut hasher);
    hasher.finish()
}

/// The fault of one change file, or an error that other files cannot make up for.
fn fault_of(path: &Path, error: Error) -> Result<Fault, Error> {
    let reason = match as_fault(error) {
        Error::Chain(ChainError::Broken { fault, last: None }) => return Ok(fault),
        Error::Storage(StorageError::WrongIdentity { .. }) => {
            "it is corrupt, or not encrypted to any of the given keys"
        }
        Error::Storage(error) if error.failure().is_some_and(|failure| failure.is_absent()) => {
            "it was deleted"
        }
        error => return Err(error),
    };
    Ok(Fault::Unusable { path: path.to_owned(), reason: reason.to_owned() })
}
