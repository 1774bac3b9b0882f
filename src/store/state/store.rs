//! The state: tables in memory over those in `state.redb`, with its snapshots in `snapshots/`.
//!
//! Entries are applied in memory. From time to time what they have changed is written to disk; what is newer is applied
//! again from the log after a crash. A snapshot from a peer is built up as a whole new database, which then replaces the
//! old one by a rename.
//!
//! # Invariants
//! - The state on disk never passes the flushed log.
//! - One thread applies at a time, and one writes to the disk. They meet only to exchange tables in memory.
//! - A crash at any point leaves the old or the new state whole.

mod backup;
mod behind;
mod checkpoint;
mod defrag;
mod file;
mod install;
mod new_database;
mod read_pool;
mod rebuild;
mod scrub;
mod snapshots;
mod views;
mod within_space;

use std::io;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use aspen_model::{KvError, RangeRequest, RangeResponse, Revision};
pub(crate) use rebuild::Rebuild;
pub(crate) use scrub::TableScrub;
use tracing::{error, warn};
pub use views::View;
use views::Views;

use self::checkpoint::{SAVE_LOG_WAIT_MS, Saving};
pub(crate) use self::defrag::SHRUNK_STATE_FILE;
pub use self::defrag::{ShrinkError, Shrunk};
use self::file::{Handle, content, create_empty, open_existing, remove_leftover};
pub use self::install::Preparation;
use self::new_database::NewDatabase;
use self::read_pool::Reads;
pub(crate) use self::read_pool::Turn;
pub use self::snapshots::keeps_snapshot_for_repair;
use super::StateMachine;
use crate::apply::lease_clock::LeaseClock;
use crate::background::periodic::{PeriodicWork, Trigger};
use crate::background::throttle::{Pace, Sizes};
use crate::batch::{self, BatchEntry, Marks, PublishedMarks};
use crate::cluster_clock::ClusterClock;
use crate::corruption::{Corruption, CorruptionAlarm, Place, panic_message};
use crate::disk::{self, Disk, RealDisk};
use crate::disk_space::Space;
use crate::durability::fsync_monitor::SyncedFile;
use crate::durability::watermarks::Progress;
use crate::mvcc::error::StateError;
use crate::mvcc::listing::Censuses;
use crate::mvcc::tables::{TableWriter, Tables};
use crate::mvcc::{admissions, head};
use crate::snapshot::files::SnapshotDir;
use crate::types::{Applied, LogId, StoredMembership};
use crate::{StorageError, StorageOptions};

/// Threads that read the state at a time. More of them would not make a disk faster, and all of them hang if
/// the disk hangs.
pub(crate) const READ_THREADS_MAX_COUNT: usize = 16;

/// Entries that a task applies in memory. It takes less than a millisecond.
const IN_TASK_MAX_ENTRIES: usize = 256;

/// Pause between two checks whether the state's file is far larger than its content.
const SHRINK_CHECK_INTERVAL_MS: u64 = 10 * 60 * 1_000;

/// Largest state file that is checked completely when it is opened. A disk reads about 100 MB of scattered
/// pages in a second, and a start must not take many seconds. A larger file is opened at its last commit,
/// and checked while the node runs.
const STATE_CHECK_AT_OPEN_MAX_BYTES: u64 = 256 * 1024 * 1024;

/// The file in a data directory. Must stay stable.
pub const STATE_FILE: &str = "state.redb";
pub(crate) const NEW_STATE_FILE: &str = "state.redb.new";
pub const SNAPSHOT_DIR: &str = "snapshots";

/// Opens the state in a data directory, or begins an empty one. The directory must be this process's
/// alone.
///
/// # Errors
/// Where the directory cannot be used, or holds a state that is damaged or not Aspen's.
pub fn open(
    dir: &Path,
    options: StorageOptions,
    progress: Arc<Progress>,
) -> Result<StateMachine, StorageError> {
    open_on(Arc::new(RealDisk), dir, options, progress)
}

/// The same on any disk.
///
/// # Errors
/// The same.
pub fn open_on(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: StorageOptions,
    progress: Arc<Progress>,
) -> Result<StateMachine, StorageError> {
    OpenStore::open(disk, dir, options, progress, STATE_CHECK_AT_OPEN_MAX_BYTES).map(StateMachine::new)
}

/// An empty state on a disk in memory, which ends with it.
#[cfg(any(test, feature = "simulated-disk"))]
pub fn in_memory(progress: Arc<Progress>) -> StateMachine {
    let dir = Path::new("/node");
    let disk = crate::disk::SimulatedDisk::new(dir, 0);
    open_on(disk.mount(), dir, StorageOptions::default(), progress).expect("the disk is empty and works")
}

/// Opens a state as if it were too large to be checked whole at the open.
#[cfg(test)]
pub(crate) fn open_unchecked(
    dir: &Path,
    options: StorageOptions,
    progress: Arc<Progress>,
) -> Result<StateMachine, StorageError> {
    OpenStore::open(Arc::new(RealDisk), dir, options, progress, 0).map(StateMachine::new)
}

/// The store with the threads that work on it. Dropping it ends them and closes the store.
pub(crate) struct OpenStore {
    // Both end before the store is closed.
    saver: Option<PeriodicWork>,
    shrinker: Option<PeriodicWork>,
    store: Arc<Store>,
    reads: Reads,
}

/// The tables, their file and their snapshots.
pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub(super) options: StorageOptions,
    progress: Arc<Progress>,
    alarm: CorruptionAlarm,
    snapshots: Arc<SnapshotDir>,
    marks: PublishedMarks,
    leases: Arc<LeaseClock>,
    pub(super) clock: ClusterClock,
    /// Admissions, users and roles, copied into memory: handshakes and authorization must not wait for the disk.
    admissions: RwLock<Tables>,
    sizes: Arc<Sizes>,
    space: RwLock<Arc<Space>>,
    /// Starts a save early when many changes are unsaved.
    trigger: Arc<Trigger>,
    /// The open file. It is replaced when a snapshot is installed, and by a smaller copy.
    handle: RwLock<Arc<Handle>>,
    /// What readers see: the tables after the last batch.
    tables: RwLock<Tables>,
    views: Views,
    censuses: Censuses,
    /// Held by whoever applies entries. The published marks and tables change only under it.
    writer: Mutex<TableWriter>,
    /// Held by whoever writes to the file or replaces it; taken before `writer`.
    saving: Mutex<Saving>,
    /// Held while a snapshot is written, and while a checkpoint takes its place; taken before `saving`.
    snapshotting: Mutex<()>,
    /// The database that is being built from a snapshot. Held while its file is changed or renamed; taken before `saving`.
    installing: Mutex<Option<NewDatabase>>,
    /// Held while the state is copied into a smaller file.
    shrinking: Mutex<()>,
    shrink_check: Mutex<defrag::LastCheck>,
    /// Set when the store is about to be closed.
    closing: AtomicBool,
}

impl OpenStore {
    /// Opens the state. A file of up to `whole_check_max_bytes` is checked whole.
    fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: StorageOptions,
        progress: Arc<Progress>,
        whole_check_max_bytes: u64,
    ) -> Result<Self, StorageError> {
        let store = Arc::new(Store::open(disk, dir, options, progress, whole_check_max_bytes)?);
        store.file_bytes().map_err(StorageError::io("get the size of", &store.path))?;
        store.keep_spare_room();
        caught(|| store.sweep_if_due()).map_err(|error| content(&store.path, &store.handle().file, error))?;
        let save = |store: &Store| {
            match store.save(Duration::from_millis(SAVE_LOG_WAIT_MS)) {
                Ok(true) => {}
                Ok(false) => warn!("checkpoint deferred: the log is not yet synced up to the applied index"),
                // The alarm, which ends the node, is raised already.
                Err(error) => error!(%error, "checkpoint failed"),
            }
            store.keep_spare_room();
            store.sweep();
        };
        let interval = options.checkpoint_interval;
        let saver = start_periodic(&store, "state-save", store.trigger.clone(), interval, save)
            .map_err(StorageError::io("start the checkpoint thread for", &store.path))?;
        let interval = Duration::from_millis(SHRINK_CHECK_INTERVAL_MS);
        let shrinker = start_periodic(&store, "state-shrink", Arc::default(), interval, Store::shrink_if_due)
            .map_err(StorageError::io("start the defragmentation thread for", &store.path))?;
        Ok(Self { saver: Some(saver), shrinker: Some(shrinker), store, reads: Reads::default() })
    }
}

impl Deref for OpenStore {
    type Target = Arc<Store>;

    fn deref(&self) -> &Arc<Store> {
        &self.store
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        self.store.closing.store(true, Ordering::Relaxed);
        drop(self.shrinker.take());
        drop(self.saver.take());
        // The next start has less to apply again.
        if let Err(error) = self.store.save(Duration::ZERO) {
            warn!(%error, "the final checkpoint failed; the next start replays the missing entries from the log");
        }
    }
}

impl Store {
    fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: StorageOptions,
        progress: Arc<Progress>,
        whole_check_max_bytes: u64,
    ) -> Result<Self, StorageError> {
        disk.create_dir_all(dir).map_err(StorageError::io("create the data directory", dir))?;
        remove_leftover(&*disk, &dir.join(NEW_STATE_FILE))?;
        remove_leftover(&*disk, &dir.join(SHRUNK_STATE_FILE))?;
        let snapshots = Arc::new(SnapshotDir::open(disk.clone(), dir.join(SNAPSHOT_DIR))?);
        let path = dir.join(STATE_FILE);
        if !disk.exists(&path).map_err(StorageError::io("look for the database", &path))? {
            create_empty(&disk, dir, options)?;
        }
        // A rename whose sync failed is seen by the next process, and undone by the next power cut: what is
        // found counts as being on disk from here on, and the log is purged by it.
        disk.sync_dir(dir).map_err(StorageError::io("sync the data directory", dir))?;
        let alarm = CorruptionAlarm::default();
        let handle = open_existing(&disk, &path, options, &alarm, whole_check_max_bytes)?;
        let read = || -> Result<_, StateError> {
            let tables = Tables::on(handle.tables()?);
            head::load_membership(&tables)?;
            let leases = LeaseClock::default();
            leases.replace(&tables)?;
            Ok((handle.tables()?, Marks::load(&tables)?, admissions::copy(&tables)?, Arc::new(leases)))
        };
        let (tables, marks, admissions, leases) =
            caught(read).map_err(|source| content(&path, &handle.file, source))?;
        let published = PublishedMarks::default();
        published.set(marks);
        progress.set_durable(marks.applied_index);
        handle.file.time_as(SyncedFile::State, progress.clone());
        let writer = TableWriter::on(tables).spilling_to(snapshots.spill_area(options.spill_threshold_bytes));
        Ok(Self {
            disk,
            path,
            options,
            progress,
            alarm,
            snapshots,
            marks: published,
            clock: ClusterClock::default(),
            leases,
            admissions: RwLock::new(admissions),
            sizes: Arc::default(),
            space: RwLock::new(Arc::new(Space::endless())),
            trigger: Arc::default(),
            handle: RwLock::new(handle),
            tables: RwLock::new(Tables::from(&writer)),
            views: Views::default(),
            censuses: Censuses::default(),
            writer: Mutex::new(writer),
            saving: Mutex::default(),
            snapshotting: Mutex::default(),
            installing: Mutex::default(),
            shrinking: Mutex::default(),
            shrink_check: Mutex::default(),
            closing: AtomicBool::default(),
        })
    }

    pub(crate) fn snapshots(&self) -> &Arc<SnapshotDir> {
        &self.snapshots
    }

    /// A throttle for background work that begins now.
    pub(crate) fn pace(&self) -> Pace {
        Pace::begin(self.progress.clone(), self.sizes.clone()).within(self.space().spare_bytes())
    }

    /// The same for work that puts a copy of the state onto the disk.
    fn pace_of_copy(&self) -> Pace {
        self.pace().within(self.space().spare_bytes().saturating_sub(self.last_file_bytes()))
    }

    /// Sets the disk space that limits background work.
    pub(super) fn keep_within(&self, space: Arc<Space>) {
        *self.space.write().unwrap_or_else(PoisonError::into_inner) = space;
    }

    fn space(&self) -> Arc<Space> {
        self.space.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn marks(&self) -> &PublishedMarks {
        &self.marks
    }

    pub(crate) fn position(&self) -> Result<(Option<LogId>, StoredMembership), StateError> {
        self.watched(|| {
            let tables = self.tables();
            Ok((head::load_applied(&tables)?, head::load_membership(&tables)?))
        })
    }

    /// Reads the newest tables. It takes as long as the disk.
    pub(crate) fn look<T>(
        &self,
        read: impl FnOnce(&Tables) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        self.watched(|| read(&self.tables()))
    }

    /// A view of the newest state that keeps the history from `oldest` on readable, as far as it is readable now.
    pub(crate) fn view(&self, oldest: aspen_model::Revision) -> View {
        self.views.open(self.tables(), oldest)
    }

    pub(crate) fn leases(&self) -> &Arc<LeaseClock> {
        &self.leases
    }

    /// Bytes of requests applied since the store was opened.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.sizes.applied_bytes.load(Ordering::Relaxed)
    }

    /// Counts bytes of requests that are applied.
    pub(crate) fn count_applied(&self, bytes: usize) {
        self.sizes.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Applies entries, the first one at least, and returns their results. It waits for the disk.
    pub(crate) fn apply(&self, entries: &[BatchEntry]) -> Result<Vec<Applied>, StateError> {
        self.watched(|| {
            // More would not fit into memory if the disk is too slow.
            self.make_room()?;
            let mut writer = self.writer();
            let unsaved_bytes = writer.unsaved_bytes();
            let applied = batch::apply(&mut writer, entries)?;
            if writer.unsaved_bytes() - unsaved_bytes >= self.options.unsaved_wanted_bytes() {
                writer.end_oversized_layer();
            }
            let entries = &entries[..applied.results.len()];
            let may_admit = entries.iter().any(BatchEntry::may_admit);
            let admissions = may_admit.then(|| admissions::copy(&writer)).transpose()?;
            self.leases.follow(&applied.leases, &writer)?;
            self.publish(&writer, applied.marks, admissions);
            Ok(applied.results)
        })
    }

    /// Applies as many of the entries as it can without waiting for the disk or for another thread.
    pub(crate) fn apply_in_task(&self, entries: &[BatchEntry]) -> Result<Vec<Applied>, StateError> {
        let Ok(mut writer) = self.writer.try_lock() else { return Ok(Vec::new()) };
        let is_long =
            entries.len() > IN_TASK_MAX_ENTRIES || writer.backlog_bytes() >= self.options.unsaved_max_bytes;
        if is_long || entries.iter().any(BatchEntry::may_admit) {
            return Ok(Vec::new());
        }
        self.watched(|| match writer.without_disk(|writer| batch::apply(writer, entries)) {
            Err(StateError::NotInMemory) => Ok(Vec::new()),
            applied => {
                let applied = applied?;
                self.leases.follow(&applied.leases, &writer)?;
                self.publish(&writer, applied.marks, None);
                Ok(applied.results)
            }
        })
    }

    /// Reads one page. It takes as long as the disk.
    pub(crate) fn read(
        &self,
        request: &RangeRequest,
    ) -> Result<Result<(Revision, RangeResponse), KvError>, StateError> {
        self.look(|tables| crate::mvcc::listing::read(tables, request))
    }

    /// Who may join the cluster, and who may not.
    pub(crate) fn admissions(&self) -> Tables {
        self.admissions.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes the applied state to disk, if the log is there as far as that. Returns whether all of it is.
    pub(crate) fn checkpoint(&self) -> Result<bool, StateError> {
        self.save(Duration::from_millis(SAVE_LOG_WAIT_MS))
    }

    /// What the file took up at the last look, without another one.
    pub(crate) fn last_file_bytes(&self) -> u64 {
        self.sizes.file_bytes.load(Ordering::Relaxed)
    }

    #[cfg(any(test, feature = "simulated-disk"))]
    pub(crate) fn digest(&self) -> Result<crate::testing::digest::StateDigest, StateError> {
        crate::testing::digest::digest(&self.tables())
    }

    #[cfg(test)]
    pub(crate) fn dump(&self) -> Vec<crate::mvcc::tables::Row> {
        crate::mvcc::tables::dump(&self.tables())
    }

    #[cfg(test)]
    pub(crate) fn has_discarded(&self) -> bool {
        self.handle().has_discarded().unwrap()
    }

    /// A read of everything that has begun; calling it ends it.
    #[cfg(test)]
    pub(crate) fn begin_read_for_test(&self) -> impl FnOnce() -> (Revision, RangeResponse) + use<> {
        let tables = self.tables();
        let request = aspen_model::KeyRange::all().into();
        move || crate::mvcc::listing::read(&tables, &request).unwrap().unwrap()
    }

    /// Leaves the disk as a crash would now.
    #[cfg(test)]
    pub(crate) fn cut_power(&self) {
        self.saving().ends();
    }

    /// Does work on the state, and raises the alarm where it meets damage, which may show as a panic of
    /// the database, or a disk that fails.
    fn watched<T>(&self, work: impl FnOnce() -> Result<T, StateError>) -> Result<T, StateError> {
        caught(work).map_err(|error| self.noticed(error))
    }

    /// The same for work that uses other files as well, whose failures are none of the state.
    fn watched_io<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        caught(work).map_err(|error| match error.downcast::<StateError>() {
            Ok(error) => self.noticed(error).into(),
            Err(error) => error,
        })
    }

    /// Raises the alarm for an error. Returns it with its cause.
    fn noticed(&self, error: StateError) -> StateError {
        let error = error.with_cause(&self.handle().file);
        if let Some(damage) = error.damage_in(&self.path) {
            self.alarm.raise(damage);
        }
        error
    }

    fn handle(&self) -> Arc<Handle> {
        self.handle.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The newest tables.
    fn tables(&self) -> Tables {
        self.tables.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The same for a task, which gets what is in memory.
    fn tables_in_memory(&self) -> Tables {
        self.tables.read().unwrap_or_else(PoisonError::into_inner).in_memory()
    }

    /// A panic under this lock is damage, which ends the node.
    fn writer(&self) -> MutexGuard<'_, TableWriter> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn saving(&self) -> MutexGuard<'_, Saving> {
        self.saving.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Shows readers what was applied.
    fn publish(&self, writer: &TableWriter, marks: Marks, admissions: Option<Tables>) {
        self.publish_tables(writer);
        // Before the marks: who waits for an entry looks here next.
        if let Some(admissions) = admissions {
            *self.admissions.write().unwrap_or_else(PoisonError::into_inner) = admissions;
        }
        self.marks.set(marks);
        if writer.unsaved_bytes() >= self.options.unsaved_wanted_bytes() {
            self.trigger.fire();
        }
    }

    fn publish_tables(&self, writer: &TableWriter) {
        if writer.is_partial() {
            return;
        }
        let tables = Tables::from(writer);
        let old = {
            let mut published = self.tables.write().unwrap_or_else(PoisonError::into_inner);
            std::mem::replace(&mut *published, tables)
        };
        // It may be the last to hold a layer, or a file that was replaced.
        drop(old);
    }

    /// Goes on with another file, which has taken the old one's name.
    fn replace_handle(&self, handle: Arc<Handle>) {
        handle.file.time_as(SyncedFile::State, self.progress.clone());
        *self.handle.write().unwrap_or_else(PoisonError::into_inner) = handle;
    }

    /// Makes durable that another file has taken the name of `old`. If that fails, `old` is never closed: closing shortens it,
    /// and a power cut may bring its name back.
    fn sync_replacement(&self, old: Arc<Handle>) -> io::Result<()> {
        self.disk.sync_dir(disk::parent(&self.path)).inspect_err(|_| std::mem::forget(old))
    }

    fn keep_spare_room(&self) {
        let dir = disk::parent(&self.path);
        if let Err(error) = self.disk.keep_spare_room(dir) {
            warn!(dir = %dir.display(), %error, "cannot allocate the emergency reserve for a full disk");
        }
    }
}

/// Does work on the state again and again. A panic of it, which may come of a damaged page, raises the alarm.
fn start_periodic(
    store: &Arc<Store>,
    name: &str,
    trigger: Arc<Trigger>,
    interval: Duration,
    work: impl Fn(&Store) + Send + 'static,
) -> io::Result<PeriodicWork> {
    let (store, of_panic) = (store.clone(), store.clone());
    let panicked = move |message| of_panic.alarm.raise(Corruption::new(&of_panic.path, Place::File, message));
    PeriodicWork::start(name, trigger, interval, move || work(&store), panicked)
}

/// Does work on a database. It asserts what no file that it wrote can violate: a panic is damage.
fn caught<T, E: From<StateError>>(work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        Err(StateError::database(redb::Error::Corrupted(panic_message(&*panic))).into())
    })
}
