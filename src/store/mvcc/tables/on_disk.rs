//! Reads and writes table rows in a redb database on disk. Long rows are split in two when they are written,
//! if the table and the database's format allow that, and are joined again when they are read.

use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use redb::{
    CursorError, Database, OwnedAccessGuard, OwnedRange, ReadOnlyTable, ReadableDatabase, ReadableTable,
    ReadableTableMetadata, WriteTransaction,
};

use super::schema::{self, Raw, named};
use super::split_rows::{self, bodies_of};
use super::{FrozenChanges, RowBounds};
use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::table::Table;

/// The bytes of a key or a row on disk.
pub(crate) enum DiskSlice {
    /// Bytes borrowed from a database page. They keep the read transaction open, so they must not be held for
    /// long.
    Page(OwnedAccessGuard<Raw>),
    /// A copy of a long row, joined from the two parts in which it is stored.
    Joined(Bytes),
}

impl Deref for DiskSlice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Page(guard) => guard.value(),
            Self::Joined(bytes) => bytes,
        }
    }
}

/// Reassembles a table's long rows, which are stored in two parts (`split_rows.rs`). The first part, called
/// the body, is in a companion table on disk. This holds the table's identifier, and its companion table if
/// it has one.
#[derive(Clone)]
struct Bodies(Table, Option<Arc<ReadOnlyTable<Raw, Raw>>>);

impl Bodies {
    fn whole_row(
        &self,
        buffer: &mut BytesMut,
        key: &[u8],
        stored: OwnedAccessGuard<Raw>,
    ) -> Result<DiskSlice, StateError> {
        let Self(table, Some(bodies)) = self else { return Ok(DiskSlice::Page(stored)) };
        let Some(rest) = split_rows::rest_of(stored.value()) else { return Ok(DiskSlice::Page(stored)) };
        let body = bodies
            .get(key)
            .map_err(StateError::database)?
            .ok_or_else(|| StateError::malformed(*table, key, "the first part of the row is missing"))?;
        Ok(DiskSlice::Joined(split_rows::join(buffer, body.value(), rest)))
    }
}

type Pair = redb::Result<(OwnedAccessGuard<Raw>, OwnedAccessGuard<Raw>)>;
type DiskRow = Result<(DiskSlice, DiskSlice), StateError>;

/// A double-ended iterator over a range of rows on disk, in key order.
pub(crate) struct DiskRows(OwnedRange<Raw, Raw>, Bodies);

impl DiskRows {
    fn row(&self, pair: Pair) -> DiskRow {
        let (key, stored) = pair.map_err(StateError::database)?;
        let row = self.1.whole_row(&mut BytesMut::new(), key.value(), stored)?;
        Ok((DiskSlice::Page(key), row))
    }
}

impl Iterator for DiskRows {
    type Item = DiskRow;

    fn next(&mut self) -> Option<DiskRow> {
        self.0.next().map(|pair| self.row(pair))
    }
}

impl DoubleEndedIterator for DiskRows {
    fn next_back(&mut self) -> Option<DiskRow> {
        self.0.next_back().map(|pair| self.row(pair))
    }
}

/// All tables on disk, opened in one read transaction.
pub(crate) struct DiskTables {
    // This field is declared before `_database`, so that the read transaction ends before the database
    // closes.
    tables: Vec<(ReadOnlyTable<Raw, Raw>, Bodies)>,
    _database: Arc<dyn Send + Sync>,
}

impl DiskTables {
    /// Opens the tables as of the database's newest commit. `keeps_open` must own the database. The result
    /// stores `keeps_open`, so that the database stays open while the tables are in use.
    pub(crate) fn open(
        database: &Database,
        keeps_open: Arc<dyn Send + Sync>,
    ) -> Result<Arc<Self>, StateError> {
        let transaction = database.begin_read().map_err(StateError::database)?;
        let splits_rows = schema::reads_split_rows(&transaction)?;
        let open = |name| transaction.open_table(named(name)).map_err(StateError::database);
        let mut tables = Vec::with_capacity(Table::COUNT);
        for table in Table::ALL {
            let bodies = bodies_of(table).filter(|_| splits_rows).map(open).transpose()?;
            tables.push((open(table.name())?, Bodies(table, bodies.map(Arc::new))));
        }
        Ok(Arc::new(Self { tables, _database: keeps_open }))
    }

    pub(super) fn get_in(
        &self,
        buffer: &mut BytesMut,
        table: Table,
        key: &[u8],
    ) -> Result<Option<DiskSlice>, StateError> {
        let (rows, bodies) = &self.tables[table.index()];
        let found = rows.get_owned(key).map_err(StateError::database)?;
        found.map(|stored| bodies.whole_row(buffer, key, stored)).transpose()
    }

    /// The rows of a range of keys.
    pub(crate) fn rows(&self, table: Table, bounds: RowBounds<'_>) -> Result<DiskRows, StateError> {
        let (rows, bodies) = &self.tables[table.index()];
        Ok(DiskRows(rows.range_owned(bounds).map_err(StateError::database)?, bodies.clone()))
    }

    /// The number of rows in `table`, as recorded by the database.
    pub(crate) fn count(&self, table: Table) -> Result<u64, StateError> {
        self.tables[table.index()].0.len().map_err(StateError::database)
    }
}

/// A callback that receives a key with its new row, or with `None` if the row is removed.
type VisitChange<'v> = &'v mut dyn FnMut(&[u8], Option<&[u8]>) -> Result<(), StateError>;

/// A table that is open for writing in a database transaction.
pub(super) struct OpenTable<'t> {
    table: Table,
    rows: redb::Table<'t, Raw, Raw>,
    bodies: Option<redb::Table<'t, Raw, Raw>>,
}

impl<'t> OpenTable<'t> {
    pub(super) fn open(transaction: &'t WriteTransaction, table: Table) -> Result<Self, StateError> {
        let open = |name| transaction.open_table(named(name)).map_err(StateError::database);
        let bodies = match bodies_of(table) {
            Some(name) if schema::writes_split_rows(transaction)? => Some(open(name)?),
            _ => None,
        };
        Ok(Self { table, rows: open(table.name())?, bodies })
    }

    /// Writes changes to this table. `changes` must pass every change, in key order, to the callback that it
    /// is given. `changes` is called twice. The first call writes the keys up to the table's last key, and
    /// the second appends the keys after it.
    pub(super) fn write(
        &mut self,
        changes: impl Fn(VisitChange<'_>) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let last = self.rows.last().map_err(StateError::database)?.map(|(key, _)| key.value().to_vec());
        let is_behind = |key: &[u8]| last.as_deref().is_none_or(|last| key > last);
        changes(&mut |key, row| match is_behind(key) {
            true => Ok(()),
            false => self.set(key, row).map_err(StateError::database),
        })?;
        // Appending rows through a cursor is cheaper than inserting each one.
        self.append(|append| {
            changes(&mut |key, row| row.filter(|_| is_behind(key)).map_or(Ok(()), |row| append(key, row)))
        })
    }

    /// Sets a row, or removes it.
    pub(super) fn set(&mut self, key: &[u8], row: Option<&[u8]>) -> redb::Result<()> {
        let parts = row.filter(|_| self.bodies.is_some()).and_then(split_rows::split);
        let before = match parts.as_ref().map(|(_, stored)| &**stored).or(row) {
            Some(stored) => self.rows.insert(key, stored)?,
            None => self.rows.remove(key)?,
        };
        let had_body = before.is_some_and(|before| split_rows::rest_of(before.value()).is_some());
        match (&mut self.bodies, parts) {
            (Some(bodies), Some((body, _))) => bodies.insert(key, body).map(drop),
            (Some(bodies), None) if had_body => bodies.remove(key).map(drop),
            _ => Ok(()),
        }
    }

    /// Appends rows at the end of the table. `rows` supplies them by calling the callback that it is given.
    /// Their keys must ascend, and must be greater than all existing keys.
    fn append<T>(
        &mut self,
        rows: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Result<(), StateError>) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        const END: Bound<&[u8]> = Bound::Unbounded;
        let table = self.table;
        let mut end = self.rows.upper_bound_mut(END).map_err(StateError::database)?;
        let bodies = self.bodies.as_mut().map(|bodies| bodies.upper_bound_mut(END));
        let mut end_of_bodies = bodies.transpose().map_err(StateError::database)?;
        let appended = rows(&mut |key, row| {
            let appended = match end_of_bodies.as_mut().and_then(|end| Some((end, split_rows::split(row)?))) {
                Some((end_of_bodies, (body, stored))) => {
                    end_of_bodies.insert_before(key, body).and_then(|()| end.insert_before(key, &*stored))
                }
                None => end.insert_before(key, row),
            };
            appended.map_err(|error| not_appended(table, key, error))
        })?;
        end.close().map_err(StateError::database)?;
        end_of_bodies.map_or(Ok(()), |end| end.close()).map_err(StateError::database)?;
        Ok(appended)
    }
}

/// Writes the changes of a checkpoint to the database, the oldest layer first.
pub(crate) fn write_changes(
    transaction: &WriteTransaction,
    changes: &FrozenChanges,
) -> Result<(), StateError> {
    for stacked in &changes.layers {
        schema::move_tables(transaction, &stacked.below)?;
        for table in Table::ALL {
            let mut open = OpenTable::open(transaction, table)?;
            if stacked.spilled.is_some() {
                open.write(|visit| stacked.visit_spilled(table, visit))?;
            }
            open.write(|visit| stacked.layer.newest(table, visit))?;
        }
    }
    Ok(())
}

/// Verifies sorted rows and appends them to a table, until `rows` ends or the appended rows reach
/// `max_bytes`. Returns the number of rows appended, and whether `rows` may have more.
pub(crate) fn append_rows<S: Deref<Target = [u8]>>(
    transaction: &WriteTransaction,
    table: Table,
    rows: &mut impl Iterator<Item = Result<(S, S), StateError>>,
    max_bytes: usize,
) -> Result<(u64, bool), StateError> {
    OpenTable::open(transaction, table)?.append(|append| {
        let (mut count, mut bytes) = (0, 0);
        for row in rows {
            let (key, value) = row?;
            encoding::check_row(table, &key, &value)?;
            append(&key, &value)?;
            count += 1;
            bytes += key.len() + value.len();
            if bytes >= max_bytes {
                return Ok((count, true));
            }
        }
        Ok((count, false))
    })
}

/// Converts an error from appending a row into a `StateError`. A key that is out of order is reported as
/// corruption: it means that the database being copied has a misplaced page.
fn not_appended(table: Table, key: &[u8], error: CursorError) -> StateError {
    match error {
        CursorError::Storage(error) => StateError::database(error),
        other => StateError::malformed(table, key, other.to_string()),
    }
}

#[cfg(test)]
mod tests;
