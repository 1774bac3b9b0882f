//! Writes the state into a snapshot, and replaces the state by a snapshot from a peer.

use std::io::{self, BufWriter, Write};

use super::checkpoint::Saving;
use super::file::{build_database, remove_leftover};
use super::{NEW_STATE_FILE, Store};
use crate::background::throttle::PacedWriter;
use crate::batch::Marks;
use crate::disk;
use crate::mvcc::admissions;
use crate::mvcc::tables::TableWriter;
use crate::snapshot::{SnapshotData, format};
use crate::types::SnapshotMeta;

impl Store {
    pub(crate) fn build_snapshot(&self) -> io::Result<(SnapshotMeta, SnapshotData)> {
        self.watched_io(|| {
            let tables = self.saved_tables()?;
            let file = self.snapshots.create_temporary()?;
            let mut out = BufWriter::new(PacedWriter::new(file.writer(), || file.sync()));
            let meta = format::write(&tables, &mut out)?;
            out.flush()?;
            drop(out);
            let kept = self.snapshots.keep(meta, &file.finish()?)?;
            // This may be a newer snapshot that is still being installed. Raft purges the log up to it, so wait for that.
            drop(self.saving());
            Ok(kept)
        })
    }

    /// How long a snapshot would be now. It reads all of the state.
    pub(crate) fn measure_snapshot(&self) -> io::Result<u64> {
        self.watched_io(|| {
            let mut out = Counted(0);
            format::write(&self.tables(), &mut out)?;
            Ok(out.0)
        })
    }

    pub(crate) fn install_snapshot(&self, meta: &SnapshotMeta, data: &SnapshotData) -> io::Result<()> {
        // Every byte is checked on the way into the new file, which has no name before it is whole.
        let dir = disk::parent(&self.path);
        let new_path = dir.join(NEW_STATE_FILE);
        let built = build_database(&self.disk, &new_path, self.options, &self.alarm, meta, data);
        let handle = built.inspect_err(|_| {
            // The next install removes the file if this fails.
            remove_leftover(&*self.disk, &new_path).ok();
        })?;
        let new = TableWriter::on(handle.tables()?);
        let (marks, admissions) = (Marks::load(&new)?, admissions::copy(&new)?);

        let (mut saving, mut writer) = (self.saving(), self.writer());
        self.snapshots.keep(meta.clone(), data)?;
        self.disk.rename(&new_path, &self.path)?;
        self.disk.sync_dir(dir)?;
        self.replace_handle(handle);
        self.leases.replace(&new)?;
        *writer = new;
        *saving = Saving::default();
        self.publish(&writer, marks, Some(admissions));
        self.progress.set_durable(marks.applied_index);
        Ok(())
    }
}

/// Counts what is written, and keeps none of it.
pub(super) struct Counted(pub(super) u64);

impl Write for Counted {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
