//! Snapshots on the wire: from a file, in pieces, on a connection of their own.

use std::time::Duration;

use aspen_model::NodeId;
use aspen_raft::consensus::install_snapshot;
use aspen_store::snapshot::{IncomingSnapshot, SnapshotData};
use aspen_store::types::{TypeConfig, Vote};
use bytes::Bytes;
use bytesize::ByteSize;
use futures::{Stream, StreamExt};
use irpc::channel::mpsc;
use openraft::alias::SnapshotOf;
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;

use crate::connection::dialer::Dialer;
use crate::connection::links::ConnectionClass;
use crate::handlers::Handlers;
use crate::wire::messages::{InstallSnapshot, SnapshotRpcProtocol};

/// Time for the next piece of a snapshot to arrive. The leader waits as long for a piece to be taken.
const WIRE_SNAPSHOT_PIECE_TIMEOUT_MS: u64 = 15_000;

/// Disk space that each byte of a snapshot takes until it is installed: the snapshot, and a database made of
/// it.
const DISK_BYTES_PER_SNAPSHOT_BYTE: u64 = 3;

type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// Sends a snapshot and waits until it is installed. Damage on this disk is found before it is on the way.
pub(crate) async fn send(
    dialer: &Dialer,
    target: NodeId,
    vote: Vote,
    snapshot: Snapshot,
    cancel: impl Future<Output = ReplicationClosed>,
    install_timeout: Duration,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let stall = dialer.endpoint.timeouts.stall;
    let transfer = async {
        let connection =
            dialer.connection(target, ConnectionClass::Snapshot).await.map_err(|error| error.to_string())?;
        // Not before there is a way: for a node that is away it would be read in vain, again and again, and
        // could rot while that is waited for.
        let checked = dialer.hellos.storage.reader.check_snapshot(&snapshot).await;
        checked.map_err(|damage| format!("it is corrupt: {damage}"))?;
        let remote = irpc_iroh::IrohRemoteConnection::new(connection.clone());
        let client = irpc::Client::<SnapshotRpcProtocol>::boxed(remote);
        let header = InstallSnapshot { vote, meta: snapshot.meta, len: snapshot.snapshot.len() };
        let (pieces, installed) =
            client.client_streaming::<_, Bytes, _>(header, 8).await.map_err(|error| error.to_string())?;
        let mut file = std::pin::pin!(snapshot.snapshot.pieces());
        while let Some(piece) = file.next().await {
            let piece = piece.map_err(|error| format!("the snapshot cannot be read: {error}"))?;
            let sent = tokio::time::timeout(stall, pieces.send(piece)).await;
            sent.map_err(|_| format!("no progress for {} ms", stall.as_millis()))?
                .map_err(|error| error.to_string())?;
        }
        drop(pieces);
        let answer = tokio::time::timeout(install_timeout, installed).await;
        answer
            .map_err(|_| format!("not installed within {} ms", install_timeout.as_millis()))?
            .map_err(|error| error.to_string())?
    };
    tokio::select! {
        closed = cancel => Err(StreamingError::Closed(closed)),
        sent = transfer => sent.map_err(|reason: String| {
            tracing::warn!(peer = %target, "sending a snapshot to node {target} failed: {reason}");
            StreamingError::Unreachable(Unreachable::from_string(reason))
        }),
    }
}

/// Receives a snapshot and has Raft install it.
pub(crate) async fn receive(
    handlers: &Handlers,
    header: InstallSnapshot,
    pieces: &mut mpsc::Receiver<Bytes>,
) -> Result<SnapshotResponse<TypeConfig>, String> {
    let stall = Duration::from_millis(WIRE_SNAPSHOT_PIECE_TIMEOUT_MS);
    let needed = header.len.saturating_mul(DISK_BYTES_PER_SNAPSHOT_BYTE);
    handlers.disk.space().fits_now(needed).map_err(|no_room| {
        format!(
            "not enough disk space: it needs up to {}, {} are free, and {} are reserved",
            ByteSize(needed),
            ByteSize(no_room.free_bytes),
            ByteSize(no_room.kept_bytes)
        )
    })?;
    let incoming = handlers.inbox.begin().await.map_err(|error| error.to_string())?;
    let pieces = futures::stream::unfold(pieces, |pieces| async move {
        let piece = tokio::time::timeout(stall, pieces.recv()).await;
        let piece = match piece {
            Ok(piece) => piece.map_err(|error| error.to_string()).transpose()?,
            Err(_) => Err("the leader stopped sending".to_owned()),
        };
        Some((piece, pieces))
    });
    let snapshot = take_in(header.len, pieces, incoming).await?;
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

/// Takes in the pieces of a snapshot of so many bytes.
pub(crate) async fn take_in(
    len: u64,
    pieces: impl Stream<Item = Result<Bytes, String>>,
    mut incoming: IncomingSnapshot,
) -> Result<SnapshotData, String> {
    let mut pieces = std::pin::pin!(pieces);
    let mut received = 0_u64;
    while let Some(piece) = pieces.next().await {
        let piece = piece?;
        received += piece.len() as u64;
        if received > len {
            return Err(format!("more bytes than the {len} that were announced"));
        }
        incoming.write(piece).await.map_err(|error| error.to_string())?;
    }
    if received != len {
        return Err(format!("{received} bytes of the {len} that were announced"));
    }
    incoming.finish().await.map_err(|error| error.to_string())
}
