//! Stores the replicated state: layers of recent changes in memory, the last checkpoint in `state.redb`, and
//! snapshots in `snapshots/`.
//!
//! Log entries are applied in memory, and periodic checkpoints write their changes to disk. After a crash,
//! the entries since the last checkpoint are applied again from the log. A snapshot from a peer is built into
//! a new database, which replaces the old one by a rename.
//!
//! # Invariants
//!
//! - A checkpoint never includes an entry that is not yet flushed to the log.
//! - One thread at a time applies entries, and one at a time writes to `state.redb`. A checkpoint takes the
//!   applying thread's lock only to exchange tables in memory.
//! - A crash at any point leaves the old or the new state intact.

mod backlog;
mod backup;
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
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use aspen_model::{ClusterVersion, KvError, RangeRequest, RangeResponse, Revision};
pub(crate) use rebuild::Rebuild;
pub(crate) use scrub::TableScrub;
use tracing::{error, warn};
pub use views::View;
use views::Views;

use self::checkpoint::{CHECKPOINT_LOG_WAIT_MS, Checkpointer};
pub(crate) use self::defrag::SHRUNK_STATE_FILE;
pub use self::defrag::{DefragError, Defragmented};
use self::file::{Handle, content_error, create_empty, open_existing, remove_leftover};
pub use self::install::Preparation;
use self::new_database::NewDatabase;
pub(crate) use self::read_pool::ReadPriority;
use self::read_pool::Reads;
pub use self::snapshots::keeps_snapshot_for_repair;
use super::StateMachine;
use super::cluster_clock::ClusterClock;
use super::disk_space::Space;
use crate::apply::batch::{self, AppliedBatch, BatchEntry, PublishedSummary, StateSummary};
use crate::apply::lease_clock::LeaseClock;
use crate::copies::snapshot::files::SnapshotDir;
use crate::files::background::periodic::{PeriodicWork, Trigger};
use crate::files::background::throttle::{Sizes, Throttle};
use crate::files::corruption::{CorruptionAlarm, FaultLocation, StorageFault};
use crate::files::disk::{self, Disk, RealDisk};
use crate::files::durability::fsync_monitor::SyncedFile;
use crate::files::durability::watermarks::Watermarks;
use crate::mutex::lock_anyway;
use crate::mvcc::auth::AuthView;
use crate::mvcc::error::StateError;
use crate::mvcc::head::Revisions;
use crate::mvcc::listing::Censuses;
use crate::mvcc::tables::{RowCache, TableWriter, Tables};
use crate::mvcc::{admissions, head};
use crate::runtime::panic_message;
use crate::types::{Applied, LogId, StoredMembership};
use crate::{StorageError, StorageOptions};

/// The most log entries in a batch that is applied directly in an async task, rather than on a blocking
/// thread. Applying that many takes less than a millisecond.
const IN_TASK_MAX_ENTRIES: usize = 256;

/// The interval between checks for whether the state's file needs defragmenting, because it is far larger
/// than its content.
const DEFRAG_CHECK_INTERVAL_MS: u64 = 10 * 60 * 1_000;

/// The largest state file that is verified completely when it is opened. A disk reads about 100 MB of
/// scattered pages per second, and a node's start must not take many seconds. A larger file is opened at its
/// last commit without that check, and is verified while the node runs.
const STATE_CHECK_AT_OPEN_MAX_BYTES: u64 = 256 * 1024 * 1024;

/// The name of the state's file in a data directory. Must stay stable.
pub const STATE_FILE: &str = "state.redb";
pub(crate) const NEW_STATE_FILE: &str = "state.redb.new";
pub const SNAPSHOT_DIR: &str = "snapshots";

/// Opens the state in a data directory, or creates an empty state. No other process may use the directory.
///
/// # Errors
///
/// If the directory cannot be used, or holds a state that is corrupt, in a newer format, or not Aspen's.
pub fn open(
    dir: &Path,
    options: StorageOptions,
    watermarks: Arc<Watermarks>,
) -> Result<StateMachine, StorageError> {
    open_on(Arc::new(RealDisk), dir, options, watermarks)
}

/// Like [`open`], but on the given disk.
///
/// # Errors
/// See [`open`].
pub fn open_on(
    disk: Arc<dyn Disk>,
    dir: &Path,
    options: StorageOptions,
    watermarks: Arc<Watermarks>,
) -> Result<StateMachine, StorageError> {
    OpenStore::open(disk, dir, options, watermarks, STATE_CHECK_AT_OPEN_MAX_BYTES).map(StateMachine::new)
}

/// Creates a state machine with an empty state on a simulated, in-memory disk. The data is lost when the
/// state machine is dropped.
#[cfg(any(test, feature = "simulated-disk"))]
pub fn in_memory(watermarks: Arc<Watermarks>) -> StateMachine {
    let dir = Path::new("/node");
    let disk = crate::files::disk::SimulatedDisk::new(dir, 0);
    open_on(disk.mount(), dir, StorageOptions::default(), watermarks).expect("the disk is empty and works")
}

/// Opens a state of any size the way a large state is opened: without verifying the whole file first.
#[cfg(test)]
pub(crate) fn open_unchecked(
    dir: &Path,
    options: StorageOptions,
    watermarks: Arc<Watermarks>,
) -> Result<StateMachine, StorageError> {
    OpenStore::open(Arc::new(RealDisk), dir, options, watermarks, 0).map(StateMachine::new)
}

/// The store, together with its background threads. Dropping this value stops the threads and closes the
/// store.
#[derive(derive_more::Deref)]
pub(crate) struct OpenStore {
    // The threads for checkpoints and defragmentation. Both stop before the store is closed.
    saver: Option<PeriodicWork>,
    defragmenter: Option<PeriodicWork>,
    #[deref]
    store: Arc<Store>,
    /// The queue of short reads, which never wait behind those of `scans`.
    lookups: Reads,
    scans: Reads,
}

/// Stores the replicated state: its tables in memory, its database file, and its snapshot files.
pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub(super) options: StorageOptions,
    watermarks: Arc<Watermarks>,
    alarm: CorruptionAlarm,
    snapshots: Arc<SnapshotDir>,
    summary: PublishedSummary,
    leases: Arc<LeaseClock>,
    pub(super) clock: ClusterClock,
    pub(super) is_outvoted: AtomicBool,
    /// An in-memory copy of the admitted nodes, join tickets, users and roles, so that handshakes and
    /// authorization never wait for the disk. The `OnceLock` caches the cluster version that is stored in the
    /// copy, because every write needs that version.
    admissions: RwLock<(AuthView, OnceLock<ClusterVersion>)>,
    /// Held for writing while a batch that may change permissions is published. So a reader that has seen the
    /// batch's keys finds its auth revision too, and can tell that it must check its caller again.
    pub(super) auth_publication: RwLock<()>,
    sizes: Arc<Sizes>,
    space: RwLock<Arc<Space>>,
    /// Wakes the checkpoint thread before its interval ends, for example when many changes are only in
    /// memory.
    trigger: Arc<Trigger>,
    /// The state's open database file. Installing a snapshot or defragmenting replaces it.
    handle: RwLock<Arc<Handle>>,
    /// The tables that readers see, as of the last applied batch of log entries. The `OnceLock` caches the
    /// tables' current and compacted revisions, once a reader has loaded them.
    tables: RwLock<(Tables, OnceLock<Revisions>)>,
    views: Views,
    /// Held while readers' views are switched to the newest tables. Without it, a concurrent switch could set
    /// a view back to older tables. Lock order: after `checkpointer`, before `writer`.
    moving_views: Mutex<()>,
    censuses: Censuses,
    row_cache: Arc<RowCache>,
    /// The writer of the tables, which is locked while log entries are applied. `tables` and `summary`, which
    /// readers see, change only under this lock.
    writer: Mutex<TableWriter>,
    /// Held while the state's file is written or replaced. Lock order: before `writer`.
    checkpointer: Mutex<Checkpointer>,
    /// Held while Raft's snapshot is created, whether by writing a snapshot file or by letting a checkpoint
    /// serve as the snapshot. Lock order: before `checkpointer`.
    snapshotting: Mutex<()>,
    /// The database that is being built from a peer's snapshot, if any. The lock is held while that
    /// database's file is changed or renamed. Lock order: before `checkpointer`.
    installing: Mutex<Option<NewDatabase>>,
    /// Held during a defragmentation, so that only one runs at a time.
    shrinking: Mutex<()>,
    defrag_check: Mutex<defrag::LastCheck>,
    /// Set when the store is about to be closed.
    closing: AtomicBool,
}

impl OpenStore {
    /// Opens the state. A file of up to `whole_check_max_bytes` is verified completely.
    fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: StorageOptions,
        watermarks: Arc<Watermarks>,
        whole_check_max_bytes: u64,
    ) -> Result<Self, StorageError> {
        let store = Arc::new(Store::open(disk, dir, options, watermarks, whole_check_max_bytes)?);
        store.file_bytes().map_err(StorageError::io("get the size of", &store.path))?;
        store.allocate_emergency_reserve();
        catch_panic(|| store.sweep_if_due())
            .map_err(|error| content_error(&store.path, &store.handle().file, error))?;
        let save = |store: &Store| {
            match store.checkpoint_within(Duration::from_millis(CHECKPOINT_LOG_WAIT_MS)) {
                Ok(true) => {}
                Ok(false) => warn!("checkpoint deferred: the log is not yet synced up to the applied index"),
                // The failure has already raised the alarm that makes the node exit, so it is only logged
                // here.
                Err(error) => error!(%error, "checkpoint failed"),
            }
            store.allocate_emergency_reserve();
            store.sweep();
        };
        let interval = options.checkpoint_interval;
        let saver = start_periodic(&store, "state-save", store.trigger.clone(), interval, save)
            .map_err(StorageError::io("start the checkpoint thread for", &store.path))?;
        let interval = Duration::from_millis(DEFRAG_CHECK_INTERVAL_MS);
        let defragmenter =
            start_periodic(&store, "state-shrink", Arc::default(), interval, Store::defragment_if_due)
                .map_err(StorageError::io("start the defragmentation thread for", &store.path))?;
        Ok(Self {
            saver: Some(saver),
            defragmenter: Some(defragmenter),
            store,
            lookups: Reads::default(),
            scans: Reads::default(),
        })
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        self.store.closing.store(true, Ordering::Relaxed);
        drop(self.defragmenter.take());
        drop(self.saver.take());
        // A final checkpoint leaves fewer entries to replay at the next start.
        if let Err(error) = self.store.checkpoint_within(Duration::ZERO) {
            warn!(%error, "the final checkpoint failed; the next start replays the missing entries from the log");
        }
    }
}

impl Store {
    fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: StorageOptions,
        watermarks: Arc<Watermarks>,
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
        // The previous process may have renamed the file without a successful sync, and a power cut would
        // undo that. The file must be durable now, because the log will be purged up to its checkpoint.
        disk.sync_dir(dir).map_err(StorageError::io("sync the data directory", dir))?;
        let alarm = CorruptionAlarm::default();
        let handle = open_existing(&disk, &path, options, &alarm, whole_check_max_bytes)?;
        let read = || -> Result<_, StateError> {
            let tables = Tables::on(handle.tables()?);
            head::load_membership(&tables)?;
            let leases = LeaseClock::default();
            leases.replace(&tables)?;
            Ok((handle.tables()?, StateSummary::load(&tables)?, admissions::copy(&tables)?, Arc::new(leases)))
        };
        let (tables, summary, admissions, leases) =
            catch_panic(read).map_err(|source| content_error(&path, &handle.file, source))?;
        let published = PublishedSummary::default();
        published.set(summary);
        watermarks.set_checkpointed(summary.applied_index);
        handle.file.time_as(SyncedFile::State, watermarks.clone());
        let writer = TableWriter::on(tables).spilling_to(snapshots.spill_area(options.spill_threshold_bytes));
        Ok(Self {
            disk,
            path,
            options,
            watermarks,
            alarm,
            snapshots,
            summary: published,
            clock: ClusterClock::default(),
            is_outvoted: AtomicBool::new(false),
            leases,
            admissions: RwLock::new((
                AuthView::caching(admissions, options.grant_cache_bytes()),
                OnceLock::new(),
            )),
            auth_publication: RwLock::default(),
            sizes: Arc::default(),
            space: RwLock::new(Arc::new(Space::unlimited())),
            trigger: Arc::default(),
            handle: RwLock::new(handle),
            tables: RwLock::new((Tables::from(&writer), OnceLock::new())),
            views: Views::default(),
            moving_views: Mutex::default(),
            censuses: Censuses::default(),
            row_cache: Arc::new(RowCache::new(options.row_cache_bytes(), &writer)),
            writer: Mutex::new(writer),
            checkpointer: Mutex::default(),
            snapshotting: Mutex::default(),
            installing: Mutex::default(),
            shrinking: Mutex::default(),
            defrag_check: Mutex::default(),
            closing: AtomicBool::default(),
        })
    }

    pub(crate) fn snapshots(&self) -> &Arc<SnapshotDir> {
        &self.snapshots
    }

    /// Creates a throttle, which pauses background work between steps so that the work does not delay the
    /// Raft log's syncs. Call it when the work begins.
    pub(crate) fn throttle(&self) -> Throttle {
        Throttle::begin(self.watermarks.clone(), self.sizes.clone()).within(self.space().spare_bytes())
    }

    /// Like `throttle`, but for background work that writes a copy of the state. The state's file grows while
    /// such work runs, so a throttle stops pausing once that growth reaches a fraction of the spare disk
    /// space. The copy needs some of that space too, so the state file's size is subtracted from it first.
    fn throttle_of_copy(&self) -> Throttle {
        self.throttle().within(self.space().spare_bytes().saturating_sub(self.last_file_bytes()))
    }

    /// Gives the store the tracker of free disk space, which limits background work.
    pub(super) fn keep_within(&self, space: Arc<Space>) {
        *self.space.write().unwrap_or_else(PoisonError::into_inner) = space;
    }

    fn space(&self) -> Arc<Space> {
        self.space.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn summary(&self) -> &PublishedSummary {
        &self.summary
    }

    pub(crate) fn position(&self) -> Result<(Option<LogId>, StoredMembership), StateError> {
        self.with_alarm(|| {
            let tables = self.tables();
            Ok((head::load_applied(&tables)?, head::load_membership(&tables)?))
        })
    }

    /// Runs `read` on the newest tables. It may block on the disk.
    pub(crate) fn read_tables<T>(
        &self,
        read: impl FnOnce(&Tables) -> Result<T, StateError>,
    ) -> Result<T, StateError> {
        self.with_alarm(|| read(&self.tables()))
    }

    /// Opens a view of the newest state. In this view, the revisions from `oldest` on stay readable even if
    /// the store compacts them. That guarantee ends after `lifetime`, or earlier if the data that only this
    /// view still needs takes too much memory.
    pub(crate) fn view(&self, oldest: Revision, lifetime: Duration) -> View {
        self.views.open(self.tables(), oldest, Some(tokio::time::Instant::now() + lifetime))
    }

    /// How many bytes of memory readers' views may use to keep outdated versions of the tables. They get what
    /// remains of the memory limit for changes, after subtracting the changes that are not checkpointed yet.
    fn room_for_views(&self, writer: &TableWriter) -> usize {
        self.options.changes_max_bytes().saturating_sub(writer.unsaved_bytes())
    }

    pub(crate) fn leases(&self) -> &Arc<LeaseClock> {
        &self.leases
    }

    /// Bytes of requests applied since the store was opened.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.sizes.applied_bytes.load(Ordering::Relaxed)
    }

    /// Adds `bytes` to the total size of the applied requests.
    pub(crate) fn count_applied(&self, bytes: usize) {
        self.sizes.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Applies log entries from the start of `entries`, at least one but possibly not all. Returns one result
    /// for each applied entry. The call may block on the disk.
    pub(crate) fn apply(&self, entries: &[BatchEntry]) -> Result<Vec<Applied>, StateError> {
        self.with_alarm(|| {
            // Wait for a checkpoint if too many changes are only in memory. Otherwise they would fill the
            // memory while the disk is slow, or their checkpoint would not fit onto a nearly full disk.
            self.make_room()?;
            let mut writer = self.writer();
            let unsaved_bytes = writer.unsaved_bytes();
            let applied = batch::apply_within(&mut writer, entries, self.copy_max_bytes())?;
            if writer.unsaved_bytes() - unsaved_bytes >= self.options.unsaved_wanted_bytes() {
                writer.end_oversized_layer();
            }
            self.finish_batch(&mut writer, entries, applied)
        })
    }

    /// Finishes an applied batch of log entries, and makes it visible to readers. It first updates the lease
    /// timers and `admissions`, the in-memory copy of the nodes, join tickets, users and roles.
    ///
    /// If either update fails, the whole batch is marked as failed, which stops checkpoints. Otherwise a
    /// checkpoint would write entries beyond the applied index that readers see.
    fn finish_batch(
        &self,
        writer: &mut TableWriter,
        entries: &[BatchEntry],
        applied: AppliedBatch,
    ) -> Result<Vec<Applied>, StateError> {
        let may_change_access = entries[..applied.results.len()].iter().any(BatchEntry::may_change_access);
        let admissions = writer.batch(|writer| {
            let admissions = may_change_access.then(|| admissions::copy(writer)).transpose()?;
            self.leases.follow(&applied.leases, writer)?;
            Ok(admissions)
        })?;
        self.publish(writer, applied.summary, admissions);
        Ok(applied.results)
    }

    /// Applies log entries from the start of `entries` without blocking, so that an async task can call it.
    /// Returns one result for each applied entry. It applies none if that would take long, or would have to
    /// wait for the disk or for another thread.
    pub(crate) fn apply_in_task(&self, entries: &[BatchEntry]) -> Result<Vec<Applied>, StateError> {
        let Ok(mut writer) = self.writer.try_lock() else { return Ok(Vec::new()) };
        let copy_max_bytes = self.copy_max_bytes();
        let is_long = entries.len() > IN_TASK_MAX_ENTRIES
            || self.must_checkpoint(&writer, copy_max_bytes)
            || self.views.retained_bytes() > self.room_for_views(&writer);
        if is_long || entries.iter().any(BatchEntry::may_change_access) {
            return Ok(Vec::new());
        }
        self.with_alarm(|| {
            match writer.without_disk(|writer| batch::apply_within(writer, entries, copy_max_bytes)) {
                Err(StateError::NotInMemory) => Ok(Vec::new()),
                applied => self.finish_batch(&mut writer, entries, applied?),
            }
        })
    }

    /// Reads one page of the keys in the requested range. It may block on the disk.
    pub(crate) fn read(
        &self,
        request: &RangeRequest,
    ) -> Result<Result<(Revision, RangeResponse), KvError>, StateError> {
        self.read_tables(|tables| crate::mvcc::listing::read(tables, request))
    }

    /// The in-memory copy of the admitted nodes, join tickets, users and roles.
    pub(crate) fn admissions(&self) -> Tables {
        self.admissions.read().unwrap_or_else(PoisonError::into_inner).0.tables().clone()
    }

    /// The users, roles and clients of that copy, with the roles that were decoded from it.
    pub(crate) fn auth(&self) -> AuthView {
        self.admissions.read().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// The cluster version, read from the in-memory copy in [`Self::admissions`] and then cached.
    pub(crate) fn cluster_version(&self) -> Result<ClusterVersion, StateError> {
        let (copy, known) = &*self.admissions.read().unwrap_or_else(PoisonError::into_inner);
        match known.get() {
            Some(version) => Ok(*version),
            None => admissions::cluster_version(copy.tables()).map(|version| *known.get_or_init(|| version)),
        }
    }

    /// Writes a checkpoint, if the log is flushed up to the applied index. Returns whether the applied state
    /// is now on disk.
    pub(crate) fn checkpoint(&self) -> Result<bool, StateError> {
        self.checkpoint_within(Duration::from_millis(CHECKPOINT_LOG_WAIT_MS))
    }

    /// The size of the state's file at its last measurement.
    pub(crate) fn last_file_bytes(&self) -> u64 {
        self.sizes.file_bytes.load(Ordering::Relaxed)
    }

    #[cfg(any(test, feature = "simulated-disk"))]
    pub(crate) fn digest(&self) -> Result<crate::testing::digest::StateDigest, StateError> {
        crate::testing::digest::digest(&self.tables())
    }

    #[cfg(test)]
    pub(crate) fn dump(&self) -> Vec<crate::mvcc::tables::Row> {
        crate::mvcc::tables::dump(&self.tables()).unwrap()
    }

    #[cfg(test)]
    pub(crate) fn has_discarded(&self) -> bool {
        self.handle().has_discarded().unwrap()
    }

    /// Captures a view of the tables as they are now. Returns a function that reads the range of all keys
    /// from that view when the test calls it later.
    #[cfg(test)]
    pub(crate) fn begin_read_for_test(&self) -> impl FnOnce() -> (Revision, RangeResponse) + use<> {
        let tables = self.tables();
        let request = aspen_model::KeyRange::all().into();
        move || crate::mvcc::listing::read(&tables, &request).unwrap().unwrap()
    }

    /// Simulates a power cut for tests: stops all checkpoints, so that the disk stays as a crash would leave
    /// it.
    #[cfg(test)]
    pub(crate) fn cut_power(&self) {
        self.checkpointer().stop();
    }

    /// Runs `work`. If it finds corruption or a disk failure, raises the alarm that makes the node exit. A
    /// panic counts as corruption of the database.
    fn with_alarm<T>(&self, work: impl FnOnce() -> Result<T, StateError>) -> Result<T, StateError> {
        catch_panic(work).map_err(|error| self.raise_alarm_for(error))
    }

    /// Like [`Self::with_alarm`], but for work that also does I/O on other files, such as a backup. Only
    /// errors of the state itself raise the alarm that makes the node exit.
    fn with_alarm_io<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        catch_panic(work).map_err(|error| match error.downcast::<StateError>() {
            Ok(error) => self.raise_alarm_for(error).into(),
            Err(error) => error,
        })
    }

    /// Raises the alarm that makes the node exit, if `error` means corruption or a disk failure. Returns the
    /// error, with the underlying cause that the state's file has recorded, if any.
    fn raise_alarm_for(&self, error: StateError) -> StateError {
        let error = error.with_cause(&self.handle().file);
        if let Some(damage) = error.damage_in(&self.path) {
            self.alarm.raise(damage);
        }
        error
    }

    fn handle(&self) -> Arc<Handle> {
        self.handle.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the tables as of the last applied batch of log entries.
    fn tables(&self) -> Tables {
        self.tables.read().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Returns the newest tables and their range of readable revisions, for use in an async task. These
    /// tables never block: a read that needs the disk fails with `StateError::NotInMemory`.
    fn tables_in_memory(&self) -> Result<(Tables, Revisions), StateError> {
        let (tables, known) = &*self.tables.read().unwrap_or_else(PoisonError::into_inner);
        let tables = tables.in_memory_with(&self.row_cache);
        let revisions = match known.get() {
            Some(revisions) => *revisions,
            None => head::Head::load(&tables)?.revisions,
        };
        known.get_or_init(|| revisions);
        Ok((tables, revisions))
    }

    /// Locks the table writer. Poisoning is ignored, because a panic under this lock already raises the
    /// corruption alarm, which stops the node.
    fn writer(&self) -> MutexGuard<'_, TableWriter> {
        lock_anyway(&self.writer)
    }

    fn checkpointer(&self) -> MutexGuard<'_, Checkpointer> {
        lock_anyway(&self.checkpointer)
    }

    /// Makes the applied changes visible to readers, and starts a checkpoint early if many changes are only
    /// in memory.
    fn publish(&self, writer: &TableWriter, summary: StateSummary, admissions: Option<Tables>) {
        let lock = || self.auth_publication.write().unwrap_or_else(PoisonError::into_inner);
        let publication = admissions.is_some().then(lock);
        let old = self.publish_tables(writer);
        // Publish `admissions` before the summary, which contains the applied index. A task that has waited
        // for that index reads `admissions` next, and must find them up to date.
        if let Some(admissions) = admissions {
            let copy = AuthView::caching(admissions, self.options.grant_cache_bytes());
            *self.admissions.write().unwrap_or_else(PoisonError::into_inner) = (copy, OnceLock::new());
        }
        self.summary.set(summary);
        drop((publication, old));
        if writer.unsaved_bytes() >= self.options.unsaved_wanted_bytes() {
            self.trigger.fire();
        }
    }

    /// Returns the old tables. They must be dropped outside all locks, because that can be slow: it may free
    /// a layer of changes, or close a database file that was replaced.
    fn publish_tables(&self, writer: &TableWriter) -> Option<Tables> {
        let tables = (!writer.is_partial()).then(|| Tables::from(writer))?;
        let mut published = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        Some(std::mem::replace(&mut *published, (tables, OnceLock::new())).0)
    }

    /// Makes `handle` the state's open database, after its file was renamed over the old state file.
    fn replace_handle(&self, handle: Arc<Handle>) {
        handle.file.time_as(SyncedFile::State, self.watermarks.clone());
        *self.handle.write().unwrap_or_else(PoisonError::into_inner) = handle;
    }

    /// Syncs the data directory, to make durable the rename of a new file over the old state file. `old` is
    /// the handle of that old file. If the sync fails, `old` is leaked instead of closed. Closing would
    /// truncate the old file, and a power cut could still undo the rename and bring that file back.
    fn sync_replacement(&self, old: Arc<Handle>) -> io::Result<()> {
        self.disk.sync_dir(disk::parent(&self.path)).inspect_err(|_| std::mem::forget(old))
    }

    fn allocate_emergency_reserve(&self) {
        let dir = disk::parent(&self.path);
        if let Err(error) = self.disk.allocate_emergency_reserve(dir) {
            warn!(dir = %dir.display(), %error, "cannot allocate the emergency reserve for a full disk");
        }
    }
}

/// Starts a thread that runs `work` at each `interval`, and whenever `trigger` fires. A corrupt page can make
/// `work` panic, so a panic raises the corruption alarm, which makes the node exit.
fn start_periodic(
    store: &Arc<Store>,
    name: &str,
    trigger: Arc<Trigger>,
    interval: Duration,
    work: impl Fn(&Store) + Send + 'static,
) -> io::Result<PeriodicWork> {
    let (store, of_panic) = (store.clone(), store.clone());
    let panicked =
        move |message| of_panic.alarm.raise(StorageFault::new(&of_panic.path, FaultLocation::File, message));
    PeriodicWork::start(name, trigger, interval, move || work(&store), panicked)
}

/// Runs `work`, and converts a panic into a corruption error, because redb's assertions fail on corrupt
/// files.
fn catch_panic<T, E: From<StateError>>(work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        Err(StateError::database(redb::Error::Corrupted(panic_message(&*panic))).into())
    })
}
