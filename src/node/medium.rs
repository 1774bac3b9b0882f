//! Where a node keeps its metadata, log and state: in its data directory, or in memory. The two differ only in their
//! implementation of [`Disk`].
//!
//! An in-memory node still uses its data directory for its lock, its secret key, its ticket and its [`Record`].
//!
//! # Invariants
//! - An in-memory node never changes what a node on disk has stored in the same directory.
//! - If a node ID was ever in a cluster with other members, a node never starts under that ID without the ID's log and votes.

mod record;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_raft::RaftHandle;
use aspen_store::files::disk::{Disk, METADATA_FILE, MemoryDisk, RealDisk};
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_store::state::disk_space::Probe;
use bytesize::ByteSize;
use openraft::async_runtime::WatchReceiver;
use tokio_util::sync::CancellationToken;

use self::record::{RECORD_FILE, Record};
use super::data_dir::DataDirError;
use crate::config::{Config, Storage};
use crate::memory;
use crate::os::statvfs;

/// The pause between two reads of the process's memory limit. The limit is read repeatedly, because an operator can raise it
/// while the node runs, and restarting an in-memory node to apply it would lose the data.
const LIMIT_CHECK_INTERVAL_MS: u64 = 1_000;

/// Why a node cannot start with its `storage`.
#[derive(Debug, thiserror::Error)]
pub enum MediumError {
    /// The file `in-memory`, which records the node's earlier runs in memory, cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The metadata of an earlier start on disk cannot be read.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The node ran in memory as a member of a larger cluster, and has lost its log and votes.
    #[error(
        "node {node_id} ran with storage = \"memory\" in a cluster with other members, and has lost its log and its votes, so it must not start under this ID again. Run `aspen member remove {node_id}` and `aspen ticket new` on another member, then start this node with `--join TICKET` and without node_id. If that cluster no longer exists, delete {} instead",
        record.display()
    )]
    Forgotten {
        /// The ID under which the node ran in memory.
        node_id: NodeId,
        /// The file that records that this ID ran in memory.
        record: PathBuf,
    },
    /// The node is configured to run in memory, but the data directory has its log and votes from a run on disk.
    #[error(
        "{} holds the log and the votes of node {node_id}, which has peers. With storage = \"memory\" it would run without them, so it must not start under this ID. Start it with storage = \"redb\", or run `aspen member remove {node_id}` and `aspen ticket new` on another member and start this node with `--join TICKET` and without node_id. Nothing was changed",
        dir.display()
    )]
    OnDisk {
        /// The node whose data it is.
        node_id: NodeId,
        /// The data directory.
        dir: PathBuf,
    },
}

impl MediumError {
    /// Whether another start would be refused too, until the operator acts.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Forgotten { .. } | Self::OnDisk { .. })
    }
}

/// Where a node's files are kept: on disk, or in memory.
#[derive(Clone, Debug)]
pub(super) enum Medium {
    DataDir,
    Memory(Arc<MemoryDisk>),
}

impl Medium {
    /// Makes the medium that the settings name.
    pub(super) fn new(storage: Storage) -> Self {
        match storage {
            Storage::Redb => Self::DataDir,
            Storage::Memory => Self::Memory(Arc::new(MemoryDisk::new(memory::capacity_bytes(0)))),
        }
    }

    /// Refuses to start under a node ID whose earlier votes are not on this medium. Then records in the locked data directory
    /// whether this start is in memory. `joins` says whether the node has a join ticket, with which it gets a new ID. This
    /// function blocks.
    pub(super) fn claim(&self, config: &Config, dir: &Path, joins: bool) -> Result<(), MediumError> {
        self.check(config, dir, joins)?;
        let before = Record::read(dir)?;
        let is_in_memory = matches!(self, Self::Memory(_));
        let record = Record { is_in_memory, ..before.clone() };
        if record != before {
            record.write(dir)?;
        }
        if let Self::Memory(disk) = self {
            tracing::warn!(
                "storage is \"memory\": this node loses all data and its votes when it exits. It can use {} for its log, state and snapshots",
                ByteSize(disk.room().total_bytes)
            );
        }
        Ok(())
    }

    /// Runs the checks of [`Medium::claim`], and changes nothing.
    pub(super) fn check(&self, config: &Config, dir: &Path, joins: bool) -> Result<(), MediumError> {
        let before = Record::read(dir)?;
        let is_in_memory = matches!(self, Self::Memory(_));
        let needs_stored = is_in_memory || !before.former_ids.is_empty();
        let stored = if needs_stored { Metadata::read_only(dir)? } else { None };
        // A node with neither `node_id` nor a join ticket also counts as reusing its former ID. It would otherwise bootstrap a
        // second cluster at its old address.
        let is_reused = |node_id: &NodeId| config.node_id.map_or(!joins, |given| given == *node_id);

        // Data on disk does not prove that the node has its votes, if it is from a cluster of one and the same ID also ran in
        // memory with other members. The run in memory may be the more recent one.
        let is_current = |stored: &Metadata| {
            let is_older = stored.peers().is_empty() && before.former_ids.contains(&stored.node_id());
            stored.cluster_id().is_some() && !is_older
        };
        let has_its_votes = !is_in_memory && stored.as_ref().is_some_and(is_current);
        if let Some(node_id) = before.former_ids.iter().copied().rfind(is_reused).filter(|_| !has_its_votes) {
            return Err(MediumError::Forgotten { node_id, record: dir.join(RECORD_FILE) });
        }
        if let Some(stored) = stored.filter(|stored| is_in_memory && stored.is_named()) {
            let node_id = stored.node_id();
            if !stored.peers().is_empty() && is_reused(&node_id) {
                return Err(MediumError::OnDisk { node_id, dir: dir.to_owned() });
            }
            tracing::warn!(
                "{} holds data that node {node_id} stored with storage = \"redb\". With storage = \"memory\" that data is neither served nor changed; switch back to serve it again",
                dir.display()
            );
        }
        Ok(())
    }

    /// The file system for metadata, log and state.
    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        match self {
            Self::DataDir => Arc::new(RealDisk),
            Self::Memory(disk) => disk.clone(),
        }
    }

    /// Whether a file or a directory exists at `path` on this medium.
    pub(super) fn holds(&self, path: &Path) -> bool {
        self.disk().exists(path).unwrap_or(false)
    }

    /// Returns a function that measures the medium's free space.
    pub(super) fn probe(&self, dir: &Path) -> Probe {
        match self.clone() {
            Self::DataDir => statvfs::probe(dir),
            Self::Memory(disk) => Box::new(move || Ok(disk.room())),
        }
    }
}

/// The background task of an in-memory node, which runs until `stop`. It adjusts the in-memory disk's capacity to the memory
/// limit. Once the cluster has other members, it records the node's ID in the data directory, and fails if that record cannot be
/// written.
pub(super) async fn watch(
    disk: Arc<MemoryDisk>,
    raft: RaftHandle,
    node_id: NodeId,
    dir: PathBuf,
    stop: CancellationToken,
) -> Result<(), anyhow::Error> {
    let both = async { tokio::try_join!(follow_limit(disk), record_membership(raft, node_id, dir)) };
    stop.run_until_cancelled(both).await.transpose().map(drop)
}

async fn follow_limit(disk: Arc<MemoryDisk>) -> Result<(), anyhow::Error> {
    loop {
        tokio::time::sleep(Duration::from_millis(LIMIT_CHECK_INTERVAL_MS)).await;
        let held_bytes = disk.held_bytes();
        disk.set_capacity(tokio::task::spawn_blocking(move || memory::capacity_bytes(held_bytes)).await?);
    }
}

/// Once the cluster has other members, records the node's ID in the data directory, so that the node cannot restart under that
/// ID without its votes. If the node is killed before the record is durable, the other members still refuse it, as they refuse
/// any node that has lost its disk.
async fn record_membership(raft: RaftHandle, node_id: NodeId, dir: PathBuf) -> Result<(), anyhow::Error> {
    let mut metrics = raft.server_metrics();
    while !metrics.borrow_watched().membership_config.nodes().any(|(member, _)| *member != node_id) {
        if metrics.changed().await.is_err() {
            // Raft has stopped. `RaftActor` reports that failure.
            return Ok(());
        }
    }
    let add = move || {
        let mut record = Record::read(&dir)?;
        record.former_ids.insert(node_id);
        record.write(&dir)
    };
    Ok(tokio::task::spawn_blocking(add).await??)
}

/// Refuses `verify`, `repair` and `recover` for an in-memory node, which has no data on disk. Otherwise it returns `locked`, the
/// result of locking the data directory. The refusal also replaces an error that the directory is in use, so that the operator
/// is not told to stop the node. The data directory must be the working directory, and `name` is its path for the message.
pub(super) fn refuse_offline_tools<T>(
    locked: Result<T, DataDirError>,
    name: &Path,
) -> Result<T, DataDirError> {
    let has_nothing_to_check = match &locked {
        Ok(_) => !Path::new(METADATA_FILE).exists(),
        Err(error) => matches!(error, DataDirError::InUse { .. }),
    };
    if has_nothing_to_check && Record::read(Path::new(".")).is_ok_and(|record| record.is_in_memory) {
        return Err(DataDirError::InMemory { path: name.to_owned() });
    }
    locked
}
