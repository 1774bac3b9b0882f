//! The ordered byte tables that the state consists of.
//!
//! What requests change is kept in memory at first, in layers above the tables on disk. From time to time all changes up
//! to one request are written to disk, in one transaction. A reader has a view: the tables as they were after one
//! request, whatever is written meanwhile.
//!
//! # Invariants
//! - No reader holds a lock while it waits for the disk, and no lock is held for longer than it takes to copy
//!   a few dozen rows.
//! - Each transaction on disk holds all that the requests before it have changed, and nothing of those behind it.

use std::cmp::Ordering;
use std::fmt;
use std::io;
use std::iter::Peekable;
use std::ops::{Bound, Deref};
use std::path::Path;
use std::sync::Arc;

use aspen_model::ClusterVersion;
use bytes::Bytes;

use super::checked_file::CheckedFile;
use super::damage::{Damage, Kind, Place};
use super::database::is_io_failure;
use super::encoding::DecodeRequestError;

mod layer;
mod on_disk;
mod writer;

pub(crate) use on_disk::{DiskTables, append_rows, create_all, has_discarded, sweep, write_changes};
pub(crate) use writer::{Savepoint, TableWriter, Unsaved};

use layer::{Layer, Scan};
use on_disk::{DiskRows, DiskSlice};

/// A table of the state. The numbers and names are on disk and in snapshots: they must stay stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Live keys: key -> its revisions, version and lease. Rows live until the key is deleted.
    Keys = 0,
    /// Deleted keys: key -> the change that deleted it. Rows live until that change is compacted.
    Tombstones = 1,
    /// Changes of keys: revision and number -> the key, what it became, with its value, and its change before. Rows live
    /// until a later change of the key is compacted, or the change itself if it deleted the key.
    Changes = 2,
    /// Sessions: id -> last sequence and its reply. Rows live until they are evicted.
    Sessions = 3,
    /// Sessions by last use: stamp -> id. One row for each session.
    SessionOrder = 4,
    /// Leases: id -> time to live. Rows live until the lease has ended and all of its keys are deleted.
    Leases = 5,
    /// Single facts: name -> fact. Rows live as long as the state. The audit log is kept here too.
    Meta = 6,
    /// The keys of a restore that is under way, as they will stand in [`Self::Keys`].
    StagedKeys = 7,
    /// Its changes, as they will stand in [`Self::Changes`].
    StagedChanges = 8,
    /// Who may join the cluster: tickets until they are forgotten, nodes until they are removed, and then
    /// their keys until they are members again.
    Admissions = 9,
    /// Keys by lease: id and key -> nothing. One row for each live key that is attached to a lease.
    LeaseKeys = 10,
    /// The leases of a restore that is under way, as they will stand in [`Self::Leases`].
    StagedLeases = 11,
    /// Its keys by lease, as they will stand in [`Self::LeaseKeys`].
    StagedLeaseKeys = 12,
    /// Users, roles, clients, and the key for tokens.
    Auth = 13,
}

impl Table {
    /// How many there are.
    pub(crate) const COUNT: usize = Self::ALL.len();

    /// All tables, each at the index of its number, which is also the order in a snapshot.
    pub const ALL: [Self; 14] = [
        Self::Keys,
        Self::Tombstones,
        Self::Changes,
        Self::Sessions,
        Self::SessionOrder,
        Self::Leases,
        Self::Meta,
        Self::StagedKeys,
        Self::StagedChanges,
        Self::Admissions,
        Self::LeaseKeys,
        Self::StagedLeases,
        Self::StagedLeaseKeys,
        Self::Auth,
    ];

    /// The table whose rows this one's will be. The checksums of rows name it.
    pub(crate) const fn sealed_for(self) -> Self {
        match self {
            Self::StagedKeys => Self::Keys,
            Self::StagedChanges => Self::Changes,
            Self::StagedLeases => Self::Leases,
            Self::StagedLeaseKeys => Self::LeaseKeys,
            other => other,
        }
    }

    /// The table's number in snapshots and checksums.
    pub const fn id(self) -> u8 {
        self as u8
    }

    /// The table of a number; none if this version does not know it.
    pub fn from_id(id: u8) -> Option<Self> {
        Self::ALL.get(usize::from(id)).copied()
    }

    /// The table's name in the database and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Tombstones => "tombstones",
            Self::Changes => "changes",
            Self::Sessions => "sessions",
            Self::SessionOrder => "session_order",
            Self::Leases => "leases",
            Self::Meta => "meta",
            Self::StagedKeys => "staged_keys",
            Self::StagedChanges => "staged_changes",
            Self::Admissions => "admissions",
            Self::LeaseKeys => "lease_keys",
            Self::StagedLeases => "staged_leases",
            Self::StagedLeaseKeys => "staged_lease_keys",
            Self::Auth => "auth",
        }
    }

    const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The state cannot be read or written any more: the node must stop.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The storage engine failed.
    #[error("the state database failed: {0}")]
    Database(Box<redb::Error>),
    /// A stored value is not what was written.
    #[error("the value of {key:?} in table '{table}' fails its checksum: the state on disk is damaged")]
    Checksum {
        /// Where it stands.
        table: Table,
        /// Its key.
        key: Bytes,
    },
    /// A stored value has its checksum but no known form.
    #[error("the value of {key:?} in table '{table}' cannot be decoded: {reason}")]
    Malformed {
        /// Where it stands.
        table: Table,
        /// Its key.
        key: Bytes,
        /// What the decoder said.
        reason: String,
    },
    /// A table holds other rows than it says.
    #[error("table '{table}' says that it has {expected} rows and has {found}: the state on disk is damaged")]
    Rows {
        /// The table.
        table: Table,
        /// Its own count.
        expected: u64,
        /// The rows there are.
        found: u64,
    },
    /// A change that is not compacted is missing, or belongs to another key.
    #[error("the history lacks change {sub} of revision {revision}, which key {key:?} needs")]
    BrokenHistory {
        /// The key whose history is broken.
        key: Bytes,
        /// The change's revision.
        revision: u64,
        /// The change's number in its revision.
        sub: u32,
    },
    /// A log entry cannot be applied.
    #[error(
        "a log entry cannot be applied: {0}. If other nodes run a newer version, upgrade this one, and it continues where it stopped; otherwise replace it"
    )]
    Request(#[from] DecodeRequestError),
    /// A newer Aspen wrote the file.
    #[error(
        "the state has format {found}, and this program knows formats up to {known}. Start the node with the Aspen that wrote it, or a newer one"
    )]
    NewerFormat {
        /// The file's format.
        found: u32,
        /// The newest that this program knows.
        known: u32,
    },
    /// The rows may have to be read from the disk, for which the caller must not wait.
    #[error("the rows are not in memory")]
    NotInMemory,
    /// The cluster logs requests that this program does not know.
    #[error(
        "the cluster has version {version}, and this program supports versions up to {supports}: nothing was lost. Install the program that the other members run, and the node continues where it stopped"
    )]
    ClusterVersion {
        /// The cluster's.
        version: ClusterVersion,
        /// The newest that this program supports.
        supports: ClusterVersion,
    },
}

impl StateError {
    pub(crate) fn database(error: impl Into<redb::Error>) -> Self {
        Self::Database(Box::new(error.into()))
    }

    /// Whether the disk failed, and nothing says that what is on it is wrong.
    pub(crate) fn is_io_failure(&self) -> bool {
        matches!(self, Self::Database(error) if is_io_failure(error))
    }

    /// This error, or the earlier one in the state's file that it only points back to.
    pub(crate) fn with_cause(self, file: &CheckedFile) -> Self {
        match self {
            Self::Database(error) => Self::Database(Box::new(file.cause_of(*error))),
            other => other,
        }
    }

    /// The damage of a state in `file`, or the failure of its disk, that this error tells of; none where it
    /// tells of something else.
    pub(crate) fn damage_in(&self, file: &Path) -> Option<Damage> {
        let (place, problem) = match self {
            Self::Request(_) | Self::ClusterVersion { .. } | Self::NotInMemory => return None,
            Self::Database(error) if matches!(**error, redb::Error::DatabaseClosed) => return None,
            Self::Database(error) => return Some(Damage::of_database(file, Place::File, error)),
            Self::Checksum { table, key } => (Place::row(table, key), "its checksum is wrong".to_owned()),
            Self::Malformed { table, key, reason } => (Place::row(table, key), reason.clone()),
            Self::NewerFormat { .. } => {
                return Some(Damage { kind: Kind::Newer, ..Damage::new(file, Place::File, self) });
            }
            Self::Rows { .. } => (Place::File, self.to_string()),
            Self::BrokenHistory { key, .. } => (Place::row(Table::Changes, key), self.to_string()),
        };
        Some(Damage::new(file, place, problem))
    }
}

impl From<StateError> for io::Error {
    fn from(error: StateError) -> Self {
        Self::other(error)
    }
}

/// Bounds of keys in a table. The lower one must not be above the upper one.
pub type RowBounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

/// The bytes of a key or a value.
pub(crate) enum Slice {
    Memory(Bytes),
    Disk(DiskSlice),
}

impl Slice {
    /// A part of these bytes. It is copied only where it stands in a page of the database, which it would keep.
    pub(crate) fn part(&self, part: &[u8]) -> Bytes {
        match self {
            Self::Memory(bytes) => bytes.slice_ref(part),
            Self::Disk(_) => Bytes::copy_from_slice(part),
        }
    }
}

impl Deref for Slice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Memory(bytes) => bytes,
            Self::Disk(slice) => slice,
        }
    }
}

/// The tables as they were after one request. A clone sees the same.
#[derive(Clone)]
pub(crate) struct Tables {
    /// The number of the last write that is seen. Writes are counted from the opening of the store.
    at: u64,
    /// The newest first.
    layers: Arc<[Stacked]>,
    disk: OnDisk,
}

/// A layer, and what is to be seen of those below it.
#[derive(Clone)]
struct Stacked {
    layer: Arc<Layer>,
    below: Below,
    /// Whether the tables on disk hold all of it. Then it only saves reads.
    is_saved: bool,
    /// Whether one batch has filled it far beyond the usual size.
    is_oversized: bool,
}

/// Where each table goes on below a layer: in itself, in one that it has replaced, or nowhere.
type Below = [Option<Table>; Table::COUNT];

const SAME_BELOW: Below = {
    let mut below = [None; Table::COUNT];
    let mut index = 0;
    while index < Table::COUNT {
        below[index] = Some(Table::ALL[index]);
        index += 1;
    }
    below
};

/// The tables below all layers.
#[derive(Clone)]
enum OnDisk {
    /// All rows are in the layers.
    Nothing,
    /// The reader must not wait for the disk.
    OutOfReach,
    There(Arc<DiskTables>),
}

impl Tables {
    /// The tables on disk as they are.
    pub(crate) fn on(disk: Arc<DiskTables>) -> Self {
        Self { at: 0, layers: Arc::new([]), disk: OnDisk::There(disk) }
    }

    /// The same view for a reader that must not wait for the disk. Where it would have to, it gets
    /// [`StateError::NotInMemory`].
    pub(crate) fn in_memory(&self) -> Self {
        let disk = match &self.disk {
            OnDisk::Nothing => OnDisk::Nothing,
            OnDisk::OutOfReach | OnDisk::There(_) => OnDisk::OutOfReach,
        };
        Self { at: self.at, layers: self.layers.clone(), disk }
    }

    /// The value of a key.
    pub(crate) fn get(&self, table: Table, key: &[u8]) -> Result<Option<Slice>, StateError> {
        let mut table = table;
        for Stacked { layer, below, .. } in &*self.layers {
            if let Some(found) = layer.get(table, key, self.at) {
                return Ok(found.map(Slice::Memory));
            }
            let Some(next) = below[table.index()] else { return Ok(None) };
            table = next;
        }
        match &self.disk {
            OnDisk::Nothing => Ok(None),
            OnDisk::OutOfReach => Err(StateError::NotInMemory),
            OnDisk::There(disk) => Ok(disk.get(table, key)?.map(Slice::Disk)),
        }
    }

    /// The rows of a range of keys, in their order.
    pub(crate) fn rows(&self, table: Table, bounds: RowBounds<'_>) -> Result<Rows, StateError> {
        let mut layers = Vec::with_capacity(self.layers.len());
        let mut table = Some(table);
        for Stacked { layer, below, .. } in &*self.layers {
            let Some(here) = table else { break };
            layers.push(Scan::new(layer.clone(), here, bounds, self.at));
            table = below[here.index()];
        }
        let disk = match (&self.disk, table) {
            (OnDisk::Nothing, _) | (_, None) => None,
            (OnDisk::OutOfReach, Some(_)) => return Err(StateError::NotInMemory),
            (OnDisk::There(disk), Some(table)) => Some(disk.rows(table, bounds)?.peekable()),
        };
        Ok(Rows { layers, disk })
    }

    /// All rows of a table.
    pub(crate) fn all_rows(&self, table: Table) -> Result<Rows, StateError> {
        self.rows(table, (Bound::Unbounded, Bound::Unbounded))
    }

    /// How many rows a table has by its own count; none where some of them are in memory.
    pub(crate) fn count_on_disk(&self, table: Table) -> Result<Option<u64>, StateError> {
        match &self.disk {
            OnDisk::There(disk) if self.layers.is_empty() => disk.count(table).map(Some),
            _ => Ok(None),
        }
    }
}

/// Rows in the order of their keys.
pub(crate) struct Rows {
    /// The newest first.
    layers: Vec<Scan>,
    disk: Option<Peekable<DiskRows>>,
}

impl Iterator for Rows {
    type Item = Result<(Slice, Slice), StateError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let disk = self.disk.as_mut().and_then(Peekable::peek);
            if let Some(Err(_)) = disk {
                let failed = self.disk.as_mut().and_then(Iterator::next)?;
                return Some(failed.map(|(key, value)| (Slice::Disk(key), Slice::Disk(value))));
            }
            let least = self.layers.iter_mut().filter_map(Scan::next_key).min().cloned();
            let of_disk = match (disk, &least) {
                (Some(Ok((key, _))), Some(least)) => (**key).cmp(&**least),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
                (Some(Err(_)), Some(_)) => unreachable!("a failed row was returned above"),
            };
            let from_disk = match of_disk {
                Ordering::Greater => None,
                Ordering::Less | Ordering::Equal => self.disk.as_mut().and_then(Iterator::next),
            };
            let Some(least) = least.filter(|_| of_disk != Ordering::Less) else {
                return from_disk.map(|row| row.map(|(key, value)| (Slice::Disk(key), Slice::Disk(value))));
            };
            let mut newest = None;
            for layer in &mut self.layers {
                let found = layer.take(&least);
                newest = newest.or(found);
            }
            if let Some(value) = newest.expect("a layer has the key") {
                return Some(Ok((Slice::Memory(least), Slice::Memory(value))));
            }
        }
    }
}

/// A row, for comparing two states.
#[cfg(test)]
pub(crate) type Row = (Table, Vec<u8>, Vec<u8>);

/// All rows of all tables.
#[cfg(test)]
pub(crate) fn dump(tables: &Tables) -> Vec<Row> {
    let rows = Table::ALL.into_iter().flat_map(|table| {
        tables.all_rows(table).unwrap().map(move |row| {
            let (key, value) = row.unwrap();
            (table, key.to_vec(), value.to_vec())
        })
    });
    rows.collect()
}

#[cfg(test)]
#[path = "../../tests/units/store/tables.rs"]
mod tests;
