//! An index that finds the newest row of each key in an etcd snapshot, in key order. Converting the snapshot
//! to an Aspen backup needs it, because etcd sorts its rows by revision, while a backup sorts them by key.
//!
//! The index is a redb database in a temporary file, because even the keys without their values may not fit
//! into memory. Its one transaction is never committed.

use std::io;

use redb::{ReadableTable, ReadableTableMetadata, StorageBackend, Table, TableDefinition};

use super::bolt::reader::Span;
use super::error::ReadError;

/// The size of the index's in-memory cache. Whatever does not fit is kept in the index's temporary file.
const CACHE_BYTES: usize = 32 * 1024 * 1024;

/// For each key, the offset, the length and the CRC32C of its row in the snapshot.
const NEWEST: TableDefinition<'_, &[u8], (u64, u32, u32)> = TableDefinition::new("newest");

pub(super) struct Index<'t>(Table<'t, &'static [u8], (u64, u32, u32)>);

impl Index<'_> {
    /// Runs `work` with an empty index in `scratch`.
    pub(super) fn with<T>(
        scratch: impl StorageBackend,
        work: impl FnOnce(&mut Index<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let database = redb::Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(scratch);
        let database = database.map_err(failed)?;
        let transaction = database.begin_write().map_err(failed)?;
        let mut index = Index(transaction.open_table(NEWEST).map_err(failed)?);
        work(&mut index)
    }

    pub(super) fn put(&mut self, key: &[u8], row: Span, checksum: u32) -> Result<(), ReadError> {
        self.0.insert(key, (row.offset, row.length, checksum)).map(drop).map_err(failed)
    }

    pub(super) fn delete(&mut self, key: &[u8]) -> Result<(), ReadError> {
        self.0.remove(key).map(drop).map_err(failed)
    }

    pub(super) fn count(&self) -> Result<u64, ReadError> {
        self.0.len().map_err(failed)
    }

    /// Calls `visit` for each key in sorted order, with the location and the checksum of the key's newest row
    /// in the snapshot.
    pub(super) fn for_each(
        &self,
        mut visit: impl FnMut(Span, u32) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        self.0.iter().map_err(failed)?.try_for_each(|entry| {
            let (offset, length, checksum) = entry.map_err(failed)?.1.value();
            visit(Span { offset, length }, checksum)
        })
    }
}

pub(super) fn failed(error: impl Into<redb::Error>) -> ReadError {
    match error.into() {
        redb::Error::Io(error) => ReadError::Scratch(error),
        other => ReadError::Scratch(io::Error::other(other)),
    }
}
