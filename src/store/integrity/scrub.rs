//! The scrub, which slowly verifies everything on disk while the node runs.
//!
//! A pass verifies the log's records, the blocks of the state's file, the state's rows, and the chunks of the
//! current snapshot. Both blocks and rows are checked, because redb serves rows from its own cache. The row
//! check shows that redb's data is intact, and the block check shows that the disk holds the same bytes.
//! Before reading, the scrub evicts the data from the system's page cache, so that the read goes to the disk.
//!
//! The scrub cannot bypass the disk's own cache, and skips unused pages. Corruption of the log or the state
//! raises the corruption alarm, which stops the node. A corrupt snapshot does not stop the node, but is
//! rebuilt from the state.
//!
//! # Invariants
//!
//! A step reads at most `SCRUB_STEP_MAX_BYTES` plus one log write, row or snapshot chunk. Its read
//! transaction lasts at most `SCRUB_STEP_MAX_MS`, plus the time for one row and for a recount. The recount
//! scans the step's rows a second time, backwards, to check their number.

use std::io::BufReader;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use metrics::{counter, gauge};

use crate::copies::snapshot::format::SnapshotCheck;
use crate::copies::snapshot::{SnapshotBytes, SnapshotData, SnapshotError};
use crate::files::background::throttle::Throttle;
use crate::files::corruption::StorageFault;
use crate::limits::SCRUB_STEP_MAX_BYTES;
use crate::mvcc::table::Table;
use crate::state::disk_space::Space;
use crate::state::store::{OpenStore, TableScrub};
use crate::state::{self, StateMachine};
use crate::types::SnapshotMeta;
use crate::wal::{DiskLog, LogScrub, ScrubPosition};

/// Checks a log and a state on disk for corruption. Clones share both.
#[derive(Clone)]
pub struct Scrubber {
    log: LogScrub,
    state: Arc<OpenStore>,
    space: Arc<Space>,
}

/// One pass of the scrub over all files, which advances in steps.
pub struct Pass {
    stage: Stage,
    started: Instant,
    tally: Tally,
    throttle: Throttle,
}

/// Counts what one scrub pass has verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The total number of log entries, state rows and snapshot chunks that were verified.
    pub records: u64,
    /// Blocks of the state's file that were compared with their checksums.
    pub blocks: u64,
    /// Bytes that were verified, whether they came from the disk or from memory.
    pub bytes: u64,
    /// Corrupt snapshots that were found, each of which starts a rebuild.
    pub snapshots_damaged: u64,
}

enum Stage {
    Log { from: ScrubPosition },
    StateBlocks { from: u64 },
    StateRows(TableScrub),
    Snapshot(Box<CurrentSnapshot>),
    Done,
}

struct CurrentSnapshot {
    meta: SnapshotMeta,
    data: SnapshotData,
    check: SnapshotCheck<BufReader<SnapshotBytes>>,
}

impl Scrubber {
    /// A scrubber for this log and this state.
    pub fn new(log: &DiskLog, state: &StateMachine) -> Self {
        Self { log: log.scrub(), state: state.on_disk(), space: state.space() }
    }

    /// Waits until the log or the state reports corruption or a disk failure, and returns that fault. It may
    /// be found by an ordinary read or write, or by a scrub pass.
    pub async fn damage(&self) -> StorageFault {
        tokio::select! {
            damage = self.log.alarm().raised() => damage,
            damage = self.state.alarm().raised() => damage,
        }
    }

    /// Returns a new scrub pass, positioned at the start of the log. Nothing is verified until the caller
    /// passes it to `step`.
    pub fn begin(&self) -> Pass {
        Pass {
            stage: Stage::Log { from: ScrubPosition::START },
            started: Instant::now(),
            tally: Tally::default(),
            throttle: self.state.throttle().unhurried(),
        }
    }

    /// Does the next step of a scrub pass. Returns the number of bytes read, or `None` when the pass is
    /// complete. It blocks on the disk, and may then sleep so that it does not hold up the Raft log's syncs.
    ///
    /// # Errors
    ///
    /// The first corruption or disk failure that is found in the log or the state. [`Self::damage`] returns
    /// it too.
    pub fn step(&self, pass: &mut Pass) -> Result<Option<u64>, StorageFault> {
        let before = pass.tally;
        pass.throttle.begin_step();
        pass.stage = match std::mem::replace(&mut pass.stage, Stage::Done) {
            Stage::Log { from } => {
                let done = self.log.writes(from)?;
                pass.tally.add(done.entries, 0, done.bytes);
                done.next.map_or(Stage::StateBlocks { from: 0 }, |from| Stage::Log { from })
            }
            Stage::StateBlocks { from } => {
                let done = self.state.file().scrub(from, SCRUB_STEP_MAX_BYTES)?;
                pass.tally.add(0, done.compared, done.bytes);
                let rows = Stage::StateRows(TableScrub::begin(Table::ALL[0]));
                done.next.map_or(rows, |from| Stage::StateBlocks { from })
            }
            Stage::StateRows(rows) => {
                let following = Table::from_id(rows.table().id() + 1);
                let done = self.state.scrub_rows(rows)?;
                pass.tally.add(done.records, 0, done.bytes);
                match done.next.or(following.map(TableScrub::begin)) {
                    Some(rows) => Stage::StateRows(rows),
                    None => self.begin_snapshot(&mut pass.tally),
                }
            }
            Stage::Snapshot(snapshot) => self.snapshot_step(snapshot, &mut pass.tally),
            Stage::Done => {
                pass.publish();
                return Ok(None);
            }
        };
        counter!("aspen_scrub_records_total").increment(pass.tally.records - before.records);
        counter!("aspen_scrub_bytes_total").increment(pass.tally.bytes - before.bytes);
        pass.throttle.end_step();
        Ok(Some(pass.tally.bytes - before.bytes))
    }

    fn begin_snapshot(&self, tally: &mut Tally) -> Stage {
        let Some((meta, data)) = self.state.snapshots().current() else { return Stage::Done };
        data.evict_cached();
        match SnapshotCheck::begin(BufReader::new(data.reader())) {
            Ok(check) => Stage::Snapshot(Box::new(CurrentSnapshot { meta, data, check })),
            Err(error) => self.rebuild_corrupt_snapshot(&meta, &data, &error, tally),
        }
    }

    fn snapshot_step(&self, mut snapshot: Box<CurrentSnapshot>, tally: &mut Tally) -> Stage {
        match snapshot.check.next_chunk(|_, _, _| Ok(())) {
            Ok(Some(bytes)) => {
                tally.add(1, 0, bytes as u64);
                Stage::Snapshot(snapshot)
            }
            Ok(None) => Stage::Done,
            Err(error) => self.rebuild_corrupt_snapshot(&snapshot.meta, &snapshot.data, &error, tally),
        }
    }

    fn rebuild_corrupt_snapshot(
        &self,
        meta: &SnapshotMeta,
        data: &SnapshotData,
        problem: &SnapshotError,
        tally: &mut Tally,
    ) -> Stage {
        tally.snapshots_damaged += 1;
        state::rebuild_corrupt_snapshot(&self.state, &self.space, meta, data, problem);
        Stage::Done
    }
}

impl Pass {
    /// The numbers of records, blocks and bytes that this scrub pass has verified so far.
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// The time since this pass began, including its pauses.
    pub fn duration(&self) -> Duration {
        self.started.elapsed()
    }

    fn publish(&self) {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        gauge!("aspen_scrub_last_pass_timestamp_seconds").set(since_epoch.as_secs_f64());
        gauge!("aspen_scrub_last_pass_seconds").set(self.duration().as_secs_f64());
        counter!("aspen_scrub_passes_total").increment(1);
    }
}

impl Tally {
    fn add(&mut self, records: u64, blocks: u64, bytes: u64) {
        self.records += records;
        self.blocks += blocks;
        self.bytes += bytes;
    }
}

#[cfg(test)]
mod tests;
