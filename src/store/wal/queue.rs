//! The queue of changes for the writer of the log.

use std::time::Duration;

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use super::BATCH_MAX_BYTES;
use super::format::{Location, RecordKind, WriteBuffer};
use super::index::LogCatalog;
use super::view::{LogError, Position};
use crate::types::{Entry, LogId, TypeConfig, Vote};

#[cfg(not(madsim))]
use std::sync::mpsc;
#[cfg(madsim)]
use tokio::sync::mpsc;

/// The sending end of the queue. After it is dropped, the writer thread writes the remaining changes and
/// exits.
#[cfg(not(madsim))]
pub(super) type Sender = mpsc::Sender<Queued>;
#[cfg(madsim)]
pub(super) type Sender = mpsc::UnboundedSender<Queued>;

#[cfg(not(madsim))]
type Receiver = mpsc::Receiver<Queued>;
#[cfg(madsim)]
type Receiver = mpsc::UnboundedReceiver<Queued>;

/// How long the log's writer must be idle before it syncs the ID of the last committed entry to disk. If a
/// crash loses that ID, the node learns it again from the leader. The interval is longer in tests, because
/// they count the syncs.
pub(super) const CHORES_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 10 } else { 1 });

/// The error for a closed queue: the log was dropped, so no more changes will arrive.
pub(super) struct LogDropped;

/// How long the writer may wait for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MaxWait {
    /// The writer must not wait, because it has to write a commit marker or prepare a segment.
    None,
    /// The writer waits for up to [`CHORES_INTERVAL`].
    UntilChores,
}

/// The end of the queue from which the log's writer takes batches of changes.
pub(super) struct Changes {
    receiver: Receiver,
    /// A change that was received, but did not fit into the last batch.
    carried: Option<Queued>,
}

/// Creates an empty queue, and returns its sending and receiving ends.
pub(super) fn channel() -> (Sender, Changes) {
    #[cfg(not(madsim))]
    let (sender, receiver) = mpsc::channel();
    #[cfg(madsim)]
    let (sender, receiver) = mpsc::unbounded_channel();
    (sender, Changes { receiver, carried: None })
}

impl Changes {
    /// Returns a batch that consists of `first` and as many of the queued changes as fit into the same write.
    fn batch_after(&mut self, first: Queued) -> Vec<Queued> {
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while let Ok(queued) = self.receiver.try_recv() {
            bytes += queued.bytes;
            if bytes > BATCH_MAX_BYTES {
                self.carried = Some(queued);
                break;
            }
            batch.push(queued);
        }
        batch
    }

    /// Takes all queued changes.
    pub(super) fn drain(&mut self) -> Vec<Queued> {
        let mut left: Vec<Queued> = self.carried.take().into_iter().collect();
        while let Ok(queued) = self.receiver.try_recv() {
            left.push(queued);
        }
        left
    }
}

#[cfg(not(madsim))]
impl Changes {
    /// Waits for changes and takes those that fit into one write. Returns an empty batch if the wait times
    /// out.
    pub(super) fn next_batch(&mut self, max_wait: MaxWait) -> Result<Vec<Queued>, LogDropped> {
        use mpsc::{RecvTimeoutError, TryRecvError};

        if let Some(carried) = self.carried.take() {
            return Ok(self.batch_after(carried));
        }
        let first = match max_wait {
            MaxWait::UntilChores => self.receiver.recv_timeout(CHORES_INTERVAL),
            MaxWait::None => self.receiver.try_recv().map_err(|error| match error {
                TryRecvError::Empty => RecvTimeoutError::Timeout,
                TryRecvError::Disconnected => RecvTimeoutError::Disconnected,
            }),
        };
        match first {
            Ok(first) => Ok(self.batch_after(first)),
            Err(RecvTimeoutError::Timeout) => Ok(Vec::new()),
            Err(RecvTimeoutError::Disconnected) => Err(LogDropped),
        }
    }
}

#[cfg(madsim)]
impl Changes {
    /// Waits for changes and takes those that fit into one write. Returns an empty batch if the wait times
    /// out.
    pub(super) async fn next_batch(&mut self, max_wait: MaxWait) -> Result<Vec<Queued>, LogDropped> {
        if let Some(carried) = self.carried.take() {
            return Ok(self.batch_after(carried));
        }
        let interval = if max_wait == MaxWait::None { Duration::ZERO } else { CHORES_INTERVAL };
        match tokio::time::timeout(interval, self.receiver.recv()).await {
            Ok(Some(first)) => Ok(self.batch_after(first)),
            Ok(None) => Err(LogDropped),
            Err(_) => Ok(Vec::new()),
        }
    }
}

pub(super) type Ack = oneshot::Sender<Result<(), LogError>>;

/// A change to the log.
pub(super) enum LogChange {
    Append {
        entries: Vec<Entry>,
        bytes: usize,
        callback: IOFlushed<TypeConfig>,
    },
    SaveVote {
        vote: Vote,
        ack: Ack,
    },
    /// Removes the entries from `next` on.
    Truncate {
        next: u64,
        ack: Ack,
    },
    /// Removes the entries up to and including `to`. No caller waits until the purge is on disk: if a crash
    /// undoes it, the log merely has some old entries again.
    Purge {
        to: LogId,
    },
}

impl LogChange {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Append { bytes, .. } => *bytes,
            _ => 0,
        }
    }

    pub(crate) fn entries(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.len(),
            _ => 0,
        }
    }

    /// Encodes this change as records in `write`. For an append, it also adds each entry's location to
    /// `locations`.
    pub(crate) fn put(&self, write: &mut WriteBuffer, locations: &mut Vec<Location>) {
        match self {
            Self::Append { entries, .. } => {
                locations.extend(entries.iter().map(|entry| write.put(RecordKind::Entry, entry)));
            }
            Self::SaveVote { vote, .. } => {
                write.put(RecordKind::Vote, vote);
            }
            Self::Truncate { next, .. } => {
                write.put(RecordKind::Truncate, next);
            }
            Self::Purge { to } => {
                write.put(RecordKind::Purge, to);
            }
        }
    }

    /// Applies the change to the catalog. `locations` yields the location of each appended entry.
    pub(crate) fn apply(&self, catalog: &mut LogCatalog, locations: &mut impl Iterator<Item = Location>) {
        match self {
            Self::Append { entries, .. } => {
                for (entry, location) in entries.iter().zip(locations) {
                    let follows = catalog.append(entry.log_id.index, location);
                    assert!(follows, "the view refuses an entry that does not follow the others");
                }
            }
            Self::SaveVote { vote, .. } => catalog.start.vote = Some(*vote),
            Self::Truncate { next, .. } => catalog.truncate(*next),
            Self::Purge { to } => catalog.purge(*to),
        }
    }

    pub(crate) fn answer(self, result: Result<(), LogError>) {
        match self {
            Self::Append { callback, .. } => callback.io_completed(result.map_err(Into::into)),
            // A failed send is ignored, because the caller may have given up waiting for the result.
            Self::SaveVote { ack, .. } | Self::Truncate { ack, .. } => {
                ack.send(result).ok();
            }
            Self::Purge { .. } => {}
        }
    }
}

/// A change that waits for the writer thread, with its size and the position at which the log ends after it.
pub(super) struct Queued {
    pub(super) change: LogChange,
    pub(super) position: Position,
    pub(super) bytes: usize,
}
