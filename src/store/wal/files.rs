//! Manages the Raft log's files for the writer thread: the segment file that is being written to, and the
//! files that will become segments.
//!
//! A new file is filled with zeros in advance, and is reused once all of its entries are purged. So a sync
//! never has to update the file's length or allocate its blocks. If the log's writes are large, the zeros
//! cost more than they save, so a new file's space is allocated without them.
//!
//! # Invariants
//!
//! - A write that does not fit into the current segment goes to the next one. Before that, the next segment's
//!   header is synced, and then a `Close` record is synced in the current segment.
//! - The next segment is prepared in steps of [`FILL_STEP_BYTES`] while the writer is idle. If the writer is
//!   never idle, the steps run between writes. If a write is waiting for the segment, the rest of the file is
//!   filled with a single sync.
//! - Segments are small while the log is short, and also if the disk is small.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use tracing::{info, warn};

use super::error::OpenLogError;
use super::format::{Header, RecordKind, SECTOR_BYTES, Start, WriteBuffer, as_len};
use super::index::LogCatalog;
use super::replay::{LastWrite, Replayed, replay};
use super::segment::Segment;
use crate::files::corruption::StorageFault;
use crate::files::disk::{self, DirLock, Disk, DiskFile};
use crate::files::durability::fsync_monitor::SyncedFile;
use crate::files::durability::watermarks::Watermarks;
use crate::types::LogId;

/// Whether this is a test or simulation build. Such builds use small segments, so that they go through many
/// of them.
const IS_TEST: bool = cfg!(any(test, madsim));

/// The length of the first segment. A new segment file is normally twice as long as the previous segment, up
/// to `SEGMENT_MAX_BYTES`.
const SEGMENT_MIN_BYTES: u64 = if IS_TEST { 32 << 10 } else { 1 << 20 };
const SEGMENT_MAX_BYTES: u64 = if IS_TEST { 64 << 10 } else { 16 << 20 };

/// A new segment file takes at most 1/N of the free disk space, where N is this number. It may take more to
/// reach `SEGMENT_MIN_BYTES`, or to fit a large write.
const SEGMENT_ROOM_DIVISOR: u64 = 32;

/// A segment file is created ahead of time, or kept for reuse, only if the free disk space is at least this
/// many times the file's length.
const SEGMENT_ROOM_FACTOR: u64 = 8;

/// Bytes of a new file that are filled with zeros and synced in one step. A change to the log that arrives
/// during a step has to wait for it.
const FILL_STEP_BYTES: u64 = if IS_TEST { 16 << 10 } else { 256 << 10 };

/// If the log's writes are at least this long on average, a new file is allocated instead of filled with
/// zeros. The zeros would double the bytes that the log writes. Without the zeros, each sync must also update
/// the file's metadata, but that cost is small compared with a write of this length.
const LARGE_WRITE_BYTES: u64 = 16 << 10;

/// The number of writes over which the moving average of write lengths is taken. After one write of a
/// maximum-size value, 30 small writes bring the average back below `LARGE_WRITE_BYTES`.
const MEAN_WRITES_COUNT: u64 = 16;

/// The maximum number of purged segment files that are kept for reuse. Reusing a file saves filling a new one
/// with zeros. With the default settings, the log needs fewer new segments than this between two purges.
const SPARES_MAX_COUNT: usize = if IS_TEST { 4 } else { 12 };

/// The file name extension of a segment. Must stay stable.
const SEGMENT: &str = "segment";
/// The file name extension of a future segment that is still being filled with zeros.
const UNFINISHED: &str = "new";

/// The current segment, and the files that will become segments.
pub(super) struct Files {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// A random number that identifies this run of the process, and is part of each record's checksum. So
    /// leftover bytes from an earlier run's write are never mistaken for a part of a new write.
    process: u64,
    buffer: WriteBuffer,
    current: Arc<Segment>,
    /// The offset in the current segment at which the next write begins.
    at: u64,
    /// The moving average of the writes' lengths.
    mean_write_bytes: u64,
    next: Option<Arc<Segment>>,
    /// The segments that the log has started writing to since the last call of [`Self::take_begun`].
    begun: Vec<Arc<Segment>>,
    /// Files of purged segments, to be used again.
    spares: Vec<Unfinished>,
    /// The file that will be the next segment.
    unfinished: Option<Unfinished>,
    /// Whether preparing the next segment was deferred for lack of disk space or file descriptors. The writer
    /// tries again later.
    is_next_deferred: bool,
    /// The maximum length of a new segment file, unless a large write needs more. It drops to
    /// `SEGMENT_MIN_BYTES` when an urgently needed file does not fit onto the disk. The next attempt is then
    /// short even if the system reports plenty of free space.
    next_max_bytes: u64,
    /// The highest number that is used as a file name in the log's directory. A new file gets the next
    /// number.
    last_file_number: u64,
    mark: Mark,
    sync_reporter: SyncReporter,
    _lock: DirLock,
}

/// Reports progress to the monitor that detects stalled syncs. Preparing a segment takes several syncs, which
/// the monitor would otherwise mistake for one stalled sync.
#[derive(Default)]
struct SyncReporter(Option<Arc<Watermarks>>);

impl SyncReporter {
    fn note_progress(&self) {
        if let Some(watermarks) = &self.0 {
            watermarks.syncs().note_progress(SyncedFile::Log, Instant::now());
        }
    }
}

/// Whether the commit marker after the last write is missing, written or synced. The marker is an empty write
/// which proves that the write before it is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mark {
    Missing,
    Written,
    Synced,
}

/// A file that is to become a segment.
struct Unfinished {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    length: u64,
    filled: u64,
}

/// Lists the log's files in a directory, sorted. Returns the segments, and the files that were still being
/// filled.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> io::Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let mut files = disk.list(dir)?;
    files.retain(|path| path.extension().is_some_and(|ending| ending == SEGMENT || ending == UNFINISHED));
    Ok(files.into_iter().partition(|path| path.extension().is_some_and(|ending| ending == SEGMENT)))
}

fn number_in(path: &Path) -> u64 {
    path.file_stem().and_then(|name| name.to_str()?.parse().ok()).unwrap_or(0)
}

impl Files {
    /// Locks the directory `dir` and opens the log in it, or creates an empty log if there is none. Reads and
    /// verifies all segments, and returns the files with a catalog of the entries in them.
    pub(super) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(Self, LogCatalog), OpenLogError> {
        let failed = |source| OpenLogError::Io { path: dir.to_owned(), source };
        disk.create_dir_all(dir).map_err(failed)?;
        let lock = disk.lock_dir(dir).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenLogError::InUse { path: dir.to_owned() },
            _ => failed(error),
        })?;
        let (segments, unfinished) = list(&**disk, dir).map_err(failed)?;
        unfinished.iter().try_for_each(|path| disk.remove(path)).map_err(failed)?;
        if segments.is_empty() {
            create(&**disk, dir).map_err(failed)?;
            info!(path = %dir.display(), "created a new log");
        }
        // Sync the directory and its parent, because the previous process may have died before the names of
        // the log's files and directory were durable.
        disk.sync_dir(dir).and_then(|()| disk.sync_dir(disk::parent(dir))).map_err(failed)?;

        let (segments, _) = list(&**disk, dir).map_err(failed)?;
        let last_file_number = segments.iter().map(|path| number_in(path)).max().unwrap_or(0);
        let open = |path: &PathBuf| match disk.open_to_write(path) {
            Ok(file) => Segment::open(path, file),
            Err(error) => {
                Err(StorageFault::of_io(path, crate::files::corruption::FaultLocation::File, &error))
            }
        };
        let replayed = replay(dir, segments.iter().map(open).collect());
        let Replayed { mut catalog, last, next, left_over, invalid_files, unmarked_end } =
            replayed.map_err(|mut damage| OpenLogError::Disk(damage.swap_remove(0)))?;
        if let Some(end) = unmarked_end {
            warn!("{end}");
        }
        for file in &invalid_files {
            let aside = file.file.with_extension("damaged");
            warn!("{file}. The log is complete without this file, which is kept as {}", aside.display());
            disk.rename(&file.file, &aside).map_err(failed)?;
        }
        let (current, at) = (catalog.last_segment(), catalog.end);
        let mut files = Self {
            disk: Arc::clone(disk),
            dir: dir.to_owned(),
            process: rand::random(),
            buffer: WriteBuffer::default(),
            current,
            at,
            mean_write_bytes: 0,
            next: None,
            begun: Vec::new(),
            spares: Vec::new(),
            unfinished: None,
            is_next_deferred: false,
            next_max_bytes: SEGMENT_MAX_BYTES,
            last_file_number,
            mark: Mark::Missing,
            sync_reporter: SyncReporter::default(),
            _lock: lock,
        };
        files.rewrite_last_write(&catalog, &last).map_err(failed)?;
        files.unfinished = next.as_deref().map(Unfinished::filled);
        catalog.end = files.at;
        files.recycle(left_over.into_iter().chain(catalog.release()).collect());
        Ok((files, catalog))
    }

    /// Connects these files to the monitor in `watermarks` that detects stalled syncs. A write that needs
    /// several syncs then reports progress after each step, so it is not mistaken for a stall.
    pub(super) fn watched_by(self, watermarks: Arc<Watermarks>) -> Self {
        Self { sync_reporter: SyncReporter(Some(watermarks)), ..self }
    }

    /// Writes the log's last write to disk again, from the bytes that were verified at startup, and adds a
    /// commit marker after it.
    ///
    /// That write may not be durable: the previous process may have died before syncing it, or because the
    /// sync failed. After a failed sync, the page cache may hold bytes that never reach the disk.
    fn rewrite_last_write(&mut self, catalog: &LogCatalog, last: &LastWrite) -> io::Result<()> {
        in_place(&*self.disk, &self.dir, || last.segment.file.write_all_at(last.begins, &last.bytes))?;
        last.segment.file.sync_data()?;
        if last.closes {
            self.write(&catalog.start, catalog.committed, Durability::Synced, &mut |_| {})?;
        }
        self.write_commit_marker(catalog.committed, Durability::Synced)
    }

    /// Appends records to the log in one disk write. The callback `fill` adds the records to the write's
    /// buffer. If they do not fit into the current segment, that segment is closed, and `fill` is called
    /// again for the next one. If the write is the first in its segment, it begins with the record `start`.
    pub(super) fn write(
        &mut self,
        start: &Start,
        committed: Option<LogId>,
        durability: Durability,
        fill: &mut dyn FnMut(&mut WriteBuffer),
    ) -> io::Result<()> {
        loop {
            let end = self.encode(start, committed, fill);
            if self.buffer.is_empty() {
                return Ok(());
            }
            // One sector always stays free for the `Close` record.
            if end + SECTOR_BYTES <= self.current.length {
                let earlier_bytes = self.mean_write_bytes * (MEAN_WRITES_COUNT - 1);
                self.mean_write_bytes = (earlier_bytes + end - self.at) / MEAN_WRITES_COUNT;
                return self.put(end, durability);
            }
            // A new segment also needs a sector each for its header, its `Start` record and its `Close`
            // record.
            let needed = end - self.at + 3 * SECTOR_BYTES;
            while self.next.is_none() {
                self.prepare(needed, Need::Now)?;
                self.sync_reporter.note_progress();
            }
            let end = self.encode(start, committed, &mut |buffer| {
                buffer.put(RecordKind::Close, &());
            });
            self.put(end, Durability::Synced)?;
            self.sync_reporter.note_progress();
            self.current = self.next.take().expect("it was made above");
            self.at = SECTOR_BYTES;
            // Allow the next segment to be prepared ahead of time again, because the disk may have space for
            // it by now.
            self.is_next_deferred = false;
            self.begun.push(Arc::clone(&self.current));
        }
    }

    fn encode(
        &mut self,
        start: &Start,
        committed: Option<LogId>,
        fill: &mut dyn FnMut(&mut WriteBuffer),
    ) -> u64 {
        self.buffer.begin(self.current.seed, self.at, self.process, committed);
        if self.at == SECTOR_BYTES {
            self.buffer.put(RecordKind::Start, start);
        }
        fill(&mut self.buffer);
        self.buffer.finish()
    }

    fn put(&mut self, end: u64, durability: Durability) -> io::Result<()> {
        assert!(self.at > 0 && self.at.is_multiple_of(SECTOR_BYTES), "a write begins at its own sector");
        let bytes = self.buffer.padded(self.current.length);
        in_place(&*self.disk, &self.dir, || self.current.file.write_all_at(self.at, bytes))?;
        if durability == Durability::Synced {
            self.current.file.sync_data()?;
        }
        (self.at, self.mark) = (end, Mark::Missing);
        Ok(())
    }

    /// Writes a commit marker after the last write. The marker records that the write is on disk, and that
    /// the log is committed up to `committed`. The next write replaces the marker.
    pub(super) fn write_commit_marker(
        &mut self,
        committed: Option<LogId>,
        durability: Durability,
    ) -> io::Result<()> {
        self.buffer.begin(self.current.seed, self.at, self.process, committed);
        self.buffer.finish();
        self.put(self.at, durability)?;
        self.mark = if durability == Durability::Synced { Mark::Synced } else { Mark::Written };
        Ok(())
    }

    /// Whether the last write still lacks its commit marker. The marker is an empty write which proves that
    /// the write before it is on disk.
    pub(super) fn is_unmarked(&self) -> bool {
        self.mark == Mark::Missing
    }

    /// Whether the commit marker after the last write is missing or not yet synced, so that it may be absent
    /// after a power cut.
    pub(super) fn is_mark_unsynced(&self) -> bool {
        self.mark != Mark::Synced
    }

    /// The offset in the current segment at which the next write begins.
    pub(super) fn end(&self) -> u64 {
        self.at
    }

    /// Returns the segments that the log has begun to write to since the last call.
    pub(super) fn take_begun(&mut self) -> Vec<Arc<Segment>> {
        std::mem::take(&mut self.begun)
    }

    /// Whether the next segment should be prepared now: it does not exist yet, and was not deferred for lack
    /// of disk space or file descriptors.
    pub(super) fn wants_next(&self) -> bool {
        self.next.is_none() && !self.is_next_deferred
    }

    /// Whether preparing the next segment has become urgent, because the current segment may fill up before
    /// the writer is next idle. The preparation's steps must then run between writes.
    pub(super) fn is_next_late(&self) -> bool {
        let left = self.unfinished.as_ref().map_or(self.current.length, |new| new.length - new.filled);
        self.wants_next() && 2 * left > self.current.length - self.at
    }

    /// Allows another attempt to prepare the next segment, after one was deferred for lack of disk space or
    /// file descriptors.
    pub(super) fn try_again(&mut self) {
        self.is_next_deferred = false;
    }

    /// Does one step of preparing the next segment. A new file is at least `least_bytes` long, but a reused
    /// file may be shorter.
    ///
    /// If the file does not fit onto the disk, it is removed. With `Need::Later`, the preparation is then
    /// deferred. With `Need::Now`, the next calls try these in order:
    ///
    /// - a reused file
    /// - a shorter file
    /// - the disk space that was reserved for emergencies
    ///
    /// The disk-full error is returned only when none of these is left.
    pub(super) fn prepare(&mut self, least_bytes: u64, need: Need) -> io::Result<()> {
        let full = match self.step(least_bytes, need) {
            Err(error) if disk::is_full(&error) => error,
            Err(error) if need == Need::Later && disk::lacks_file_descriptors(&error) => {
                self.is_next_deferred = true;
                return Ok(());
            }
            stepped => return stepped,
        };
        // Remove the file that did not fit, and sync its removal. Its header may already hold the next
        // segment's number, and two files must not have the same number after a power cut.
        if let Some(failed) = self.unfinished.take() {
            disk::remove_if_there(&*self.disk, &failed.path)?;
            self.disk.sync_dir(&self.dir)?;
        }
        if need == Need::Later {
            self.is_next_deferred = true;
            return Ok(());
        }
        let can_be_shorter = self.next_max_bytes > SEGMENT_MIN_BYTES;
        self.next_max_bytes = SEGMENT_MIN_BYTES;
        let has_other = !self.spares.is_empty() || can_be_shorter;
        if has_other || self.disk.free_emergency_reserve(disk::parent(&self.dir)) {
            Ok(())
        } else {
            Err(full)
        }
    }

    fn step(&mut self, least_bytes: u64, need: Need) -> io::Result<()> {
        self.unfinished = self.unfinished.take().or_else(|| self.spares.pop());
        if let Some(file) = &mut self.unfinished {
            if file.filled < file.length {
                return if self.mean_write_bytes < LARGE_WRITE_BYTES {
                    file.fill(need)
                } else {
                    file.allocate(need)
                };
            }
            let header = file.header(self.current.number + 1);
            self.next = Some(Arc::new(file.finish(&*self.disk, &self.dir, header, &self.sync_reporter)?));
            self.unfinished = None;
            self.next_max_bytes = SEGMENT_MAX_BYTES;
            return Ok(());
        }
        let free = self.disk.free_bytes(&self.dir)?;
        let most = (free / SEGMENT_ROOM_DIVISOR).clamp(SEGMENT_MIN_BYTES, self.next_max_bytes);
        let length = (2 * self.current.length).min(most).max(least_bytes);
        if need == Need::Later && free < length * SEGMENT_ROOM_FACTOR {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.last_file_number += 1;
        let path = self.dir.join(format!("{}.{UNFINISHED}", self.last_file_number));
        self.unfinished = Some(Unfinished::create(&*self.disk, path, length)?);
        Ok(())
    }

    /// Keeps the files of purged segments for reuse, and removes those that are not needed or are still being
    /// read.
    pub(super) fn recycle(&mut self, segments: Vec<Arc<Segment>>) {
        for segment in segments {
            let path = segment.path.clone();
            // Reuse the file only if this is the last reference to its segment. A reader may hold another,
            // and the file must not change while it is read.
            let spare = Arc::into_inner(segment).filter(|segment| self.has_use_for(segment));
            match spare.and_then(|segment| Unfinished::filled(&segment).retired().ok()) {
                Some(spare) => self.spares.push(spare),
                None => self.disk.discard(&path),
            }
        }
    }

    fn has_use_for(&self, segment: &Segment) -> bool {
        segment.length >= self.current.length
            && self.spares.len() < SPARES_MAX_COUNT
            && self.disk.free_bytes(&self.dir).unwrap_or(0) >= segment.length * SEGMENT_ROOM_FACTOR
    }
}

/// Whether a write must be on disk when it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    Synced,
    Unsynced,
}

/// How urgently the next segment is needed: `Now` if a write is waiting for it, or `Later` if it is prepared
/// ahead of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Now,
    Later,
}

/// Runs `write`, which overwrites existing bytes of a segment, and retries it if the disk is full. Before the
/// retry, it frees the disk space that was reserved for emergencies. This is needed on copy-on-write file
/// systems, where even an overwrite takes free space.
fn in_place(disk: &dyn Disk, dir: &Path, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
    disk::with_room(write, || disk.free_emergency_reserve(disk::parent(dir)))
}

/// Creates an empty log in `dir`, by writing its first segment.
fn create(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join(format!("1.{UNFINISHED}"));
    let mut file = Unfinished::create(disk, path, SEGMENT_MIN_BYTES)?;
    while file.filled < file.length {
        file.fill(Need::Now)?;
    }
    let header = file.header(1);
    let mut buffer = WriteBuffer::default();
    buffer.begin(header.seed(), SECTOR_BYTES, rand::random(), None);
    buffer.put(RecordKind::Start, &Start::default());
    buffer.finish();
    file.file.write_all_at(SECTOR_BYTES, buffer.padded(file.length))?;
    file.finish(disk, dir, header, &SyncReporter::default()).map(drop)
}

impl Unfinished {
    fn create(disk: &dyn Disk, path: PathBuf, least_bytes: u64) -> io::Result<Self> {
        const PAGE_BYTES: u64 = 4096;
        let file = disk.create(&path)?;
        Ok(Self { path, file, length: least_bytes.next_multiple_of(PAGE_BYTES), filled: 0 })
    }

    /// Takes over an existing segment's file as a future segment. The file already has its full length, so it
    /// needs no filling with zeros.
    fn filled(segment: &Segment) -> Self {
        let Segment { path, file, length, .. } = segment;
        Self { path: path.clone(), file: Arc::clone(file), length: *length, filled: *length }
    }

    /// Marks the file of a purged segment as unused in its header, so that the next startup does not read its
    /// records. Reading them could stop the node over harmless corruption, because the background check for
    /// corruption (the scrub) skips such spare files. The header is not synced: if the mark is lost, the next
    /// startup merely reads the file needlessly.
    fn retired(self) -> io::Result<Self> {
        self.file.write_all_at(0, &self.header(Header::UNUSED).encode())?;
        Ok(self)
    }

    fn header(&self, number: u64) -> Header {
        Header { number, salt: rand::random(), length: self.length }
    }

    /// Fills the next part of the file with zeros.
    fn fill(&mut self, need: Need) -> io::Result<()> {
        static ZEROS: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; as_len(FILL_STEP_BYTES)]);
        let step = FILL_STEP_BYTES.min(self.length - self.filled);
        self.file.write_all_at(self.filled, &ZEROS[..as_len(step)])?;
        if need == Need::Later || self.filled + step == self.length {
            self.file.sync()?;
        }
        self.filled += step;
        Ok(())
    }

    /// Allocates disk space for the rest of the file, without writing zeros. If the file system does not
    /// support that, fills the next part with zeros instead.
    fn allocate(&mut self, need: Need) -> io::Result<()> {
        match self.file.allocate(self.filled, self.length - self.filled) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => return self.fill(need),
            allocated => allocated?,
        }
        self.file.sync()?;
        self.filled = self.length;
        Ok(())
    }

    /// Turns the file into a segment: writes and syncs `header`, and then durably renames the file if it
    /// lacks the `.segment` extension. So a file gets that extension only when it is complete.
    fn finish(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        header: Header,
        sync_reporter: &SyncReporter,
    ) -> io::Result<Segment> {
        let path = self.path.with_extension(SEGMENT);
        let segment = Segment::begin(path, Arc::clone(&self.file), header)?;
        segment.file.sync_data()?;
        if self.path != segment.path {
            sync_reporter.note_progress();
            disk.rename(&self.path, &segment.path)?;
            self.path.clone_from(&segment.path);
            disk.sync_dir(dir)?;
        }
        Ok(segment)
    }
}
