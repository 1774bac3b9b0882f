//! Lists the key changes that a directory's backup chains have recorded, in revision order.
//!
//! # Invariants
//!
//! - Each change is listed once, and revisions that no chain has are reported.
//! - Files are decoded one chunk at a time. Besides that chunk, only a limited batch of files prefetched from
//!   S3 is in memory.

use std::path::Path;

use aspen_model::Revision;
use aspen_store::copies::backup::BackupRow;

use super::base::BaseReader;
use super::directory::Directory;
use super::listing::{Chain, two_histories};
use super::replay::{Change, Replay};
use super::target::{Stop, Target};
use crate::access::Access;
use crate::error::Error;
use crate::error::chain::{ChainError, Fault};
use crate::progress::byte_bar;

/// One item that [`changes`] passes to its visitor.
pub enum Entry<'e> {
    /// No chain has the changes just before `revision`, so the listing continues from the full backup of that
    /// revision. The backup's rows follow this entry. If the changes are missing because a file was unusable,
    /// `fault` says why.
    Base {
        revision: Revision,
        fault: Option<Fault>,
    },
    Row(BackupRow<'e>),
    Change(Change<'e>),
}

/// Which changes are listed.
#[derive(Clone, Copy)]
pub struct Query<'q> {
    pub is_wanted: &'q dyn Fn(&[u8]) -> bool,
    /// Only changes after this revision are listed. With 0, the listing begins with the oldest full backup.
    pub after: Revision,
    /// The listing ends with this revision, or with the last one in the chains if that is lower.
    pub through: Revision,
}

type Visit<'v> = &'v mut dyn FnMut(Entry<'_>) -> Result<(), Error>;

/// Reads the backup chains at `path`, and calls `visit` with each change that `query` selects. Returns the
/// last revision that was read. `visit` ends the listing by returning [`Error::Stopped`].
pub fn changes(path: &Path, access: &Access, query: Query<'_>, visit: Visit<'_>) -> Result<Revision, Error> {
    let (mut directory, mut chains) = Directory::of_one_cluster(
        path,
        access,
        Target::Revision(query.after),
        Target::Revision(query.through),
    )?;
    let through = query.through.min(Chain::newest(&chains).revision);
    let stubs =
        Vec::from_iter(chains.iter().filter(|chain| chain.is_dispensable(&chains)).map(|chain| chain.id));
    chains.retain(|chain| !stubs.contains(&chain.id));
    chains.retain(|chain| chain.extent().revision >= query.after && chain.id.base.revision <= through);
    if let Some(rivals) = two_histories(chains.iter()) {
        return Err(directory.ambiguous(rivals).into());
    }
    let mut listing =
        Listing { query, visit, reached: query.after, last_listed: (query.after, 0), fault: None };
    while listing.reached < through && !chains.is_empty() {
        // Pick the last chain that begins at or before `reached`, because it needs the fewest files. If there
        // is none, pick the first chain. The chains are ordered by their first revisions.
        let index = chains.iter().rposition(|chain| chain.id.base.revision <= listing.reached).unwrap_or(0);
        match listing.read(&mut directory, &chains.remove(index)) {
            // After most faults, continue with another chain. That is impossible after a fork, where two
            // files disagree about a revision, because the disputed changes have already been listed.
            Err(Error::Chain(ChainError::Broken { fault, last })) if !matches!(fault, Fault::Fork { .. }) => {
                listing.reached = listing.reached.max(last.unwrap_or_default().revision);
                listing.fault = Some((fault, last));
            }
            result => result?,
        }
    }
    match listing.fault {
        Some((fault, last)) if listing.reached < through => Err(ChainError::Broken { fault, last }.into()),
        _ => Ok(listing.reached.min(through)),
    }
}

struct Listing<'q, 'v> {
    query: Query<'q>,
    visit: Visit<'v>,
    /// All changes up to this revision have been listed.
    reached: Revision,
    /// The revision of the last listed change, and its index within that revision. If a file proves corrupt,
    /// its changes are read again from another file. This field lets the listing skip those that it has
    /// already listed.
    last_listed: (Revision, u64),
    fault: Option<(Fault, Option<aspen_store::copies::backup::Position>)>,
}

impl Listing<'_, '_> {
    fn read(&mut self, directory: &mut Directory, outline: &Chain) -> Result<(), Error> {
        let last = outline.extent().revision.min(self.query.through);
        if last <= self.reached {
            return Ok(());
        }
        let mut chain = directory.expand(outline)?;
        if chain.id.base.revision > self.reached {
            let bar = byte_bar("backup", chain.base.map_or(0, |base| base.bytes));
            let (base, header) = BaseReader::open(directory, &chain, &bar)?;
            let fault = self.fault.take().map(|(fault, _)| fault);
            (self.visit)(Entry::Base { revision: header.revision, fault })?;
            base.for_each(|row| {
                if (self.query.is_wanted)(row.key) { (self.visit)(Entry::Row(row)) } else { Ok(()) }
            })?;
            self.reached = header.revision;
        }
        // Skip each provisional file whose changes a later, final file repeats. A provisional file lacks the
        // times of its changes: only the final file has them, from the cluster's log.
        let repeated = chain.last_final().map(|file| file.to.revision);
        chain.changes.retain(|file| file.is_final() || Some(file.to.revision) > repeated);
        Replay::run(directory, &chain, Stop::at(last), &mut |change| self.add(change))?;
        (self.reached, self.fault) = (last, None);
        Ok(())
    }

    fn add(&mut self, change: Change<'_>) -> Result<(), Error> {
        if change.revision <= self.reached
            || (change.revision, change.number) <= self.last_listed
            || !(self.query.is_wanted)(change.key)
        {
            return Ok(());
        }
        self.last_listed = (change.revision, change.number);
        (self.visit)(Entry::Change(change))
    }
}
