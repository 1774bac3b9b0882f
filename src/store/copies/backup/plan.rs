//! `BackupPlan`: the options for a backup, and the function that writes it from a member's state.

use std::io::{self, Write};

use aspen_model::{BackupOrigin, KeyRange, Revision};

use super::format::BackupHeader;
use super::read_ahead::ReadAhead;
use super::writer::StateWriter;
use super::{catalog, past};
use crate::mvcc::head::Head;
use crate::mvcc::tables::Tables;
use crate::mvcc::{leases, read};

/// The options for a backup that a member writes from its state, always in format 4.
#[derive(Clone, Copy, Debug)]
pub struct BackupPlan {
    /// Where and when the backup is made.
    pub origin: BackupOrigin,
    /// The earlier revision to back up, or `None` for the newest one.
    pub revision: Option<Revision>,
    /// Whether to compress keys and values. A value that the store already holds compressed stays compressed
    /// either way.
    pub compresses: bool,
}

impl From<BackupOrigin> for BackupPlan {
    fn from(origin: BackupOrigin) -> Self {
        Self { origin, revision: None, compresses: true }
    }
}

impl BackupPlan {
    /// Writes the backup: the keys that exist at the chosen revision, and the leases, users, roles and
    /// clients.
    pub(crate) fn write(
        self,
        tables: &Tables,
        ahead: Option<ReadAhead>,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let Self { origin, revision, compresses } = self;
        if let Some(revision) = revision {
            return past::write_at(tables, origin, revision, compresses, ahead, out);
        }
        let Head { revisions, keys, .. } = Head::load(tables)?;
        let header = BackupHeader { origin, revision: revisions.current, keys };
        let mut writer = StateWriter::begin(out, header, &catalog::of(tables)?, compresses, ahead)?;
        read::visit_live(tables, &KeyRange::all(), |key, live| {
            let lease_ttl_s = leases::lease(tables, live.lease)?.map_or(0, |lease| lease.ttl_s);
            writer.push(tables, key, live, lease_ttl_s).map(|()| true)
        })?;
        writer.finish()
    }
}
