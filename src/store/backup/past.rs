//! A backup of the keys of an earlier revision.
//!
//! Leases, users and roles have no history, so it has the present ones. A key whose lease has ended is left out: nothing
//! would delete it after a restore.

use std::io::{self, Write};

use aspen_model::{BackupOrigin, KeyRange, Revision};

use super::catalog;
use super::format::{BackupHeader, BackupRow};
use super::writer::BackupWriter;
use crate::mvcc::encoding::{Change, Live};
use crate::mvcc::head::Head;
use crate::mvcc::listing::Scan;
use crate::mvcc::tables::Tables;
use crate::mvcc::{leases, read};

/// Writes the backup. It reads the keys twice, because the header has their number.
pub(crate) fn write_at(
    tables: &Tables,
    origin: BackupOrigin,
    revision: Revision,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut keys = 0;
    visit_keys(tables, revision, &mut |_, _, _| {
        keys += 1;
        Ok(())
    })?;
    let mut writer =
        BackupWriter::begin(out, BackupHeader { origin, revision, keys }, &catalog::of(tables)?)?;
    visit_keys(tables, revision, &mut |key, live, lease_ttl_s| {
        writer.push(&BackupRow {
            key,
            create_revision: live.create_revision,
            mod_revision: live.changed.revision,
            version: live.version,
            lease: live.lease,
            lease_ttl_s,
            value: &read::value(tables, key, &live)?,
        })
    })?;
    writer.finish()
}

/// Visits the keys of the backup in order, each with the time to live of its lease in seconds.
fn visit_keys(
    tables: &Tables,
    revision: Revision,
    visit: &mut impl FnMut(&[u8], Live, u64) -> io::Result<()>,
) -> io::Result<()> {
    let revisions = Head::load(tables)?.revisions;
    revisions.ensure_readable(revision).map_err(io::Error::other)?;
    let (mut visited, mut rows_left) = (Ok(()), usize::MAX);
    let mut scan = Scan::new(KeyRange::all(), Change::after(revision));
    scan.run(tables, Change::after(revisions.current), &mut rows_left, |key, live| {
        let lease = leases::lease(tables, live.lease)?.filter(|lease| !lease.is_ending);
        if live.lease == 0 || lease.is_some() {
            visited = visit(key, live, lease.map_or(0, |lease| lease.ttl_s));
        }
        Ok(visited.is_ok())
    })?;
    visited
}
