//! Merges a chain's full backup and its changes into an ordinary backup.
//!
//! A backup begins with its leases and its number of keys, which are known only after the merge. So the
//! merged rows first go into a temporary file. Each time the backup is read, it is encoded from that file.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::rc::Rc;

use aspen_model::{BackupCatalog, BackupLease, BackupOrigin, limits};
use aspen_store::copies::backup::{
    BackupHeader, BackupRow, BackupWriter, Position, UNRECORDED_LEASE_TTL_S, rows_of,
};
use indicatif::ProgressBar;

use super::base::{BaseReader, open_changes};
use super::directory::Directory;
use super::listing::Chain;
use super::replay::Replay;
use super::target::Stop;
use crate::error::Error;
use crate::error::chain::Fault;
use crate::progress::byte_bar;
use crate::scratch::{Run, RunReader, RunWriter, Scratch};
use crate::sort::{SORT_BUFFER_BYTES, Sorted, Sorter};

/// Maximum number of change files after the restore target to search for the leases' times to live. The
/// search needs a file with a catalog (a list of all leases, users and roles). One file is not enough,
/// because during a failover each running backup command stores one file without a catalog.
const LOOK_AHEAD_MAX_COUNT: usize = 4;

/// How much of the restored state the caller needs.
#[derive(Clone, Copy)]
pub enum Part<'p> {
    Everything,
    /// Only the leases, and the keys for which this function returns true. The result's users may not be
    /// those that the cluster had at the restore target.
    Keys(&'p dyn Fn(&[u8]) -> bool),
}

impl Part<'_> {
    fn has(self, key: &[u8]) -> bool {
        match self {
            Self::Everything => true,
            Self::Keys(is_wanted) => is_wanted(key),
        }
    }
}

pub(super) struct Merged {
    pub(super) at: Position,
    pub(super) skipped_fault: Option<Fault>,
    pub(super) unrecorded_leases: usize,
    /// The last position (revision and time), up to the restore target, at which the cluster's users are
    /// known. It is `None` if they are known at the target itself.
    pub(super) users_known_until: Option<Position>,
    header: BackupHeader,
    pub(super) catalog: BackupCatalog,
    rows: Run,
}

impl Merged {
    pub(super) fn new(
        directory: &mut Directory,
        chain: &Chain,
        stop: Stop,
        part: Part<'_>,
    ) -> Result<Self, Error> {
        let scratch = if chain.is_encrypted() { Scratch::encrypted() } else { Scratch::plain() }?;
        let failed = |error| scratch.failed(error);
        let mut sorter = Sorter::new(scratch.clone(), SORT_BUFFER_BYTES);
        let replay = Replay::run(directory, chain, stop, &mut |change| match part.has(change.key) {
            true => {
                sorter.push(change.key, change.put.as_ref().map(encode).unwrap_or_default()).map_err(failed)
            }
            false => Ok(()),
        })?;
        let changes = sorter.finish().map_err(failed)?;
        let bar =
            byte_bar("merge", changes.bytes_left.saturating_add(chain.base.map_or(0, |base| base.bytes)));
        let (base, header) = BaseReader::open(directory, chain, &bar)?;
        let users_known_until = (!replay.catalogs.are_certain()).then_some(replay.catalogs.last_known);
        let mut catalog = replay.catalogs.newest;
        let mut join =
            Join { changes, rows: scratch.create().map_err(failed)?, leases: BTreeMap::new(), bar };
        base.for_each(|row| if part.has(row.key) { join.add_base(&row).map_err(failed) } else { Ok(()) })?;
        while join.add_change().map_err(failed)? {}
        let rows = join.rows.finish().map_err(failed)?;
        let later = replay.catalogs.later_leases.or_else(|| next_leases(directory, chain, stop));
        catalog.leases = leases(join.leases, &catalog.leases, &later.unwrap_or_default());
        let mut unrecorded_leases = 0;
        for lease in catalog.leases.iter_mut().filter(|lease| lease.ttl_s == 0) {
            lease.ttl_s = UNRECORDED_LEASE_TTL_S;
            unrecorded_leases += 1;
        }
        // Mark the backup so that a restored cluster does not continue numbering revisions from this backup's
        // revision. Clients may already have seen later revisions.
        catalog.keeps_revisions = false;
        let origin = BackupOrigin { created_ms: replay.at.time_ms, ..header.origin };
        let header = BackupHeader { origin, revision: replay.at.revision, keys: rows.records };
        Ok(Self {
            at: replay.at,
            skipped_fault: replay.skipped_fault,
            unrecorded_leases,
            users_known_until,
            header,
            catalog,
            rows,
        })
    }

    /// Returns a reader that encodes the merged state as a backup.
    pub(super) fn open(self: &Rc<Self>) -> io::Result<Box<dyn Read>> {
        let writer = BackupWriter::begin(VecDeque::new(), self.header, &self.catalog)?;
        Ok(Box::new(Encoder { merged: self.clone(), rows: Some(self.rows.open()?), writer }))
    }
}

/// Returns the leases from the first change file after `stop` that records leases. Reads at most
/// `LOOK_AHEAD_MAX_COUNT` files. The restore does not depend on those files, so errors are ignored.
fn next_leases(directory: &mut Directory, chain: &Chain, stop: Stop) -> Option<Vec<BackupLease>> {
    let later = chain.changes.iter().filter(|file| !stop.needs(file));
    later.take(LOOK_AHEAD_MAX_COUNT).find_map(|file| {
        let (_, mut reader) = open_changes(directory, chain.id, file, &ProgressBar::hidden()).ok()?;
        while reader.next_row().ok()?.is_some() {}
        Some(reader.into_catalog()?.leases)
    })
}

/// Returns the leases to restore, ordered by ID: all in `used`, and as many in `recorded` as the cluster's
/// lease limit allows. A lease whose time to live is unknown gets 0.
///
/// - `used` has the leases that restored keys are attached to.
/// - `recorded` is the chain's last list of leases up to the restore target.
/// - `later` is a list from after the target. It only supplies times to live.
fn leases(mut used: BTreeMap<i64, u64>, recorded: &[BackupLease], later: &[BackupLease]) -> Vec<BackupLease> {
    for lease in recorded {
        // Stop adding recorded leases at the cluster's lease limit. They were recorded a little earlier than
        // the keys, so together with the used leases they can exceed it.
        if (used.len() as u64) < limits::LEASES_MAX_COUNT {
            used.entry(lease.id).or_default();
        }
    }
    // Take the longest time to live, so that no lease expires early. The records can differ, because an ID
    // can be granted again with another time to live.
    for lease in recorded.iter().chain(later) {
        used.entry(lease.id).and_modify(|ttl_s| *ttl_s = lease.ttl_s.max(*ttl_s));
    }
    used.into_iter().map(|(id, ttl_s)| BackupLease { id, ttl_s }).collect()
}

/// Encodes a row for a temporary file. The key is left out, because those files store it separately.
fn encode(row: &BackupRow<'_>) -> Vec<u8> {
    let row = BackupRow { key: &[], ..*row };
    let mut encoded = Vec::with_capacity(row.bytes());
    row.encode(&mut encoded);
    encoded
}

/// Merges the rows of the full backup with the sorted changes, in key order. A change replaces the backup's
/// row with the same key.
struct Join {
    changes: Sorted,
    rows: RunWriter,
    leases: BTreeMap<i64, u64>,
    bar: ProgressBar,
}

impl Join {
    fn add_base(&mut self, row: &BackupRow<'_>) -> io::Result<()> {
        while self.changes.peek().is_some_and(|key| key < row.key) {
            self.add_change()?;
        }
        if self.changes.peek() == Some(row.key) { Ok(()) } else { self.add(row.key, &encode(row)) }
    }

    /// Adds the next change. Returns false if there is none left.
    fn add_change(&mut self) -> io::Result<bool> {
        let before = self.changes.bytes_left;
        let Some((key, encoded)) = self.changes.pop()? else { return Ok(false) };
        self.bar.inc(before - self.changes.bytes_left);
        self.add(&key, &encoded).map(|()| true)
    }

    fn add(&mut self, key: &[u8], encoded: &[u8]) -> io::Result<()> {
        // Skip a deleted key, whose `encoded` is empty.
        let Some(row) = rows_of(encoded).next() else { return Ok(()) };
        if row.lease != 0 {
            let ttl_s = self.leases.entry(row.lease.cast_signed()).or_default();
            *ttl_s = row.lease_ttl_s.max(*ttl_s);
        }
        self.rows.push(key, encoded)
    }
}

struct Encoder {
    merged: Rc<Merged>,
    /// The reader of the merged rows. It is `None` once all rows and the backup's trailer are written.
    rows: Option<RunReader>,
    writer: BackupWriter<VecDeque<u8>>,
}

impl Read for Encoder {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.writer.get_mut().is_empty()
            && let Some(rows) = &mut self.rows
        {
            let Some((key, encoded)) = rows.pop()? else {
                self.rows = None;
                self.writer.finish()?;
                break;
            };
            let row = rows_of(&encoded).next().expect("the merge has left out the deletes");
            let leases = &self.merged.catalog.leases;
            let index = leases.binary_search_by_key(&row.lease.cast_signed(), |lease| lease.id);
            let lease_ttl_s = index.map_or(0, |index| leases[index].ttl_s);
            self.writer.push(&BackupRow { key: &key, lease_ttl_s, ..row })?;
        }
        self.writer.get_mut().read(buffer)
    }
}
