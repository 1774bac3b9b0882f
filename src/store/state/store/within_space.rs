//! Aborts a backup or a snapshot before its temporary file takes the disk space that the log needs.
//!
//! That space is the last part of the node's disk reserve. The file may use the rest of the reserve, but
//! clients' writes fail while it does. A backup that cannot finish should not block them. So before a backup
//! first uses the reserve, its final length is computed, and the backup is aborted at once if it would reach
//! the last part. The state's size is no substitute for that length, because a backup in etcd's format holds
//! uncompressed values.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use crate::state::disk_space::{NoSpace, Space};

/// The number of bytes that are written between two checks of the free disk space. It is much less than the
/// smallest reserve of free space that a node keeps.
const CHECK_INTERVAL_BYTES: usize = 256 * 1024;

/// The timeout for computing the final length of a backup that is already being sent. Nothing is sent during
/// that computation, so it must end before the client gives up, which happens after 30 s without data.
pub(super) const MEASURE_TIMEOUT: Duration = Duration::from_secs(10);

/// Wraps the temporary file of a backup or a snapshot. A write fails if the file would take the disk space
/// that the log needs.
pub(crate) struct WithinSpace<W, M> {
    file: W,
    space: Arc<Space>,
    written_bytes: u64,
    unchecked_bytes: usize,
    /// Computes the finished file's length, or a lower bound for that length. This function reads the entire
    /// state, so it is called at most once.
    measure: Option<M>,
    full: fn(NoSpace) -> io::Error,
}

/// Wraps a snapshot's file, so that writes fail before they take the disk space that the log needs. The
/// snapshot's final length is not computed, because its size was checked before it began.
pub(super) fn snapshot_within(file: impl Write, space: Arc<Space>) -> impl Write {
    let full = |no_room: NoSpace| {
        let [free, kept] = [no_room.free_bytes, no_room.kept_bytes].map(ByteSize);
        let reason = format!("the disk filled up while it was written, with {free} free and {kept} reserved");
        io::Error::new(io::ErrorKind::StorageFull, reason)
    };
    WithinSpace { full, ..WithinSpace::new(file, space, || Ok(0)) }
}

impl<W, M: FnOnce() -> io::Result<u64>> WithinSpace<W, M> {
    pub(crate) fn new(file: W, space: Arc<Space>, measure: M) -> Self {
        space.note_temporary_use();
        Self { file, space, written_bytes: 0, unchecked_bytes: 0, measure: Some(measure), full }
    }

    fn check(&mut self, next_bytes: u64) -> io::Result<()> {
        let needed_bytes = match self.measure.take_if(|_| !self.space.fits_beside_writes(next_bytes)) {
            Some(measure) => measure()?.saturating_sub(self.written_bytes).max(next_bytes),
            None => next_bytes,
        };
        self.space.admit_temporary(needed_bytes).map_err(self.full)
    }
}

impl<W: Write, M: FnOnce() -> io::Result<u64>> Write for WithinSpace<W, M> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unchecked_bytes += bytes.len();
        if self.unchecked_bytes >= CHECK_INTERVAL_BYTES {
            self.check(bytes.len() as u64)?;
            self.unchecked_bytes = 0;
        }
        self.file.write(bytes).inspect(|written| self.written_bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Returns the number of bytes that `copy` writes, and discards those bytes. After `timeout`, `copy` is
/// stopped at its next write, and the count so far is returned.
pub(super) fn measure_within(
    timeout: Duration,
    copy: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    let mut out = TimedCount { bytes: 0, until: Instant::now() + timeout, is_late: false };
    match copy(&mut out) {
        Err(error) if !out.is_late => Err(error),
        _ => Ok(out.bytes),
    }
}

struct TimedCount {
    bytes: u64,
    until: Instant,
    is_late: bool,
}

impl Write for TimedCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.is_late = Instant::now() >= self.until;
        if self.is_late {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn full(NoSpace { free_bytes, kept_bytes, needed_bytes }: NoSpace) -> io::Error {
    let [free, kept, needed] = [free_bytes, kept_bytes, needed_bytes].map(ByteSize);
    let reason = format!(
        "the backup was stopped, because it needs at least {needed} more, but the node's disk has {free} free and must keep {kept}. Free or add space, or take the backup from another member"
    );
    io::Error::new(io::ErrorKind::StorageFull, reason)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::files::disk::Capacity;
    use crate::state::disk_space::Fullness;

    const MIB: u64 = 1024 * 1024;

    /// The MiB that a backup leaves free. The reserve has 16, and its last part 4.
    fn left_mib(free_mib: u64, backup_mib: u64) -> u64 {
        back_up(free_mib, backup_mib).0.load(Ordering::Relaxed)
    }

    fn back_up(free_mib: u64, backup_mib: u64) -> (Arc<AtomicU64>, Arc<Space>) {
        let free = Arc::new(AtomicU64::new(free_mib));
        let asked = free.clone();
        let probe =
            move || Ok(Capacity { total_bytes: 64 * MIB, free_bytes: asked.load(Ordering::Relaxed) * MIB });
        let space = Arc::new(Space::watch(Box::new(probe), None, Arc::default()).unwrap());
        let mut file = WithinSpace::new(io::sink(), space.clone(), || Ok(backup_mib * MIB));
        while file.written_bytes < backup_mib * MIB && file.write_all(&vec![0; 1 << 20]).is_ok() {
            free.fetch_sub(1, Ordering::Relaxed);
        }
        (free, space)
    }

    #[test]
    fn writes_that_a_backup_has_stopped_resume_when_its_file_is_gone() {
        let (free, space) = back_up(18, 10);
        let accepts_writes_with = |free_mib| {
            free.store(free_mib, Ordering::Relaxed);
            space.measure().unwrap().fullness == Fullness::Ok
        };
        assert_eq!([8, 18].map(accepts_writes_with), [false, true]);
        assert_eq!(
            [15, 18, 20].map(accepts_writes_with),
            [false, false, true],
            "a later recovery is as usual"
        );
    }

    #[test]
    fn backup_uses_the_reserve_only_if_all_of_it_fits() {
        assert_eq!([10, 36, 37].map(|backup_mib| left_mib(40, backup_mib)), [30, 4, 20]);
        assert_eq!([14, 15].map(|backup_mib| left_mib(18, backup_mib)), [4, 18]);
        assert_eq!(left_mib(12, 50), 12, "deletes need the rest of a full disk");
    }

    #[test]
    fn measurement_ends_at_its_timeout_and_hides_no_other_error() {
        let (copy, ample) = (|out: &mut dyn Write| out.write_all(b"abc"), Duration::from_secs(3_600));
        assert_eq!([ample, Duration::ZERO].map(|timeout| measure_within(timeout, copy).unwrap()), [3, 0]);
        assert!(measure_within(ample, |_| Err(io::ErrorKind::TimedOut.into())).is_err());
    }
}
