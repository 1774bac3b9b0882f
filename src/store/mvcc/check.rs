//! Verifies the rows of the state, for the background scrub and for the offline check.
//!
//! A row is intact if its checksum matches, its content decodes, a lookup by its key finds it, and the rows
//! that it refers to exist. The lookup matters because a corrupt inner B-tree page can hide rows from lookups
//! while a scan still finds them.
//!
//! A corrupt inner page can also point a scan to the wrong page. The rows there are intact, but the right
//! rows are skipped. To detect that, keys must ascend, and the number of rows must match the table's recorded
//! count.
//!
//! # Invariants
//!
//! Each live key and each uncompacted tombstone has a row in `Table::Changes` for its last change. The key's
//! earlier changes have rows too, back to the compacted revision. A lease and its keys refer to each other.

use aspen_model::Revision;

use super::encoding::{self, ChangeId, KeyMeta, Previous};
use super::error::StateError;
use super::head::{Head, Revisions};
use super::leases::{Lease, lease_id, lease_key};
use super::sessions::{Answer, SessionRow};
use super::table::Table;
use super::tables::Tables;
use super::value::open_change;
use super::{admissions, auth, authors, read};

/// Checks that a scan of a table sees all of its rows, in order.
#[derive(Clone, Debug)]
pub(crate) struct RowOrder {
    table: Table,
    last: Option<Vec<u8>>,
    rows: u64,
}

impl RowOrder {
    /// Starts checking a scan of `table` that begins at its first row.
    pub(crate) const fn begin(table: Table) -> Self {
        Self { table, last: None, rows: 0 }
    }

    /// The table whose scan is checked.
    pub(crate) const fn table(&self) -> Table {
        self.table
    }

    /// The key of the last row that the scan has returned so far.
    pub(crate) fn last(&self) -> Option<&[u8]> {
        self.last.as_deref()
    }

    /// Counts the scan's next row. Returns an error unless `key` is greater than the previous row's key.
    pub(crate) fn next(&mut self, key: &[u8]) -> Result<(), StateError> {
        if self.last().is_some_and(|last| last >= key) {
            let last = self.last().unwrap_or_default().escape_ascii();
            let reason = format!("it is out of order after key \"{last}\": a page is misplaced");
            return Err(StateError::malformed(self.table, key, reason));
        }
        key.clone_into(self.last.get_or_insert_default());
        self.rows += 1;
        Ok(())
    }

    /// Checks that the scan has seen as many rows as the table's recorded count. `tables` must be the read
    /// view that the whole scan has used. The check is skipped if that view has layers of changes in memory,
    /// or cannot read the disk.
    pub(crate) fn ensure_all(&self, tables: &Tables) -> Result<(), StateError> {
        let (table, found) = (self.table, self.rows);
        match tables.count_on_disk(table)? {
            Some(expected) if found != expected => Err(StateError::Rows { table, expected, found }),
            _ => Ok(()),
        }
    }
}

/// Verifies one row that a scan of `table` has returned. Depending on the table, it checks the row's
/// checksum, its content, and the other rows that it refers to. It also checks that a lookup by `key` finds
/// the same row.
pub(crate) fn check_row(
    tables: &Tables,
    head: &Head,
    table: Table,
    key: &[u8],
    value: &[u8],
) -> Result<(), StateError> {
    let malformed = |reason: String| StateError::malformed(table, key, reason);
    match table {
        Table::Keys => {
            let (live, _): (KeyMeta, _) = encoding::verify_and_decode(table, key, value)?;
            check_versions(table, key, live)?;
            let length = read::ValueRow::find(tables, key, &live)?.verify(key, &live)?.len();
            if read::stored_value_length(tables, key, &live)?.is_some_and(|stored| stored != length) {
                return Err(malformed(format!(
                    "its value has {length} bytes, which differs from the recorded length"
                )));
            }
            let attached = [&lease_key(live.lease)[..], key].concat();
            if live.lease != 0 && tables.get(Table::LeaseKeys, &attached)?.is_none() {
                return Err(malformed("it is missing from the keys attached to its lease".to_owned()));
            }
        }
        Table::Tombstones => {
            let (deleted, _): (ChangeId, _) = encoding::verify_and_decode(table, key, value)?;
            if deleted.revision > head.revisions.compacted {
                ensure_change(tables, key, deleted, false)?;
            }
        }
        Table::Changes => check_changed(tables, head, key, value)?,
        Table::Sessions => {
            let (session, reply): (SessionRow, _) = encoding::verify_and_decode(table, key, value)?;
            let (_, rest): (Answer, _) = encoding::open(table, key, reply)?;
            let ordered = tables.get(Table::SessionOrder, &session.stamp.to_be_bytes())?;
            if !rest.is_empty() || ordered.is_none_or(|id| *id != *key) {
                return Err(malformed("it does not match its entry in the session order".to_owned()));
            }
        }
        Table::SessionOrder => {
            let Some(sealed) = tables.get(Table::Sessions, value)? else {
                return Err(malformed("it refers to a session that does not exist".to_owned()));
            };
            let (session, _): (SessionRow, _) = encoding::verify_and_decode(Table::Sessions, value, &sealed)?;
            let stamps = head.sessions.first_stamp..head.sessions.next_stamp;
            if session.stamp.to_be_bytes() != *key || !stamps.contains(&session.stamp) {
                return Err(malformed("it does not match the last use of its session".to_owned()));
            }
        }
        Table::StagedKeys => {
            let (live, _): (KeyMeta, _) = encoding::verify_and_decode(table.sealed_for(), key, value)?;
            check_versions(table, key, live)?;
        }
        Table::StagedChanges => open_change(key, value)?.1.check()?,
        Table::Admissions => admissions::check(key, value)?,
        Table::Leases | Table::StagedLeases => {
            lease_id(key)?;
            encoding::verify_and_decode::<Lease>(table.sealed_for(), key, value)?;
        }
        Table::LeaseKeys => {
            encoding::verify(table, key, value)?;
            let (id, attached) = key.split_at_checked(8).unwrap_or_default();
            let is_attached = read::live(tables, attached)?.is_some_and(|live| lease_key(live.lease) == *id);
            if !is_attached || tables.get(Table::Leases, id)?.is_none() {
                return Err(malformed(
                    "the key is not attached to the lease, or the lease does not exist".to_owned(),
                ));
            }
        }
        Table::Auth => auth::check(key, value)?,
        Table::Meta => {
            encoding::verify(table, key, value)?;
            authors::check(key, value)?;
        }
        Table::StagedLeaseKeys => {
            encoding::verify(table.sealed_for(), key, value)?;
        }
    }
    match tables.get(table, key)? {
        Some(found) if *found == *value => Ok(()),
        _ => Err(malformed("a scan finds the row, but a lookup by its key does not".to_owned())),
    }
}

fn check_versions(table: Table, row: &[u8], live: KeyMeta) -> Result<(), StateError> {
    if live.create_revision <= live.changed.revision && live.version > 0 {
        return Ok(());
    }
    let reason = format!(
        "version {} of a key created at revision {} cannot have been written at revision {}",
        live.version, live.create_revision, live.changed.revision
    );
    Err(StateError::malformed(table, row, reason))
}

/// Checks that `Table::Changes` has a row for the change of `key` that `at` identifies. The change must be a
/// put if `is_put` is true, and a deletion otherwise.
fn ensure_change(tables: &Tables, key: &[u8], at: ChangeId, is_put: bool) -> Result<(), StateError> {
    match read::change(tables, key, at)? {
        (live, _) if live.is_some() == is_put => Ok(()),
        _ => Err(read::broken(key, at)),
    }
}

fn check_changed(tables: &Tables, head: &Head, key: &[u8], value: &[u8]) -> Result<(), StateError> {
    let table = Table::Changes;
    let malformed = |reason: String| StateError::malformed(table, key, reason);
    let at = ChangeId::from_key(key)?;
    let (changed, stored) = open_change(key, value)?;
    stored.check()?;
    let Revisions { current, compacted } = head.revisions;
    if at.revision > current || at.revision == Revision(0) {
        let reason = format!(
            "it records a change at revision {}, but the store is at revision {current}",
            at.revision
        );
        return Err(malformed(reason));
    }
    if let Some(live) = changed.live {
        check_versions(table, key, live)?;
        if live.changed != at {
            return Err(malformed("the change's recorded position does not match its row key".to_owned()));
        }
    }
    match changed.previous {
        // This change is compacted, so the row of the key's previous change may already be deleted.
        _ if at.revision <= compacted => Ok(()),
        Previous::None => Ok(()),
        Previous::Put(before) => ensure_change(tables, changed.key, before, true),
        Previous::Deleted(before) if before.revision <= compacted => Ok(()),
        Previous::Deleted(before) => ensure_change(tables, changed.key, before, false),
    }
}

#[cfg(test)]
pub(crate) mod tests;
