//! Writes a backup of the keys as they were at an earlier revision.
//!
//! Leases, users and roles have no history, so the backup has the current ones. If a key's lease has ended
//! since that revision, the key is stored with that lease and a time to live of [`UNRECORDED_LEASE_TTL_S`].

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

/// The time to live that a backup records for a lease whose real time to live is no longer known. This
/// happens in a backup of an earlier revision, if the lease has ended since. After a restore, it gives a
/// holder that is still running enough time to renew the lease.
pub const UNRECORDED_LEASE_TTL_S: u64 = 60;

/// Writes a backup of the keys as they were at `revision`. It scans them twice, first to count them for the
/// header.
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

/// Drops unused leases from `present`, the store's current leases, so that the backup has at most `max_count`
/// leases. `kept` holds the IDs of the leases that the backup's keys use. Those count towards the limit, and
/// are never dropped.
fn limit_leases(present: &mut Vec<BackupLease>, mut kept: BTreeSet<i64>, max_count: u64) {
    present.retain(|lease| {
        if (kept.len() as u64) < max_count {
            kept.insert(lease.id);
        }
        kept.contains(&lease.id)
    });
}

/// Calls `visit` for each key that existed at `revision`, in key order. The last argument is the time to live
/// of the key's lease in seconds, or 0 without a lease.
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
