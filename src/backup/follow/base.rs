//! Starts a backup chain by taking its full backup.
//!
//! Later changes are stored in parallel with the upload of the full backup. Otherwise, the cluster might
//! compact them before a long upload ends.

use aspen_client::BackupBody;
use aspen_model::clock::SECOND_MS;
use aspen_store::copies::backup::{BackupDecoder, BackupHeader, ChainId, Decoded};
use bytes::Bytes;

use super::job::{Halt, Job, Settings};
use super::poll::Poll;
use super::tail::Tail;
use super::writer::Writer;
use super::{draft, expiry};
use crate::chain::mark::Sum;
use crate::destination::{Destination, Output};
use crate::download::{download_after, report};
use crate::error::Error;
use crate::error::storage::StorageError;

/// Starts a new chain with a full backup, and returns the chain's writer once the chain can be restored. If
/// this future is cancelled, the unfinished backup stays in `upload`, for [`discard`] to remove.
pub(super) async fn start_chain(
    job: &Job<'_>,
    before: &Poll,
    upload: &mut Option<Output>,
) -> Result<Writer, Halt> {
    let Settings { client, recipients, format, .. } = &job.settings;
    job.throttle_full_backups().await;
    let mut body = client.admin().backup_as(*format, None).await?;
    let (header, front) = read_header(&mut body).await?;
    // Read the cluster's clock, to give the backup a time. The node chose the backup's revision before it
    // sent the header, so every write in the backup happened before this reading.
    let (poll, clock) = job.poll(header.revision).await?;
    let cluster_id = header.origin.cluster_id.ok_or(StorageError::NoCluster)?;
    let mut at = clock.position(header.revision, poll.reading);
    // The backup's time must not be later than the write time of the next revision. If the poll was slow,
    // that revision may have been written before the clock was read. In that case, move the backup's time
    // back to when that revision was written.
    let next_ms = poll
        .time_ms(at.revision.next())
        .filter(|ms| ms + SECOND_MS > before.reading.ms && clock.is_certain());
    at.time_ms = next_ms.map_or(at.time_ms, |ms| at.time_ms.min(ms.max(before.reading.ms)));
    let id = ChainId::new(cluster_id, at);
    let base = job.base(id);
    let mut writer = Writer::new(job, Tail::new(id, clock, before.users));
    let output = upload.insert(base.create_unchecked()?);
    let store = async {
        let mut sum = Sum::default();
        let write = async |bytes: &[u8]| {
            sum = sum.with(bytes);
            output.write(bytes).await
        };
        download_after(front, body, recipients, write).await?;
        // Store the seal, the file that describes the full backup, before the backup gets its name. Another
        // instance of the command can then join the chain as soon as the backup appears.
        job.store(id, draft::seal(id, sum, recipients)).await?;
        Ok(output.keep().await?)
    };
    let stored = tokio::select! {
        stored = Box::pin(store) => stored,
        halt = writer.run(job) => Err(halt),
    };
    if let Err(halt) = stored {
        discard(job, upload).await;
        expiry::remove_failed(job, id).await;
        return Err(halt);
    }
    (*upload, writer.has_base) = (None, true);
    job.wants_new_chain.set(false);
    writer.advance_now(job).await?;
    tokio::select! {
        warning = report(client, &base) => warning.iter().for_each(|warning| job.note(warning)),
        halt = writer.run(job) => return Err(halt),
    }
    job.announce("started", id, id.base);
    Ok(writer)
}

/// Fails if backups go to a local disk whose free space is less than the size of the current chain's full
/// backup. Another full backup would probably fill that disk, which would end the current chain too.
pub(super) fn ensure_space(job: &Job<'_>, current: ChainId) -> Result<(), StorageError> {
    if let Destination::File(base) = job.base(current)
        && let (Ok(last), Ok(disk)) = (base.metadata(), rustix::fs::statvfs(&base))
        // Skip the check if the file system reports a total size of 0, as some network file systems do.
        && disk.f_blocks > 0
        && disk.f_bavail.saturating_mul(disk.f_frsize) < last.len()
    {
        let source = std::io::ErrorKind::StorageFull.into();
        return Err(StorageError::File {
            operation: "add a full backup to",
            path: job.settings.directory.path(),
            source,
        });
    }
    Ok(())
}

/// Reads `body` until the backup's header is decoded. Returns the header and all bytes read so far. The
/// header has the revision that goes into the chain's name.
async fn read_header(body: &mut BackupBody) -> Result<(BackupHeader, Bytes), Error> {
    let address = body.address().clone();
    let bad = |source| Error::BadTransfer { address: address.clone(), source };
    let mut decoder = BackupDecoder::default();
    let mut front = Vec::new();
    while let Some(chunk) = body.next_piece().await? {
        decoder.feed(&chunk);
        front.extend_from_slice(&chunk);
        if let Some(Decoded::Header(header)) = decoder.next_part().map_err(bad)? {
            return Ok((header, front.into()));
        }
    }
    Err(bad(decoder.finish().expect_err("a backup without a header is incomplete")))
}

/// Removes the data of the unfinished backup in `upload`, if there is one. Prints a note if the upload cannot
/// be aborted.
pub(super) async fn discard(job: &Job<'_>, upload: &mut Option<Output>) {
    if let Some(output) = upload.take()
        && !output.discard().await
    {
        job.note("the incomplete upload could not be aborted, and its parts remain in the store");
    }
}
