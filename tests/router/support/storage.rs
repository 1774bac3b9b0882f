//! The one place where the nodes' stores are opened.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::ClusterVersion;
use aspen_raft::RaftHandle;
use aspen_raft::consensus::read_quorum::ReadQuorum;
use aspen_raft::consensus::start::{self, RaftSettings, Started};
use aspen_raft::consensus::state::ConsensusState;
use aspen_store::StorageOptions;
use aspen_store::copies::snapshot::SnapshotInbox;
use aspen_store::files::durability::watermarks::Watermarks;
use aspen_store::memory::MemorySizes;
use aspen_store::state::{StateMachine, StateReader, store};
use aspen_store::testing::memory_log::MemoryLog;
use aspen_store::types::Entry;
use aspen_store::wal::{DiskLog, DiskLogReader, LOG_DIR};
use openraft::RaftLogReader;
use tempfile::TempDir;

use super::PATIENCE;
use super::network::RouterNetwork;

const OPTIONS: StorageOptions = StorageOptions {
    cache_bytes: 1024 * 1024,
    checkpoint_interval: Duration::from_secs(600),
    unsaved_max_bytes: MemorySizes::LARGEST.unsaved_bytes,
    spill_threshold_bytes: MemorySizes::LARGEST.spill_threshold_bytes,
    watch_events_bytes: MemorySizes::LARGEST.watch_events_bytes,
};

/// Pause between two attempts to open what a stopped node's last tasks still hold.
const REOPEN_INTERVAL: Duration = Duration::from_millis(2);

/// What nodes keep their log and state on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    /// Memory, which is gone when a node stops.
    Memory,
    /// Files, which survive.
    Redb,
}

/// A node's disk, which may outlive the node.
pub enum Disk {
    /// No disk. Once the node has stopped there is nothing to start it from.
    Memory { used: bool },
    /// A directory.
    Redb(TempDir),
}

/// A node that was just started.
pub struct Opened {
    pub raft: RaftHandle,
    pub consensus: Arc<ConsensusState>,
    pub read_quorum: ReadQuorum,
    pub reader: StateReader,
    pub log: LogReader,
    pub inbox: SnapshotInbox,
}

/// Reads a node's log beside Raft.
pub enum LogReader {
    Memory(MemoryLog),
    Redb(DiskLogReader),
}

impl Disk {
    /// A disk with nothing on it.
    pub fn empty(storage: Storage) -> Self {
        match storage {
            Storage::Memory => Self::Memory { used: false },
            Storage::Redb => Self::Redb(TempDir::new().expect("a directory for a test")),
        }
    }

    /// Opens what is on the disk and starts Raft on it, as a program does that supports so much.
    pub async fn start(
        &mut self,
        settings: &RaftSettings,
        network: RouterNetwork,
        supports: ClusterVersion,
    ) -> Opened {
        match self {
            Self::Memory { used } => {
                assert!(!*used, "a node in memory comes back under another id");
                *used = true;
                let watermarks = Arc::new(Watermarks::default());
                let log = MemoryLog::new(watermarks.clone());
                let state = store::in_memory(watermarks).supporting(supports);
                let (reader, inbox, log_reader) =
                    (state.reader(), state.inbox(), LogReader::Memory(log.clone()));
                let started = start::start(settings, network, log, state).await;
                let Started { raft, consensus, read_quorum } = started.expect("Raft starts");
                Opened { raft, consensus, read_quorum, reader, log: log_reader, inbox }
            }
            Self::Redb(dir) => {
                let (log, state) = open_redb(dir).await;
                let state = state.supporting(supports);
                let (reader, inbox, log_reader) =
                    (state.reader(), state.inbox(), LogReader::Redb(log.reader()));
                let started = start::start(settings, network, log, state).await;
                let Started { raft, consensus, read_quorum } = started.expect("Raft starts");
                Opened { raft, consensus, read_quorum, reader, log: log_reader, inbox }
            }
        }
    }
}

async fn open_redb(dir: &TempDir) -> (DiskLog, StateMachine) {
    let until = tokio::time::Instant::now() + PATIENCE;
    loop {
        match try_open_redb(dir) {
            Ok(opened) => return opened,
            Err(error) => assert!(tokio::time::Instant::now() < until, "the stores do not open: {error}"),
        }
        tokio::time::sleep(REOPEN_INTERVAL).await;
    }
}

fn try_open_redb(dir: &TempDir) -> anyhow::Result<(DiskLog, StateMachine)> {
    let watermarks = Arc::new(Watermarks::default());
    let log = DiskLog::open(&dir.path().join(LOG_DIR), watermarks.clone())?;
    let state = store::open(dir.path(), OPTIONS, watermarks)?;
    Ok((log, state))
}

impl LogReader {
    /// All entries.
    pub async fn entries(&self) -> Vec<Entry> {
        let read = match self {
            Self::Memory(log) => log.clone().try_get_log_entries(..).await,
            Self::Redb(log) => log.clone().try_get_log_entries(..).await,
        };
        read.expect("the log can be read")
    }
}
