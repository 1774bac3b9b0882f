//! A backup of the keys of an earlier revision.
//!
//! Leases, users and roles have no history, so the backup has the current ones. A lease that has ended since
//! is stored with its keys, with a time to live of [`UNRECORDED_LEASE_TTL_S`].

use std::collections::BTreeSet;
use std::io::{self, Write};

use aspen_model::{BackupLease, BackupOrigin, KeyRange, Revision, limits};

use super::catalog;
use super::format::BackupHeader;
use super::read_ahead::ReadAhead;
use super::writer::StateWriter;
use crate::mvcc::encoding::{ChangeId, KeyMeta};
use crate::mvcc::head::Head;
use crate::mvcc::leases;
use crate::mvcc::listing::Scan;
use crate::mvcc::tables::Tables;

/// The time to live that a backup of an earlier revision gives to a lease that has ended since, and whose real time to live is
/// no longer known. A holder that is still running renews the lease within this time.
pub const UNRECORDED_LEASE_TTL_S: u64 = 60;

/// Writes a backup of the keys as they were at `revision`. It scans them twice, first to count them for the header.
pub(super) fn write_at(
    tables: &Tables,
    origin: BackupOrigin,
    revision: Revision,
    compresses: bool,
    ahead: Option<ReadAhead>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut keys = 0;
    let mut used_leases = BTreeSet::new();
    visit_keys(tables, revision, &mut |_, live, _| {
        keys += 1;
        if live.lease != 0 {
            used_leases.insert(live.lease.cast_signed());
        }
        Ok(())
    })?;
    let mut catalog = catalog::of(tables)?;
    limit_leases(&mut catalog.leases, used_leases, limits::LEASES_MAX_COUNT);
    let mut writer =
        StateWriter::begin(out, BackupHeader { origin, revision, keys }, &catalog, compresses, ahead)?;
    visit_keys(tables, revision, &mut |key, live, lease_ttl_s| writer.push(tables, key, live, lease_ttl_s))?;
    writer.finish()
}

/// Limits the leases of a backup to `max_count`, by dropping from `present` (the store's current leases) some that no key in the
/// backup uses. `kept` holds the IDs of the leases that those keys use, which are never dropped.
fn limit_leases(present: &mut Vec<BackupLease>, mut kept: BTreeSet<i64>, max_count: u64) {
    present.retain(|lease| {
        if (kept.len() as u64) < max_count {
            kept.insert(lease.id);
        }
        kept.contains(&lease.id)
    });
}

/// Visits the keys of the backup in order, each with the time to live of its lease in seconds.
fn visit_keys(
    tables: &Tables,
    revision: Revision,
    visit: &mut impl FnMut(&[u8], KeyMeta, u64) -> io::Result<()>,
) -> io::Result<()> {
    let revisions = Head::load(tables)?.revisions;
    revisions.ensure_readable(revision).map_err(io::Error::other)?;
    let mut visited = Ok(());
    let mut rows_left = usize::MAX;
    let mut scan = Scan::new(KeyRange::all(), ChangeId::after(revision));
    scan.run(tables, ChangeId::after(revisions.current), &mut rows_left, |key, live| {
        let lease = leases::lease(tables, live.lease)?.filter(|lease| !lease.is_ending);
        let ttl_s =
            if live.lease == 0 { 0 } else { lease.map_or(UNRECORDED_LEASE_TTL_S, |lease| lease.ttl_s) };
        visited = visit(key, live, ttl_s);
        Ok(visited.is_ok())
    })?;
    visited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_without_keys_give_way_to_ended_ones_at_the_limit() {
        let lease = |id| BackupLease { id, ttl_s: 5 };
        let mut present = vec![lease(1), lease(2), lease(3)];
        limit_leases(&mut present, BTreeSet::from([3, 9]), 3);
        assert_eq!(present, [lease(1), lease(3)]);
    }
}
