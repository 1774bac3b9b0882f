//! A backup of the state on disk, or a snapshot of it for etcd, written while entries are applied.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use super::Store;
use super::snapshots::Counted;
use super::within_space::{MEASURE_TIMEOUT, WithinSpace, measure_within};
use crate::background::throttle::PacedWriter;
use crate::backup::growing;
use crate::backup::{BackupPieces, BackupPlan};
use crate::disk_space::Space;
use crate::etcd_snapshot::Export;
use crate::mvcc::tables::Tables;

impl Store {
    /// Takes a view of the newest state. The first result writes the backup of it, which takes as long as
    /// the disk needs; the second reads it meanwhile.
    pub(crate) fn begin_backup(
        self: &Arc<Self>,
        space: Arc<Space>,
        plan: BackupPlan,
    ) -> io::Result<(impl FnOnce() + Send + use<>, BackupPieces)> {
        let copy = move |tables: &Tables, out: &mut dyn Write| plan.write(tables, out);
        self.begin_copy(space, copy, move |tables| measure_within(MEASURE_TIMEOUT, |out| copy(tables, out)))
    }

    /// The same for a snapshot in etcd's format.
    pub(crate) fn begin_export(
        self: &Arc<Self>,
        space: Arc<Space>,
        export: Export,
    ) -> io::Result<(impl FnOnce() + Send + use<>, BackupPieces)> {
        // Measuring needs no timeout here: the client has already waited for the same scan before the first byte.
        let measured = export.clone();
        self.begin_copy(
            space,
            move |tables, out| export.write(tables, out),
            move |tables| measured.measure(tables),
        )
    }

    fn begin_copy<
        C: FnOnce(&Tables, &mut dyn Write) -> io::Result<()> + Send,
        M: FnOnce(&Tables) -> io::Result<u64> + Send,
    >(
        self: &Arc<Self>,
        space: Arc<Space>,
        copy: C,
        measure: M,
    ) -> io::Result<(impl FnOnce() + Send + use<C, M>, BackupPieces)> {
        let (store, tables) = (self.clone(), self.tables());
        let temporary = self.snapshots.create_temporary()?;
        let file = temporary.reader();
        let paced = PacedWriter::new(self.pace_of_copy(), temporary.writer(), move || file.write_behind());
        let same_tables = tables.clone();
        let measure = move || measure(&same_tables);
        let (published, pieces) = growing(temporary, WithinSpace::new(paced, space, measure));
        let write = move || {
            let mut out = BufWriter::new(published);
            let written = store.watched_io(|| copy(&tables, &mut out).and_then(|()| out.flush()));
            drop(tables);
            out.into_parts().0.end(written);
        };
        Ok((write, pieces))
    }

    /// How long a backup would be now. It reads all of the state.
    pub(crate) fn measure_backup(&self, plan: BackupPlan) -> io::Result<u64> {
        self.watched_io(|| {
            let mut out = Counted(0);
            plan.write(&self.tables(), &mut out)?;
            Ok(out.0)
        })
    }

    /// The same for a snapshot in etcd's format.
    pub(crate) fn measure_export(&self, export: &Export) -> io::Result<u64> {
        self.watched_io(|| export.measure(&self.tables()))
    }
}
