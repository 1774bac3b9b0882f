//! Snapshots on the wire: from a file, in pieces, on a connection of their own.
//!
//! The leader offers a snapshot, and the receiver names the offset from which it needs it. A transfer that was cut therefore
//! continues where it was.
//!
//! # Invariants
//! Each piece has a timeout, and so has the installation. A transfer as a whole has none, because links can be slow.

use std::time::Duration;

use aspen_model::NodeId;
use aspen_raft::consensus::install_snapshot;
use aspen_raft::guard::LeaderCheck;
use aspen_store::snapshot::{IncomingSnapshot, Resumed, SnapshotData, SnapshotId};
use aspen_store::types::{TypeConfig, Vote};
use bytes::Bytes;
use bytesize::ByteSize;
use futures::{Stream, StreamExt};
use iroh::endpoint::Connection;
use irpc::WithChannels;
use irpc::channel::mpsc;
use openraft::alias::SnapshotOf;
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;

use crate::connection::call::{Callee, call};
use crate::connection::dialer::Dialer;
use crate::connection::links::ConnectionClass;
use crate::handlers::Handlers;
use crate::wire::messages::{InstallSnapshot, OfferAnswer, OfferSnapshot, SnapshotRpcMessage};

/// Time for the next piece of a snapshot to arrive. The leader waits as long for a piece to be taken.
const WIRE_SNAPSHOT_PIECE_TIMEOUT_MS: u64 = 15_000;

/// Time for the receiver to verify and install a small snapshot.
const INSTALL_TIMEOUT_MS: u64 = 30_000;

/// Bytes of a snapshot for which that time grows by a second. An SD card is faster, and QUIC notices a dead peer sooner.
const INSTALL_BYTES_PER_S: u64 = 1024 * 1024;

/// Disk space that each byte of a snapshot takes until it is installed: the snapshot, and a database made of
/// it.
const DISK_BYTES_PER_SNAPSHOT_BYTE: u64 = 3;

/// Pieces that may wait for the stream.
const PIECES_QUEUED_MAX_COUNT: usize = 8;

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// The answer for Raft, or why there is none.
type Installed = Result<SnapshotResponse<TypeConfig>, String>;

/// Sends a snapshot and waits until it is installed. Damage on this disk is found before it is on the way.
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
        // Not before there is a way: for a node that is away it would be read in vain, again and again, and
        // could rot while that is waited for.
        let checked = dialer.hellos.storage.reader.check_snapshot(&snapshot).await;
        checked.map_err(|damage| format!("it is corrupt: {damage}"))?;
        let transfer = Transfer { dialer, connection, target, vote, snapshot };
        match transfer.offer().await? {
            Some(installed) => Ok(installed),
            None => transfer.send_all().await,
        }
    };
    tokio::select! {
        closed = cancel => Err(StreamingError::Closed(closed)),
        sent = transfer => sent.map_err(|reason: String| {
            tracing::warn!(peer = %target, "sending a snapshot to node {target} failed: {reason}");
            StreamingError::Unreachable(Unreachable::from_string(reason))
        }),
    }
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
    fn header(&self) -> InstallSnapshot {
        InstallSnapshot {
            vote: self.vote,
            meta: self.snapshot.meta.clone(),
            len: self.snapshot.snapshot.len(),
        }
    }

    /// Sends what the receiver lacks. There is no answer if the receiver does not know offers.
    async fn offer(&self) -> Result<Option<SnapshotResponse<TypeConfig>>, String> {
        let (data, len) = (&self.snapshot.snapshot, self.snapshot.snapshot.len());
        let checksum = data.checksum().await.map_err(|error| error.to_string())?;
        let offer = OfferSnapshot { header: self.header(), checksum };
        let opened = call(Callee::Connected(&self.connection), install_timeout(len), |client| {
            client.bidi_streaming::<_, Bytes, _>(offer, PIECES_QUEUED_MAX_COUNT, 1)
        });
        let (pieces, mut answers) = opened.await.map_err(|error| error.to_string())?;
        // The receiver may still be installing what the last attempt has sent.
        let offset = match in_install_time(len, answers.recv()).await? {
            None => return Ok(None),
            Some(OfferAnswer::Ended(installed)) => return installed.map(Some),
            Some(OfferAnswer::SendFrom(offset)) if offset <= len => offset,
            Some(OfferAnswer::SendFrom(offset)) => return Err(format!("it asks for byte {offset} of {len}")),
        };
        self.send_from(offset, pieces).await?;
        match in_install_time(len, answers.recv()).await? {
            Some(OfferAnswer::Ended(installed)) => installed.map(Some),
            Some(OfferAnswer::SendFrom(_)) | None => {
                Err("it did not say whether it has installed it".to_owned())
            }
        }
    }

    /// Sends the snapshot from its start, as release 7a7473f expects it.
    async fn send_all(&self) -> Installed {
        let len = self.snapshot.snapshot.len();
        let opened = call(Callee::Connected(&self.connection), install_timeout(len), |client| async move {
            client.client_streaming::<_, Bytes, _>(self.header(), PIECES_QUEUED_MAX_COUNT).await
        });
        let (pieces, installed) = opened.await.map_err(|error| error.to_string())?;
        self.send_from(0, pieces).await?;
        in_install_time(len, installed).await?
    }

    async fn send_from(&self, mut offset: u64, pieces: mpsc::Sender<Bytes>) -> Result<(), String> {
        let (Self { dialer, target, .. }, data) = (self, &self.snapshot.snapshot);
        let (stall, reader) = (dialer.endpoint.timeouts.stall, &dialer.hellos.storage.reader);
        let bytes = data.len();
        tracing::info!(peer = %target, offset, bytes, "sending a snapshot of {} to node {target}", ByteSize(bytes));
        let mut file = std::pin::pin!(data.clone().pieces_from(offset));
        while let Some(piece) = file.next().await {
            // The log after a replaced snapshot is purged, so the receiver would need the newer one too.
            if offset < bytes / 2 && !reader.is_current_snapshot(data) {
                return Err("a newer snapshot has replaced it, and is sent instead".to_owned());
            }
            let piece = piece.map_err(|error| format!("the snapshot cannot be read: {error}"))?;
            offset += piece.len() as u64;
            let sent = tokio::time::timeout(stall, pieces.send(piece)).await;
            sent.map_err(|_| format!("no progress for {} ms", stall.as_millis()))?
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }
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

/// Receives a snapshot, has Raft install it, and answers the leader.
pub(crate) async fn serve(handlers: Handlers, mut check: LeaderCheck, request: SnapshotRpcMessage) {
    let warn = |reason: &String| {
        // A lack of disk space has a finding, which is logged once however often the leader tries.
        if handlers.disk.refusal(std::time::Instant::now()).is_none() {
            tracing::warn!("a snapshot from the leader was not installed: {reason}");
        }
    };
    let answered = match request {
        SnapshotRpcMessage::Install(WithChannels { inner, tx, mut rx, .. }) => {
            tx.send(receive_all(&handlers, &mut check, inner, &mut rx).await.inspect_err(warn)).await
        }
        SnapshotRpcMessage::Offer(WithChannels { inner, tx, mut rx, .. }) => {
            let installed = receive_rest(&handlers, &mut check, inner, &tx, &mut rx).await.inspect_err(warn);
            tx.send(OfferAnswer::Ended(installed)).await
        }
    };
    if let Err(error) = answered {
        tracing::debug!("the answer to a snapshot was not sent: {error}");
    }
}

async fn receive_all(
    handlers: &Handlers,
    check: &mut LeaderCheck,
    header: InstallSnapshot,
    pieces: &mut mpsc::Receiver<Bytes>,
) -> Installed {
    check.snapshot(header.vote, &header.meta).await.map_err(|withheld| withheld.to_string())?;
    ensure_room(handlers, header.len, 0)?;
    let incoming = handlers.inbox.begin().await.map_err(|error| error.to_string())?;
    let snapshot = take_in(header.len, arriving(pieces), incoming).await?;
    install(handlers, header, snapshot).await
}

async fn receive_rest(
    handlers: &Handlers,
    check: &mut LeaderCheck,
    OfferSnapshot { header, checksum }: OfferSnapshot,
    answers: &mpsc::Sender<OfferAnswer>,
    pieces: &mut mpsc::Receiver<Bytes>,
) -> Installed {
    check.snapshot(header.vote, &header.meta).await.map_err(|withheld| withheld.to_string())?;
    let bytes = header.len;
    let resumed = handlers.inbox.resume(SnapshotId::new(&header.meta, bytes, checksum));
    let incoming = match in_install_time(bytes, resumed).await? {
        Resumed::Partial(incoming) => incoming,
        // Only the answer to the last attempt was lost.
        Resumed::Complete(snapshot) => {
            let snapshot = Snapshot { meta: header.meta, snapshot };
            let intact = handlers.reader.check_snapshot(&snapshot).await;
            intact.map_err(|damage| format!("this node's copy of it is corrupt: {damage}"))?;
            return install_snapshot::install(&handlers.raft, &handlers.reader, header.vote, snapshot).await;
        }
    };
    let offset = incoming.received_bytes();
    if let Err(reason) = ensure_room(handlers, bytes, offset) {
        incoming.discard();
        return Err(reason);
    }
    if offset == 0 {
        tracing::info!(bytes, "receiving a snapshot of {} from the leader", ByteSize(bytes));
    } else {
        metrics::counter!("aspen_snapshot_resumed_total").increment(1);
        tracing::info!(offset, bytes, "resuming a snapshot at {} of {}", ByteSize(offset), ByteSize(bytes));
    }
    answers.send(OfferAnswer::SendFrom(offset)).await.map_err(|error| error.to_string())?;
    let snapshot = take_in(bytes, arriving(pieces), incoming).await?;
    install(handlers, header, snapshot).await
}

/// Refuses a snapshot of `len` bytes, of which `received` are on the disk already, if the rest does not fit.
fn ensure_room(handlers: &Handlers, len: u64, received: u64) -> Result<(), String> {
    let needed = len.saturating_mul(DISK_BYTES_PER_SNAPSHOT_BYTE) - received;
    handlers.disk.room_for_snapshot(needed).map_err(|no_room| {
        format!(
            "not enough disk space: it needs up to {}, {} are free, and {} are reserved",
            ByteSize(needed),
            ByteSize(no_room.free_bytes),
            ByteSize(no_room.kept_bytes)
        )
    })
}

fn arriving(pieces: &mut mpsc::Receiver<Bytes>) -> impl Stream<Item = Result<Bytes, String>> {
    let stall = Duration::from_millis(WIRE_SNAPSHOT_PIECE_TIMEOUT_MS);
    futures::stream::unfold(pieces, move |pieces| async move {
        let piece = tokio::time::timeout(stall, pieces.recv()).await;
        let piece = match piece {
            Ok(piece) => piece.map_err(|error| error.to_string()).transpose()?,
            Err(_) => Err("the leader stopped sending".to_owned()),
        };
        Some((piece, pieces))
    })
}

async fn install(handlers: &Handlers, header: InstallSnapshot, snapshot: SnapshotData) -> Installed {
    let bytes = header.len;
    // Raft takes a snapshot that cannot be installed for a failed disk of this node, and ends.
    snapshot
        .verify(&header.meta)
        .await
        .map_err(|damage| format!("it arrived corrupt or incomplete: {damage}"))?;
    tracing::info!(bytes, "a snapshot of {} arrived from the leader", ByteSize(bytes));
    let snapshot = Snapshot { meta: header.meta, snapshot };
    install_snapshot::install(&handlers.raft, &handlers.reader, header.vote, snapshot).await
}

/// Takes in the missing pieces of a snapshot of so many bytes.
pub(crate) async fn take_in(
    len: u64,
    pieces: impl Stream<Item = Result<Bytes, String>>,
    mut incoming: IncomingSnapshot,
) -> Result<SnapshotData, String> {
    let mut pieces = std::pin::pin!(pieces);
    let mut received = incoming.received_bytes();
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        received += piece.len() as u64;
        if received > len {
            return Err(format!("more bytes than the {len} that were announced"));
        }
        metrics::counter!("aspen_snapshot_received_bytes_total").increment(piece.len() as u64);
        incoming.write(piece).await.map_err(|error| error.to_string())?;
    }
    if received != len {
        return Err(format!("{received} bytes of the {len} that were announced"));
    }
    incoming.finish().await.map_err(|error| error.to_string())
}
