//! The fuzz target for snapshot files.

use std::path::Path;
use std::sync::Arc;

use aspen_model::{Request, RestoreId, RestoreStep, Revision};
use uuid::Uuid;

use super::checksums::mend;
use super::store::{Store, UNBOUNDED, check_rows};
use super::{Seeds, comes_back};
use crate::copies::backup::BackupRow;
use crate::copies::snapshot::files::SnapshotDir;
use crate::copies::snapshot::{SnapshotInbox, format};
use crate::files::disk::SimulatedDisk;
use crate::files::format::blocks;
use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::table::Table;
use crate::mvcc::tables::TableWriter;

/// An inbox for snapshots on a simulated disk.
pub fn inbox() -> SnapshotInbox {
    let dir = Path::new("/snapshots");
    let opened = SnapshotDir::open(SimulatedDisk::new(dir, 0).mount(), dir.to_owned());
    SnapshotInbox::new(Arc::new(opened.expect("the disk is empty and works")))
}

/// Fuzzes the decoding of a snapshot, whether it is a local file or was sent by a peer.
///
/// Decoding must not panic. An accepted snapshot must have the same rows after it is written and read again.
pub fn snapshot_file(input: &[u8]) -> bool {
    let is_taken = take_snapshot(input);
    take_snapshot(&mend(input, *b"ASPENSNP", mend_state_rows));
    is_taken
}

fn take_snapshot(input: &[u8]) -> bool {
    let mut tables = TableWriter::default();
    let Ok(meta) = format::read(input, |table, key, value| put_row(&mut tables, table, key, value)) else {
        return false;
    };
    comes_back(&meta);
    // The fuzzed rows may be inconsistent, so `check_rows` may return an error. It only must not panic.
    check_rows(&tables).ok();
    let mut written = Vec::new();
    if format::write(&tables, &mut written).is_ok() {
        let mut again = TableWriter::default();
        format::read(&written[..], |table, key, value| put_row(&mut again, table, key, value))
            .expect("what was written can be read");
        assert!(same_rows(&tables, &again), "a snapshot changes on its way");
    }
    true
}

fn put_row(tables: &mut TableWriter, table: Table, key: &[u8], value: &[u8]) -> Result<(), StateError> {
    tables.put(table, key, value.to_vec());
    Ok(())
}

fn same_rows(one: &TableWriter, other: &TableWriter) -> bool {
    Table::ALL.into_iter().all(|table| {
        let rows = |tables: &TableWriter| {
            let rows = tables.rows(table, UNBOUNDED).expect("tables in memory can be read");
            rows.map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec())))
                .collect::<Result<Vec<_>, _>>()
                .expect("tables in memory can be read")
        };
        rows(one) == rows(other)
    })
}

pub fn snapshot_seeds() -> Seeds {
    let mut restoring = Store::seeded();
    let (id, rows) = (RestoreId(Uuid::from_u128(9)), a_row());
    for step in [
        RestoreStep::begin(id, Revision(5), true),
        RestoreStep::chunk(id, 0, crc32c::crc32c(&rows), rows.into()),
    ] {
        restoring.apply(Request::new(step)).expect("the step comes at its time");
    }
    vec![("some", Store::seeded().snapshot()), ("restoring", restoring.snapshot())]
}

fn a_row() -> Vec<u8> {
    let mut row = Vec::new();
    let (create_revision, mod_revision) = (Revision(1), Revision(2));
    BackupRow { key: b"k", create_revision, mod_revision, version: 2, lease: 0, lease_ttl_s: 0, value: b"v" }
        .encode(&mut row);
    row
}

/// Corrects the checksums of the rows in a snapshot's chunk, and returns the number of rows.
fn mend_state_rows(chunk: &mut Vec<u8>) -> u64 {
    let (mut count, mut mended) = (0, Vec::new());
    let mut rest = &chunk[..];
    while !rest.is_empty() {
        let cut_off = rest;
        let Ok((table, key, value)) = format::take_row(&mut rest) else {
            mended.extend_from_slice(cut_off);
            break;
        };
        let sealed = match value.split_first_chunk::<4>() {
            Some((_, content)) if table != Table::SessionOrder => {
                encoding::encode_checksummed(table.sealed_for(), key, &(), content)
            }
            _ => value.to_vec(),
        };
        mended.push(table.id());
        blocks::push_bytes(&mut mended, key);
        blocks::push_bytes(&mut mended, &sealed);
        count += 1;
    }
    *chunk = mended;
    count
}
