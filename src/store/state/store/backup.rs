//! Writes a copy of the state to a temporary file, either as a backup or as a snapshot in etcd's format. Log
//! entries continue to be applied meanwhile.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use super::Store;
use super::snapshots::Counted;
use super::within_space::{MEASURE_TIMEOUT, WithinSpace, measure_within};
use crate::copies::backup::read_ahead::{self, ReadAhead};
use crate::copies::backup::{BackupPlan, GrowingBackup, growing};
use crate::copies::etcd_snapshot::Export;
use crate::copies::snapshot::files::TemporaryFile;
use crate::files::background::throttle::{SharedThrottle, ThrottledWriter};
use crate::mvcc::head::Head;
use crate::mvcc::tables::Tables;
use crate::state::disk_space::Space;

impl Store {
    /// Prepares a backup of the state as it is now. Returns a blocking function, which the caller must run to
    /// write the backup, and a stream that reads the backup while it is being written.
    pub(crate) fn begin_backup(
        self: &Arc<Self>,
        space: Arc<Space>,
        plan: BackupPlan,
    ) -> io::Result<(impl FnOnce() + Send + use<>, GrowingBackup)> {
        let throttle = SharedThrottle::from(self.throttle_of_copy());
        let ahead = self.read_ahead(&space, &throttle)?;
        self.begin_copy(
            space,
            throttle,
            move |tables, out| plan.write(tables, ahead, out),
            move |tables| measure_within(MEASURE_TIMEOUT, |out| plan.write(tables, None, out)),
        )
    }

    /// Creates a `ReadAhead`, which speeds up a backup: it reads the values in their order on disk, and then
    /// sorts them by key in a temporary file. Returns `None` if that would not be faster, or if the disk
    /// lacks space for both the temporary file and the backup.
    fn read_ahead(&self, space: &Arc<Space>, throttle: &SharedThrottle) -> io::Result<Option<ReadAhead>> {
        let file_bytes = self.file_bytes()?;
        let keys = self.with_alarm_io(|| Ok(Head::load(&self.tables())?.keys))?;
        let memory_bytes = read_ahead::memory_bytes_for(file_bytes, keys, self.options.cache());
        let Some(memory_bytes) = memory_bytes.filter(|_| space.fits_beside_writes(2 * file_bytes)) else {
            return Ok(None);
        };
        let file = self.snapshots.create_temporary()?;
        let writer = throttled(&file, throttle.clone());
        let space = space.clone();
        Ok(Some(ReadAhead::new(file, writer, move |bytes| space.fits_beside_writes(bytes), memory_bytes)))
    }

    /// Like [`Self::begin_backup`], but for a snapshot in etcd's format.
    pub(crate) fn begin_export(
        self: &Arc<Self>,
        space: Arc<Space>,
        export: Export,
    ) -> io::Result<(impl FnOnce() + Send + use<>, GrowingBackup)> {
        // Unlike for a backup, measuring the size needs no timeout here. The client has already waited for
        // the same scan of the state once, before it received the first byte.
        let measured = export.clone();
        self.begin_copy(
            space,
            self.throttle_of_copy().into(),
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
        throttle: SharedThrottle,
        copy: C,
        measure: M,
    ) -> io::Result<(impl FnOnce() + Send + use<C, M>, GrowingBackup)> {
        let store = self.clone();
        let tables = self.tables();
        let temporary = self.snapshots.create_temporary()?;
        let throttled = throttled(&temporary, throttle);
        let same_tables = tables.clone();
        let measure = move || measure(&same_tables);
        let (published, pieces) = growing(temporary, WithinSpace::new(throttled, space, measure));
        let write = move || {
            let mut out = BufWriter::new(published);
            let written = store.with_alarm_io(|| copy(&tables, &mut out).and_then(|()| out.flush()));
            drop(tables);
            out.into_parts().0.end(written);
        };
        Ok((write, pieces))
    }

    /// The length in bytes that a backup would have now. It reads all of the state.
    pub(crate) fn measure_backup(&self, plan: BackupPlan) -> io::Result<u64> {
        self.with_alarm_io(|| {
            let mut out = Counted(0);
            plan.write(&self.tables(), None, &mut out)?;
            Ok(out.0)
        })
    }

    /// Like [`Self::measure_backup`], but for a snapshot in etcd's format.
    pub(crate) fn measure_export(&self, export: &Export) -> io::Result<u64> {
        self.with_alarm_io(|| export.measure(&self.tables()))
    }
}

fn throttled(temporary: &TemporaryFile, throttle: SharedThrottle) -> impl Write + Send + use<> {
    let file = temporary.reader();
    ThrottledWriter::new(throttle, temporary.writer(), move || file.write_behind())
}
