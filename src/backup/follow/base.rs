//! The full backup with which a chain begins.
//!
//! The changes after it are stored while it is uploaded, because the cluster may compact them before a long upload ends.

use aspen_client::BackupBody;
use aspen_store::backup::{BackupDecoder, BackupHeader, ChainId, Decoded, Position};
use bytes::Bytes;

use super::expiry;
use super::job::{Halt, Job};
use super::poll::{Clock, Poll};
use super::tail::Tail;
use crate::destination::{Destination, Output};
use crate::download::{download_after, report};
use crate::error::Error;
use crate::error::storage::StorageError;

/// Returns once the new chain can be restored. If it is cancelled, the backup stays in `upload`, for [`discard`].
pub(super) async fn start_chain(
    job: &Job<'_>,
    clock: Clock,
    upload: &mut Option<Output>,
) -> Result<Tail, Halt> {
    let mut body = job.client.backup().await?;
    let (header, front) = read_header(&mut body).await?;
    // The node has chosen the state by now, so the backup has no write after this reading.
    let poll = Poll::take(job.client, header.revision).await?;
    let (time_ms, clock) = (poll.clock.read_ms, poll.correct(clock));
    let cluster_id = header.origin.cluster_id.ok_or(StorageError::NoCluster)?;
    let id = ChainId::new(cluster_id, Position { revision: header.revision, time_ms });
    let (base, mut tail) = (job.base(id), Tail::new(job.client, id, clock));
    let output = upload.insert(base.create_unchecked()?);
    let store = async {
        download_after(front, body, &job.recipients, async |bytes: &[u8]| output.write(bytes).await).await?;
        output.keep().await
    };
    let stored = tokio::select! {
        stored = store => stored.map_err(Halt::Failed),
        halt = tail.run(job) => Err(halt),
    };
    if let Err(halt) = stored {
        discard(job, upload).await;
        expiry::remove_failed(job, id).await;
        return Err(halt);
    }
    (*upload, tail.has_base) = (None, true);
    tail.advance_now(job).await?;
    tokio::select! {
        warning = report(job.client, &base) => warning.iter().for_each(|warning| job.note(warning)),
        halt = tail.run(job) => return Err(halt),
    }
    job.announce("started", id, id.base);
    Ok(tail)
}

/// Refuses a full backup that would probably fill the disk, which would also end the current chain.
pub(super) fn ensure_space(job: &Job<'_>, current: ChainId) -> Result<(), StorageError> {
    if let Destination::File(base) = job.base(current)
        && let (Ok(last), Ok(disk)) = (base.metadata(), rustix::fs::statvfs(&base))
        // Some network file systems report no size at all.
        && disk.f_blocks > 0
        && disk.f_bavail.saturating_mul(disk.f_frsize) < last.len()
    {
        let source = std::io::ErrorKind::StorageFull.into();
        return Err(StorageError::File {
            operation: "add a full backup to",
            path: job.directory.path(),
            source,
        });
    }
    Ok(())
}

/// Returns the header, which has the revision for the chain's name, and the bytes that were read for it.
async fn read_header(body: &mut BackupBody) -> Result<(BackupHeader, Bytes), Error> {
    let address = body.address().clone();
    let bad = |source| Error::BadTransfer { address: address.clone(), source };
    let (mut decoder, mut front) = (BackupDecoder::default(), Vec::new());
    while let Some(chunk) = body.next_piece().await? {
        decoder.feed(&chunk);
        front.extend_from_slice(&chunk);
        if let Some(Decoded::Header(header)) = decoder.next_part().map_err(bad)? {
            return Ok((header, front.into()));
        }
    }
    Err(bad(decoder.finish().expect_err("a backup without a header is incomplete")))
}

/// Removes what an incomplete backup has stored.
pub(super) async fn discard(job: &Job<'_>, upload: &mut Option<Output>) {
    if let Some(output) = upload.take()
        && !output.discard().await
    {
        job.note("the incomplete upload could not be aborted, and its parts remain in the store");
    }
}
