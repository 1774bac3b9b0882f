//! Sends snapshots from a file, in chunks, on a connection of their own.
//!
//! The leader offers a snapshot, and the receiver answers with the offset from which it needs it. An interrupted
//! transfer therefore resumes where it stopped. A snapshot that is still being written is sent as it grows.
//!
//! # Invariants
//! Each chunk has a timeout, and so has the installation. A transfer as a whole has none, because links can be slow.

use std::time::Duration;

use aspen_model::NodeId;
use aspen_store::copies::snapshot::SnapshotData;
use aspen_store::state::StateReader;
use aspen_store::types::{TypeConfig, Vote};
use bytes::Bytes;
use bytesize::ByteSize;
use futures::TryStreamExt;
use iroh::endpoint::Connection;
use irpc::channel::mpsc;
use openraft::alias::SnapshotOf;
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;

use crate::peer::connection::call::{Callee, call};
use crate::peer::connection::dialer::Dialer;
use crate::peer::connection::links::ConnectionClass;
use crate::wire::messages::{InstallSnapshot, OfferAnswer, OfferGrowing, OfferSnapshot};
use crate::wire::raft::SnapshotReply;

pub(crate) mod receive;

/// Time for the next chunk of a snapshot to arrive. The leader waits equally long for a chunk to be written to its
/// file, and for the receiver to accept it.
const WIRE_SNAPSHOT_CHUNK_TIMEOUT_MS: u64 = 15_000;

/// Time for the receiver to verify and install a small snapshot.
const INSTALL_TIMEOUT_MS: u64 = 30_000;

/// The installation timeout grows by a second for this many bytes of a snapshot. Even an SD card is faster, and QUIC
/// notices a dead peer sooner.
const INSTALL_BYTES_PER_S: u64 = 1024 * 1024;

/// The most chunks that may be queued for the stream.
const CHUNKS_QUEUED_MAX_COUNT: usize = 8;

/// Time to wait for the answer of a receiver that has stopped accepting chunks. It is short, because the receiver sends
/// its answer before it stops.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The prefix of a receiver's answer if the snapshot fails its checks. It must stay stable.
const ARRIVED_CORRUPT: &str = "it arrived corrupt or incomplete";

/// The prefix of an error in reading the sender's own file.
const UNREADABLE: &str = "the snapshot cannot be read";

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// The receiver's vote, or why the transfer has failed. It is `Ok(None)` if the receiver dropped the offer without a
/// reply.
type Offered = Result<Option<Vote>, String>;

/// The announced length of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub(crate) enum Length {
    #[display("{}", ByteSize(*_0))]
    Exactly(u64),
    /// The snapshot still grows, and an empty chunk marks its end.
    #[display("up to {}", ByteSize(*_0))]
    AtMost(u64),
}

impl Length {
    fn max_bytes(self) -> u64 {
        let (Self::Exactly(bytes) | Self::AtMost(bytes)) = self;
        bytes
    }
}

/// Sends a snapshot and waits until it is installed.
pub(crate) async fn send(
    dialer: &Dialer,
    target: NodeId,
    vote: Vote,
    snapshot: Snapshot,
    cancel: impl Future<Output = ReplicationClosed>,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let transfer = async {
        let connection =
            dialer.connection(target, ConnectionClass::Snapshot).await.map_err(|error| error.to_string())?;
        let transfer = Transfer { dialer, connection, target, vote, snapshot };
        let sent = transfer.run().await;
        // The receiver verifies each chunk anyway. So the sender reads its file again to verify it only if a corrupt file may
        // have caused the failure.
        if sent.as_ref().is_err_and(|reason| blames_file(reason))
            && transfer.reader().is_current_snapshot(&transfer.snapshot.snapshot)
        {
            transfer.verify().await?;
        }
        sent
    };
    tokio::select! {
        closed = cancel => Err(StreamingError::Closed(closed)),
        sent = transfer => sent.map(SnapshotResponse::new).map_err(|reason: String| {
            tracing::warn!(peer = %target, "sending a snapshot to node {target} failed: {reason}");
            StreamingError::Unreachable(Unreachable::from_string(reason))
        }),
    }
}

fn blames_file(reason: &str) -> bool {
    reason.starts_with(ARRIVED_CORRUPT) || reason.starts_with(UNREADABLE)
}

/// One attempt to send a snapshot.
struct Transfer<'d> {
    dialer: &'d Dialer,
    connection: Connection,
    target: NodeId,
    vote: Vote,
    snapshot: Snapshot,
}

impl Transfer<'_> {
    /// Sends the snapshot with the newest protocol that the receiver accepts.
    async fn run(&self) -> SnapshotReply {
        let data = &self.snapshot.snapshot;
        if !data.is_complete() {
            // Use the size of the state's database file as an upper limit for the snapshot's size. Rows take more space in the
            // database than in a snapshot, unless the file system compresses the file.
            let max_bytes = self.reader().last_file_bytes();
            if data.len() < max_bytes
                && let Some(installed) = self.offer_growing(max_bytes).await?
            {
                return Ok(installed);
            }
            in_install_time(max_bytes, data.completed()).await?;
        }
        match self.offer_complete().await? {
            Some(installed) => Ok(installed),
            None => self.send_all().await,
        }
    }

    fn reader(&self) -> &StateReader {
        &self.dialer.hellos.storage.reader
    }

    /// Rebuilds the snapshot if it is corrupt.
    async fn verify(&self) -> Result<(), String> {
        let checked = self.reader().check_snapshot(&self.snapshot).await;
        checked.map_err(|corruption| format!("it is corrupt: {corruption}"))
    }

    fn header(&self, len: u64) -> InstallSnapshot {
        InstallSnapshot { vote: self.vote, meta: self.snapshot.meta.clone(), len }
    }

    async fn offer_growing(&self, max_bytes: u64) -> Offered {
        let offer = OfferGrowing(self.header(max_bytes));
        let opened = call(Callee::Connected(&self.connection), install_timeout(max_bytes), |client| {
            client.bidi_streaming::<_, Bytes, _>(offer, CHUNKS_QUEUED_MAX_COUNT, 1)
        });
        let (chunks, answers) = opened.await.map_err(|error| error.to_string())?;
        self.send_missing(Length::AtMost(max_bytes), chunks, answers).await
    }

    async fn offer_complete(&self) -> Offered {
        let (data, len) = (&self.snapshot.snapshot, self.snapshot.snapshot.len());
        let checksum = data.checksum().await.map_err(|error| format!("{UNREADABLE}: {error}"))?;
        let offer = OfferSnapshot { header: self.header(len), checksum };
        let opened = call(Callee::Connected(&self.connection), install_timeout(len), |client| {
            client.bidi_streaming::<_, Bytes, _>(offer, CHUNKS_QUEUED_MAX_COUNT, 1)
        });
        let (chunks, answers) = opened.await.map_err(|error| error.to_string())?;
        self.send_missing(Length::Exactly(len), chunks, answers).await
    }

    /// Waits for the receiver to answer an offer with an offset, and sends the snapshot from that offset on.
    async fn send_missing(
        &self,
        length: Length,
        chunks: mpsc::Sender<Bytes>,
        mut answers: mpsc::Receiver<OfferAnswer>,
    ) -> Offered {
        let len = length.max_bytes();
        // The receiver may still be installing what the last attempt has sent.
        let offset = match in_install_time(len, answers.recv()).await? {
            None => return Ok(None),
            Some(OfferAnswer::Ended(installed)) => return installed.map(Some),
            Some(OfferAnswer::SendFrom(offset)) if offset <= len => offset,
            Some(OfferAnswer::SendFrom(offset)) => return Err(format!("it asks for byte {offset} of {len}")),
        };
        if let Err(reason) = self.send_from(offset, length, chunks).await {
            return match tokio::time::timeout(LAST_ANSWER_TIMEOUT, answers.recv()).await {
                Ok(Ok(Some(OfferAnswer::Ended(Err(answer))))) if blames_file(&answer) => Err(answer),
                _ => Err(reason),
            };
        }
        match in_install_time(len, answers.recv()).await? {
            Some(OfferAnswer::Ended(installed)) => installed.map(Some),
            Some(OfferAnswer::SendFrom(_)) | None => {
                Err("it did not say whether it has installed it".to_owned())
            }
        }
    }

    /// Sends the snapshot from its start, as release 0.1.1 expects it.
    async fn send_all(&self) -> SnapshotReply {
        self.verify().await?;
        let len = self.snapshot.snapshot.len();
        let opened = call(Callee::Connected(&self.connection), install_timeout(len), |client| async move {
            client.client_streaming::<_, Bytes, _>(self.header(len), CHUNKS_QUEUED_MAX_COUNT).await
        });
        let (chunks, installed) = opened.await.map_err(|error| error.to_string())?;
        self.send_from(0, Length::Exactly(len), chunks).await?;
        in_install_time(len, installed).await?
    }

    async fn send_from(
        &self,
        mut offset: u64,
        length: Length,
        chunks: mpsc::Sender<Bytes>,
    ) -> Result<(), String> {
        let target = self.target;
        let data = &self.snapshot.snapshot;
        let bytes = length.max_bytes();
        tracing::info!(peer = %target, offset, bytes, "sending a snapshot of {length} to node {target}");
        let mut file = self.reader().throttled_chunks(data.clone(), offset);
        let unreadable = |reason| format!("{UNREADABLE}: {reason}");
        while let Some(chunk) = in_chunk_time(file.try_next()).await.map_err(unreadable)? {
            // Give up if a newer snapshot has replaced this one and less than half is sent. The log entries after this snapshot
            // are purged, so the receiver would need the newer snapshot too.
            if data.is_complete() && offset < data.len() / 2 && !self.reader().is_current_snapshot(data) {
                return Err("a newer snapshot has replaced it, and is sent instead".to_owned());
            }
            offset += chunk.len() as u64;
            if offset > bytes {
                return Err(
                    "it is larger than was announced, and is continued once it is complete".to_owned()
                );
            }
            in_chunk_time(chunks.send(chunk)).await?;
        }
        match length {
            Length::Exactly(_) => Ok(()),
            Length::AtMost(_) => in_chunk_time(chunks.send(Bytes::new())).await,
        }
    }
}

async fn in_chunk_time<T, E: ToString>(work: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    let done = tokio::time::timeout(Duration::from_millis(WIRE_SNAPSHOT_CHUNK_TIMEOUT_MS), work).await;
    done.map_err(|_| format!("no progress for {WIRE_SNAPSHOT_CHUNK_TIMEOUT_MS} ms"))?
        .map_err(|error| error.to_string())
}

fn install_timeout(len: u64) -> Duration {
    Duration::from_millis(INSTALL_TIMEOUT_MS) + Duration::from_secs(len / INSTALL_BYTES_PER_S)
}

/// Waits for as long as the installation of a snapshot of `len` bytes may take.
async fn in_install_time<T, E: ToString>(
    len: u64,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    let timeout = install_timeout(len);
    let done = tokio::time::timeout(timeout, work).await;
    done.map_err(|_| format!("not installed within {} ms", timeout.as_millis()))?
        .map_err(|error| error.to_string())
}
