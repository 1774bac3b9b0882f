//! Reads a backup chain's changes in revision order, up to a target time or revision.
//!
//! # Invariants
//!
//! - A file is used only if earlier intact files reach its start position.
//! - Overlapping files must have the same changes up to the target. Otherwise the replay fails, and reports
//!   the start of the overlap as the last position that can be restored. Authors are not compared, because a
//!   writer of an earlier release stores none.
//! - A missing or corrupt file is skipped only if other files have all of its changes up to the target.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::path::Path;

use aspen_model::Revision;
use aspen_store::copies::backup::{BackupRow, ChangeReader, ChangeRow, Position};
use indicatif::ProgressBar;

use super::base::{BaseReader, change_error, fault_of, misnamed, open_changes};
use super::directory::Directory;
use super::listing::Chain;
use super::mark::Kind;
use super::name::ChangeFile;
use super::target::Stop;
use super::users::Catalogs;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault};
use crate::progress::byte_bar;

/// A put or a delete.
#[derive(Clone, Copy)]
pub struct Change<'c> {
    pub revision: Revision,
    /// The index of this change within its revision, from 1. A transaction may change one key several times.
    pub number: u64,
    /// When the change was written. It is `None` if the change file does not record the times of its changes.
    pub time_ms: Option<u64>,
    /// The revision's author, as [`aspen_model::Author::from_bytes`] reads it. It is empty if the file has
    /// none.
    pub author: &'c [u8],
    pub key: &'c [u8],
    /// The new row, or `None` for a delete.
    pub put: Option<BackupRow<'c>>,
}

/// A callback that receives each change. If a file proves corrupt partway, the callback may receive that
/// file's changes a second time, from another file.
type Apply<'a> = &'a mut dyn FnMut(Change<'_>) -> Result<(), Error>;

/// A hash of each revision's changes, by which overlapping files are compared.
type Digests = BTreeMap<Revision, u64>;

pub(super) struct Replay {
    stop: Stop,
    /// The furthest position (revision and time) that the intact files read so far reach. It may be past the
    /// target.
    reached: Position,
    /// The position to which the changes are replayed so far. Unlike `reached`, it is never past the target.
    pub(super) at: Position,
    /// The highest revision from which any change was applied. It is ahead of `at` if a file proved corrupt
    /// after some of its changes were applied. This revision may then be applied only in part.
    begun: Revision,
    pub(super) catalogs: Catalogs,
    /// What was wrong with the first file that the replay had to skip, if any.
    pub(super) skipped_fault: Option<Fault>,
    /// The hashes of the revisions that were already read and that a later file may repeat. They are kept to
    /// check that both files agree.
    digests: Digests,
}

impl Replay {
    pub(super) fn run(
        directory: &mut Directory,
        chain: &Chain,
        stop: Stop,
        apply: Apply<'_>,
    ) -> Result<Self, Error> {
        // Open the full backup first, so that a wrong decryption key or a missing backup is reported before
        // the slow reading of all changes.
        let catalog = BaseReader::open(directory, chain, &ProgressBar::hidden())?.0.catalog();
        let mut replay = Self {
            stop,
            reached: chain.id.base,
            at: chain.id.base,
            begun: chain.id.base.revision,
            catalogs: Catalogs::new(stop, chain.id.base, catalog),
            skipped_fault: None,
            digests: Digests::new(),
        };
        let target = stop.target;
        let end = chain.extent();
        let needed = chain.changes.iter().filter(|file| stop.needs(file));
        let files: Vec<_> = needed.copied().collect();
        let bar = byte_bar("changes", files.iter().map(|file| file.bytes).fold(0, u64::saturating_add));
        let mut obstacle = None;
        for (index, file) in files.iter().enumerate() {
            if !replay.reached.includes(file.from) {
                continue;
            }
            directory.prefetch(chain.id, &files[index..])?;
            let next = files.get(index + 1).map_or(file.to, |next| next.from).revision;
            let opened = open_changes(directory, chain.id, file, &bar);
            let read = opened.and_then(|(path, reader)| replay.read(reader, &path, file, next, apply));
            if let Err(error) = read {
                let fault = fault_of(&directory.path(&file.name(chain.id)), error)?;
                replay.skipped_fault.get_or_insert_with(|| fault.clone());
                if obstacle.as_ref().is_none_or(|(to, _)| *to < file.to) {
                    obstacle = Some((file.to, fault));
                }
            }
        }
        let is_consistent = replay.begun <= replay.at.revision;
        if target.is_reached(replay.reached, end) && replay.reached.revision >= stop.revision && is_consistent
        {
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

    /// Reads one change file, and passes each change up to the target to `apply`, unless it was already
    /// applied. Fails if the file disagrees with an earlier file about a revision up to the target. `next` is
    /// the revision at which the next file starts, so only revisions after `next` can appear again in a later
    /// file.
    fn read(
        &mut self,
        mut reader: ChangeReader<Box<dyn Read>>,
        path: &Path,
        file: &ChangeFile,
        next: Revision,
        apply: Apply<'_>,
    ) -> Result<(), Error> {
        let mut current = file.from;
        let mut at = self.at;
        let mut digests = Digests::new();
        let mut number = 0;
        let mut author = Vec::new();
        while let Some(row) = reader.next_row().map_err(|error| change_error(path, error))? {
            let (key, put) = match row {
                ChangeRow::End(to) if to != file.to => return Err(misnamed(path)),
                ChangeRow::Revision(position) | ChangeRow::End(position) => {
                    if position.revision != current.revision {
                        number = 0;
                    }
                    current = position;
                    author.clear();
                    if self.stop.includes(position) {
                        at = at.join(position);
                    } else if position.revision <= self.stop.revision {
                        // This revision is part of the state to restore, although this file dates it after
                        // the target time. That happens because two writers can give one revision different
                        // times.
                        at.revision = at.revision.max(position.revision);
                    }
                    continue;
                }
                ChangeRow::Author(stored) => {
                    author.extend_from_slice(stored);
                    continue;
                }
                ChangeRow::Catalog(_) => continue,
                ChangeRow::Put(row) => (row.key, Some(row)),
                ChangeRow::Delete(key) => (key, None),
            };
            number += 1;
            if current.revision <= self.reached.revision || current.revision > next {
                let sum = digests.entry(current.revision).or_default();
                *sum = sum.wrapping_add(digest(key, put));
            }
            if current.revision > self.at.revision && current.revision <= self.stop.revision {
                self.begun = self.begun.max(current.revision);
                let time_ms = (file.mark.kind() == Kind::Timed).then_some(current.time_ms);
                apply(Change { revision: current.revision, number, time_ms, author: &author, key, put })?;
            }
        }
        if let Some(revision) = self.disagreement(file, &digests).filter(|revision| *revision <= at.revision)
        {
            let fault = Fault::Fork { path: path.to_owned(), revision };
            return Err(ChainError::Broken { fault, last: Some(file.from) }.into());
        }
        self.digests.append(&mut digests);
        self.digests.retain(|revision, _| *revision > next);
        (self.at, self.reached) = (at, self.reached.join(file.to));
        self.catalogs.add(file, reader.into_catalog());
        Ok(())
    }

    /// Returns the first revision for which `file` and an earlier file have different changes. `digests` has
    /// the hashes of `file`'s revisions.
    fn disagreement(&self, file: &ChangeFile, digests: &Digests) -> Option<Revision> {
        let (after, last) = (file.from.revision, file.to.revision.min(self.reached.revision));
        let shared = digests.keys().chain(self.digests.keys()).filter(|at| after < **at && **at <= last);
        shared.filter(|at| digests.get(at) != self.digests.get(at)).min().copied()
    }
}

/// Hashes one change, for comparing overlapping files. The lease's time to live is left out, because one
/// file's writer may have known it while the other's did not.
fn digest(key: &[u8], put: Option<BackupRow<'_>>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (key, put.map(|row| (row.create_revision, row.version, row.lease, row.value))).hash(&mut hasher);
    hasher.finish()
}
