//! Selects where a node keeps its metadata, log and state: in its data directory, or in memory. The two
//! differ only in their implementation of [`Disk`].
//!
//! An in-memory node still keeps a few files in its data directory, such as its lock, its secret key, its
//! ticket, and the [`Record`] of its earlier runs.
//!
//! # Invariants
//!
//! - An in-memory node never changes the metadata, log or state that an on-disk node has stored in the same
//!   directory.
//! - A node may reuse an ID that has been in a cluster with other members only if it still has that ID's Raft
//!   log and votes.

mod record;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aspen_model::NodeId;
use aspen_raft::RaftHandle;
use aspen_store::files::disk::{Disk, MemoryDisk, RealDisk};
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_store::state::disk_space::Probe;
use bytesize::ByteSize;
use openraft::async_runtime::WatchReceiver;

use self::record::{RECORD_FILE, Record};
use super::data_dir::DataDirError;
use crate::config::{Config, Storage};
use crate::memory;
use crate::os::statvfs;

/// The pause between two reads of the process's memory limit. The limit is read repeatedly, because an
/// operator can raise it while the node runs, and restarting an in-memory node to apply it would lose the
/// data.
const LIMIT_CHECK_INTERVAL_MS: u64 = 1_000;

/// Why a node cannot start with its `storage` setting, which selects disk or memory.
#[derive(Debug, thiserror::Error)]
pub enum MediumError {
    /// The file `in-memory`, which records the node's earlier runs in memory, cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The metadata that an earlier on-disk run left in the data directory cannot be read.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The node must not reuse its ID: it ran in memory in a cluster with other members, and lost its Raft
    /// log and votes when it exited.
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
    /// The node is configured to run in memory, but would reuse the ID of an earlier on-disk run that had
    /// peers. It would then run without that ID's Raft log and votes, which are in the data directory.
    #[error(
        "{} holds the log and the votes of node {node_id}, which has peers. With storage = \"memory\" it would run without them, so it must not start under this ID. Start it with storage = \"redb\", or run `aspen member remove {node_id}` and `aspen ticket new` on another member and start this node with `--join TICKET` and without node_id. Nothing was changed",
        dir.display()
    )]
    OnDisk {
        /// The ID of the node whose log and votes are in the data directory.
        node_id: NodeId,
        /// The data directory.
        dir: PathBuf,
    },
}

impl MediumError {
    /// Whether this error is a deliberate refusal to start, which will recur until the operator acts.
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
    /// Creates the medium that the `storage` setting selects.
    pub(super) fn new(config: &Config) -> Self {
        match config.storage {
            Storage::Redb => Self::DataDir,
            Storage::Memory => {
                Self::Memory(Arc::new(MemoryDisk::new(memory::capacity_bytes(config.memory_limit_bytes, 0))))
            }
        }
    }

    /// Checks that the node may start with this storage (disk or memory), and then records in `dir` whether
    /// this run is in memory. `dir` is the locked data directory. This function blocks.
    ///
    /// The check fails if the node would reuse a node ID whose earlier Raft votes it no longer has. `joins`
    /// says whether the node has a join ticket, with which it gets a new ID.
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
        // A node with neither `node_id` nor a join ticket also counts as reusing its former ID. It would
        // otherwise bootstrap a second cluster at its old address.
        let is_reused = |node_id: &NodeId| config.node_id.map_or(!joins, |given| given == *node_id);

        // Decide whether the data on disk has the node's latest Raft votes. The data is treated as outdated
        // if it is from a single-node cluster, and the same ID also ran in memory with other members. That
        // in-memory run may be the more recent one.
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

    /// Returns the file system, real or in-memory, that holds the node's metadata, log and state.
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

    /// Returns a function that measures the free space for the node's files: on the file system of `dir`, or
    /// in memory.
    pub(super) fn probe(&self, dir: &Path) -> Probe {
        match self.clone() {
            Self::DataDir => statvfs::probe(dir),
            Self::Memory(disk) => Box::new(move || Ok(disk.room())),
        }
    }
}

/// The background task of an in-memory node. It keeps adjusting the capacity of `disk` to the process's
/// memory limit. Once the cluster has other members, it also records the node's ID in the data directory, and
/// fails if it cannot.
pub(super) async fn watch(
    disk: Arc<MemoryDisk>,
    raft: RaftHandle,
    node_id: NodeId,
    dir: PathBuf,
    memory_limit_bytes: Option<u64>,
) -> Result<(), anyhow::Error> {
    tokio::try_join!(follow_limit(disk, memory_limit_bytes), record_membership(raft, node_id, dir)).map(drop)
}

async fn follow_limit(disk: Arc<MemoryDisk>, memory_limit_bytes: Option<u64>) -> Result<(), anyhow::Error> {
    loop {
        tokio::time::sleep(Duration::from_millis(LIMIT_CHECK_INTERVAL_MS)).await;
        let held_bytes = disk.held_bytes();
        let capacity = move || memory::capacity_bytes(memory_limit_bytes, held_bytes);
        disk.set_capacity(tokio::task::spawn_blocking(capacity).await?);
    }
}

/// Waits until the cluster has other members, and then records this in-memory node's ID in the data
/// directory. The record keeps the node from restarting under that ID after it has lost its Raft votes.
///
/// If the node is killed before the record is durable, the other members still refuse it, as they refuse any
/// node that has lost its disk.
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

/// Refuses offline tools such as `verify`, `repair` and `recover` for an in-memory node that has no data on
/// disk. Otherwise returns `locked`, the result of locking the data directory, unchanged.
///
/// For a running in-memory node, the refusal also replaces the "directory in use" error, so that the operator
/// is not told to stop that node. The data directory must be the working directory, and `name` is its path
/// for the error message.
#[cfg(feature = "offline-commands")]
pub(super) fn refuse_offline_tools<T>(
    locked: Result<T, DataDirError>,
    name: &Path,
) -> Result<T, DataDirError> {
    let has_nothing_to_check = match &locked {
        Ok(_) => !Path::new(aspen_store::files::disk::METADATA_FILE).exists(),
        Err(error) => matches!(error, DataDirError::InUse { .. }),
    };
    if has_nothing_to_check && Record::read(Path::new(".")).is_ok_and(|record| record.is_in_memory) {
        return Err(DataDirError::InMemory { path: name.to_owned() });
    }
    locked
}
