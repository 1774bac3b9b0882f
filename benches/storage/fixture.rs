//! Stores and entries to measure with.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{NodeId, Request};
use aspen_store::StorageOptions;
use aspen_store::files::durability::watermarks::Watermarks;
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::state::{StateMachine, store};
use aspen_store::types::{Entry, LogId, TypeConfig};
use aspen_store::wal::{DiskLog, LOG_DIR};
use bytes::Bytes;
use futures::stream;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderId;
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;

/// Bytes of every value.
pub const VALUE_BYTES: usize = 256;

/// A directory on the disk that holds the build.
pub fn directory() -> TempDir {
    TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// An empty log.
pub fn log(dir: &TempDir, watermarks: Arc<Watermarks>) -> DiskLog {
    DiskLog::open(&dir.path().join(LOG_DIR), watermarks).unwrap()
}

/// An empty state.
pub fn state(dir: &TempDir, watermarks: Arc<Watermarks>) -> StateMachine {
    store::open(dir.path(), StorageOptions::default(), watermarks).unwrap()
}

/// A log that is always on disk as far as the state is.
pub fn log_elsewhere() -> Arc<Watermarks> {
    let watermarks = Arc::new(Watermarks::default());
    watermarks.set_flushed(Some(u64::MAX - 1));
    watermarks
}

/// The id of the entry at `index`.
pub fn log_id(index: u64) -> LogId {
    LogId::new(openraft::alias::LeaderIdOf::<TypeConfig>::new(1, NodeId(1)), index)
}

/// The entry at `index`, with a command.
pub fn entry(index: u64, command: &Request) -> Entry {
    Entry::new(log_id(index), EntryPayload::Normal(encode_request(command).unwrap()))
}

/// A put of key number `key`. Numbers that follow each other are far apart in the order of keys.
pub fn put(key: u64) -> Request {
    let name = format!("key-{:016x}", key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut value = vec![0; VALUE_BYTES];
    value[..8].copy_from_slice(&key.to_le_bytes());
    Request::put(name, Bytes::from(value))
}

/// Appends, and waits until it is on disk.
pub async fn append(log: &mut DiskLog, entries: Vec<Entry>) {
    let (sender, flushed) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await.unwrap();
    flushed.await.unwrap().unwrap();
}

/// Applies in one batch.
pub async fn apply(state: &mut StateMachine, entries: Vec<Entry>) {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    state.apply(stream::iter(entries)).await.unwrap();
}

/// Processor time of all threads of this process.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap()
}
