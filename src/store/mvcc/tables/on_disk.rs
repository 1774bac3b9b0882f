//! The tables in a database on disk.

use std::iter::Map;
use std::ops::{Bound, Deref};
use std::sync::Arc;

use bytes::Bytes;
use redb::{
    AccessGuard, CursorError, Database, Range, ReadOnlyTable, ReadTransaction, ReadableDatabase,
    ReadableTable, ReadableTableMetadata, TableDefinition, TableError, TableHandle, WriteTransaction,
};

use super::{Below, RowBounds, SAME_BELOW, Unsaved};
use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::table::Table;

type Raw = &'static [u8];

/// The format of the state's file. Format 1 is that of release 9a7cb37, whose tables have other names. Release 7a7473f
/// wrote format 2 without a number, and ignores the number.
const FORMAT: u32 = 2;

/// The table that holds the format. It is no part of the replicated state. Must stay stable.
const FORMAT_TABLE: TableDefinition<(), u32> = TableDefinition::new("format");

const fn definition(table: Table) -> TableDefinition<'static, Raw, Raw> {
    TableDefinition::new(table.name())
}

/// Bytes in a page of the database.
pub(crate) struct DiskSlice(AccessGuard<'static, Raw>);

impl Deref for DiskSlice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.value()
    }
}

type Pair = redb::Result<(AccessGuard<'static, Raw>, AccessGuard<'static, Raw>)>;
type DiskRow = Result<(DiskSlice, DiskSlice), StateError>;
/// Rows in the order of their keys, from either end.
pub(crate) type DiskRows = Map<Range<'static, Raw, Raw>, fn(Pair) -> DiskRow>;

/// The tables as of one transaction, all of them open.
pub(crate) struct DiskTables {
    // Before the database: a transaction ends before its database closes.
    tables: [ReadOnlyTable<Raw, Raw>; Table::COUNT],
    _database: Arc<dyn Send + Sync>,
}

impl DiskTables {
    /// The newest ones of a database, which `keeps_open` holds.
    pub(crate) fn open(
        database: &Database,
        keeps_open: Arc<dyn Send + Sync>,
    ) -> Result<Arc<Self>, StateError> {
        let transaction = database.begin_read().map_err(StateError::database)?;
        ensure_format(&transaction)?;
        let tables = open_all(&transaction)?;
        Ok(Arc::new(Self { tables, _database: keeps_open }))
    }

    pub(super) fn get(&self, table: Table, key: &[u8]) -> Result<Option<DiskSlice>, StateError> {
        let found = self.tables[table.index()].get(key).map_err(StateError::database)?;
        Ok(found.map(DiskSlice))
    }

    /// The rows of a range of keys.
    pub(crate) fn rows(&self, table: Table, bounds: RowBounds<'_>) -> Result<DiskRows, StateError> {
        let row: fn(Pair) -> DiskRow = |pair| {
            let (key, value) = pair.map_err(StateError::database)?;
            Ok((DiskSlice(key), DiskSlice(value)))
        };
        let rows = self.tables[table.index()].range::<&[u8]>(bounds).map_err(StateError::database)?;
        Ok(rows.map(row))
    }

    /// How many rows a table says that it has.
    pub(crate) fn count(&self, table: Table) -> Result<u64, StateError> {
        self.tables[table.index()].len().map_err(StateError::database)
    }
}

fn ensure_format(transaction: &ReadTransaction) -> Result<(), StateError> {
    let table = match transaction.open_table(FORMAT_TABLE) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(()),
        opened => opened.map_err(StateError::database)?,
    };
    match table.get(()).map_err(StateError::database)?.map(|format| format.value()) {
        Some(found) if found > FORMAT => Err(StateError::NewerFormat { found, known: FORMAT }),
        _ => Ok(()),
    }
}

fn open_all(transaction: &ReadTransaction) -> Result<[ReadOnlyTable<Raw, Raw>; Table::COUNT], StateError> {
    let mut tables = Vec::with_capacity(Table::COUNT);
    for table in Table::ALL {
        tables.push(transaction.open_table(definition(table)).map_err(StateError::database)?);
    }
    Ok(tables.try_into().unwrap_or_else(|_| unreachable!("each table was opened")))
}

/// Makes those tables that are not there.
pub(crate) fn create_all(transaction: &WriteTransaction) -> Result<(), StateError> {
    let mut format = transaction.open_table(FORMAT_TABLE).map_err(StateError::database)?;
    format.insert((), FORMAT).map_err(StateError::database)?;
    Table::ALL.into_iter().try_for_each(|table| {
        transaction.open_table(definition(table)).map(drop).map_err(StateError::database)
    })
}

/// Writes changes that were set apart, in the order of their layers.
pub(crate) fn write_changes(transaction: &WriteTransaction, changes: &Unsaved) -> Result<(), StateError> {
    for stacked in &changes.layers {
        move_tables(transaction, &stacked.below)?;
        for table in Table::ALL {
            let mut to = transaction.open_table(definition(table)).map_err(StateError::database)?;
            let last = to.last().map_err(StateError::database)?.map(|(key, _)| key.value().to_vec());
            let is_behind = |key: &[u8]| last.as_deref().is_none_or(|last| key > last);
            stacked.layer.newest(table, |key, value| match value {
                _ if is_behind(key) => Ok(()),
                Some(value) => to.insert(&**key, &**value).map(drop).map_err(StateError::database),
                None => to.remove(&**key).map(drop).map_err(StateError::database),
            })?;
            // To add many rows at the end costs less than to look for the place of each.
            let mut end = to.upper_bound_mut(Bound::<&[u8]>::Unbounded).map_err(StateError::database)?;
            stacked.layer.newest(table, |key, value| match value.filter(|_| is_behind(key)) {
                Some(value) => {
                    end.insert_before(&**key, &**value).map_err(|error| not_appended(table, key, error))
                }
                None => Ok(()),
            })?;
            end.close().map_err(StateError::database)?;
        }
    }
    Ok(())
}

/// Puts tables in the place of others, whose rows are removed later.
fn move_tables(transaction: &WriteTransaction, below: &Below) -> Result<(), StateError> {
    if *below == SAME_BELOW {
        return Ok(());
    }
    let is_kept = |table: Table| below.contains(&Some(table));
    for table in Table::ALL.into_iter().filter(|table| !is_kept(*table)) {
        put_away(transaction, table)?;
    }
    for table in Table::ALL {
        if let Some(from) = below[table.index()].filter(|from| *from != table) {
            let renamed = transaction.rename_table(definition(from), definition(table));
            renamed.map_err(StateError::database)?;
        }
    }
    create_all(transaction)
}

/// What the names of discarded tables begin with. They are no part of the state.
const DISCARDED: &str = "discarded-";

fn discarded(name: &str) -> TableDefinition<'_, Raw, Raw> {
    TableDefinition::new(name)
}

/// Gives a table a name under which nobody looks for it. To remove it takes a look at each of its pages.
fn put_away(transaction: &WriteTransaction, table: Table) -> Result<(), StateError> {
    let names = transaction.list_tables().map_err(StateError::database)?;
    let taken: Vec<String> = names.map(|handle| handle.name().to_owned()).collect();
    let mut names = (0_u64..).map(|number| format!("{DISCARDED}{number}"));
    let name = names.find(|name| !taken.contains(name)).expect("there are fewer tables than numbers");
    transaction.rename_table(definition(table), discarded(&name)).map_err(StateError::database)
}

/// Whether a database has discarded tables.
pub(crate) fn has_discarded(database: &Database) -> Result<bool, StateError> {
    let transaction = database.begin_read().map_err(StateError::database)?;
    let mut names = transaction.list_tables().map_err(StateError::database)?;
    Ok(names.any(|handle| handle.name().starts_with(DISCARDED)))
}

/// Removes some rows of a discarded table, or the table once it is empty. Returns whether there was one.
pub(crate) fn sweep(transaction: &WriteTransaction, max_rows: usize) -> Result<bool, StateError> {
    let mut names = transaction.list_tables().map_err(StateError::database)?;
    let Some(name) = names.find(|handle| handle.name().starts_with(DISCARDED)) else { return Ok(false) };
    let mut table = transaction.open_table(discarded(name.name())).map_err(StateError::database)?;
    for _ in 0..max_rows {
        if table.pop_first().map_err(StateError::database)?.is_none() {
            drop(table);
            transaction.delete_table(discarded(name.name())).map_err(StateError::database)?;
            break;
        }
    }
    Ok(true)
}

/// Adds rows behind all others of a table, in their order, until there are `max_bytes` or no more.
/// Returns how many there were, and whether there may be more.
pub(crate) fn append_rows<S: Deref<Target = [u8]>>(
    transaction: &WriteTransaction,
    table: Table,
    rows: &mut impl Iterator<Item = Result<(S, S), StateError>>,
    max_bytes: usize,
) -> Result<(u64, bool), StateError> {
    let mut to = transaction.open_table(definition(table)).map_err(StateError::database)?;
    let mut end = to.upper_bound_mut(Bound::<&[u8]>::Unbounded).map_err(StateError::database)?;
    let (mut count, mut bytes) = (0, 0);
    for row in rows {
        let (key, value) = row?;
        encoding::check_row(table, &key, &value)?;
        end.insert_before(&*key, &*value).map_err(|error| not_appended(table, &key, error))?;
        count += 1;
        bytes += key.len() + value.len();
        if bytes >= max_bytes {
            end.close().map_err(StateError::database)?;
            return Ok((count, true));
        }
    }
    end.close().map_err(StateError::database)?;
    Ok((count, false))
}

/// Keys that do not grow mean that a page stands in the wrong place.
fn not_appended(table: Table, key: &[u8], error: CursorError) -> StateError {
    match error {
        CursorError::Storage(error) => StateError::database(error),
        other => StateError::Malformed { table, key: Bytes::copy_from_slice(key), reason: other.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StorageOptions;
    use crate::offline::verify::tests::store::{Closed, Store};
    use crate::offline::verify::{VerifyError, verify};
    use crate::state::store::{self, STATE_FILE};

    #[test]
    fn a_state_of_a_newer_format_is_refused_and_is_not_corrupt() {
        let store = Store::written(Closed::Cleanly);
        let database = Database::open(store.dir().join(STATE_FILE)).unwrap();
        let transaction = database.begin_write().unwrap();
        let mut table = transaction.open_table(FORMAT_TABLE).unwrap();
        assert_eq!(table.insert((), FORMAT + 1).unwrap().unwrap().value(), FORMAT);
        drop(table);
        transaction.commit().unwrap();
        drop(database);

        let error = store::open(store.dir(), StorageOptions::default(), Arc::default()).err().unwrap();
        assert!(!error.is_damage() && error.to_string().contains("has format 3"), "{error}");
        assert!(matches!(verify(store.dir()), Err(VerifyError::NewerRecord(_))));
    }
}
