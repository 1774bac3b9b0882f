//! Backups over HTTP. Any member can stream a backup, and a restore is sent one step at a time.

use std::time::Duration;

use aspen_model::json::{CatalogForm, ChainProgressForm, RestoreForm, RestoreReplyForm, StoredBackupForm};
use aspen_model::restore_step::Step;
use aspen_model::{Reply, RestoreStep, Revision};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use serde::de::IgnoredAny;
use tokio::time::Instant;

use super::request::{Call, Deadline, Repeat, with_causes};
use super::{Address, ClientError, Decoded, Effect, KvClient, to_json};
use crate::retry::Decodable;

/// Timeout for the next chunk of a backup. A node with a slow disk may pause for a long time.
const CHUNK_TIMEOUT_MS: u64 = 30_000;

/// Length of each of the short timers that together make up `CHUNK_TIMEOUT_MS`. If this process is suspended,
/// for example by Ctrl-Z, only the current timer expires, and not the whole timeout.
const WAIT_STEP_MS: u64 = 1_000;

/// Timeout of the request that reports a backup chain's progress to the cluster. It can be short, because a
/// node answers within a second, and the next report follows a few seconds later.
const PROGRESS_TIMEOUT_MS: u64 = 1_500;

/// The bytes of a backup, as a node streams them. The caller must decode them to verify that the backup is
/// complete.
#[derive(Debug)]
pub struct BackupBody {
    address: Address,
    body: Incoming,
    wait: ChunkWait,
}

/// The file format of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupFormat {
    /// Lets the node choose: format 4 if the cluster version is 5 or higher, and format 3 otherwise.
    #[default]
    Automatic,
    /// Format 3, which is uncompressed. Release 0.1.2 and later can read it.
    Plain,
    /// Format 4, which is compressed. Release 0.1.4 and later can write and read it.
    Compressed,
}

impl KvClient {
    /// Requests a backup of the current state, and returns the stream of its bytes. The backup is compressed,
    /// unless the cluster version is below 5.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn backup(&self) -> Result<BackupBody, ClientError> {
        self.backup_as(BackupFormat::Automatic, None).await
    }

    /// Requests a backup in `format`, and returns the stream of its bytes.
    ///
    /// With a `revision`, the backup has the keys as of that revision, and the current leases, users and roles.
    /// If a key's lease has ended since then, the backup gives that lease a TTL of 60 s.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn backup_as(
        &self,
        format: BackupFormat,
        revision: Option<Revision>,
    ) -> Result<BackupBody, ClientError> {
        let query = match format {
            BackupFormat::Automatic => "format=3&max_format=4",
            BackupFormat::Plain => "format=3",
            BackupFormat::Compressed => "format=4",
        };
        let path = match revision {
            Some(revision) => format!("/backup/at?revision={revision}&{query}"),
            None => format!("/backup?{query}"),
        };
        let call = self.call(Method::GET, path, Bytes::new(), Repeat::Freely);
        let call = Call { error_trailer: Some(BackupBody::ERROR_TRAILER), probes_first: true, ..call };
        let (address, body) = self.inner.http.open(&call).await?;
        Ok(BackupBody { address, body, wait: ChunkWait::default() })
    }

    /// Tells the cluster that a backup has been stored at `location`. The cluster records this in its audit
    /// log and in its last-backup metric.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn report_stored_backup(&self, location: &str) -> Result<(), ClientError> {
        let body = to_json(&StoredBackupForm { location: location.to_owned() });
        let call = self.call(Method::POST, "/backup/stored", body, Repeat::Freely);
        self.send::<IgnoredAny>(call).await.map(drop)
    }

    /// Reads the cluster's catalog: its leases, users, roles and clients. `known` is the checksum of a
    /// catalog that the caller already has. If it still matches, the reply omits the catalog.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn backup_catalog(&self, known: Option<u32>) -> Result<CatalogForm, ClientError> {
        let query = known.map(|known| format!("?known={known}")).unwrap_or_default();
        self.fetch(format!("/backup/catalog{query}")).await
    }

    /// Reports to the cluster how far a backup chain lags behind it. `behind` is the age of the newest state
    /// that the chain can restore. The cluster shows this lag in its status and metrics.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn report_backup_chain(&self, behind: Duration) -> Result<(), ClientError> {
        let deadline = Deadline::after(Duration::from_millis(PROGRESS_TIMEOUT_MS));
        let body =
            to_json(&ChainProgressForm { behind_ms: behind.as_millis().try_into().unwrap_or(u32::MAX) });
        let call = Call::new(Method::POST, "/backup/progress", body, Repeat::Freely, deadline);
        self.send::<IgnoredAny>(call).await.map(drop)
    }

    /// Sends one step of a restore to the cluster, such as its begin, a chunk of keys, or its commit.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn restore_step(&self, step: &RestoreStep) -> Result<Reply, ClientError> {
        let Decoded(reply): Decoded<Reply> = self.send_step(step).await?;
        self.note_revision(reply.revision.into());
        Ok(reply)
    }

    /// Like `restore_step`, but the reply may also include a report. The report says whether the source's
    /// revision numbers were kept, and how many users, roles and clients were added. Only two steps can have
    /// one: `Commit`, and `Mirror`, which copies the source's later changes after an import.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn restore_step_with_report(
        &self,
        step: &RestoreStep,
    ) -> Result<RestoreReplyForm, ClientError> {
        let reply: RestoreReplyForm = self.send_step(step).await?;
        self.note_revision(Revision(reply.write.revision));
        Ok(reply)
    }

    async fn send_step<R: Decodable>(&self, step: &RestoreStep) -> Result<R, ClientError> {
        let body = to_json(&RestoreForm::from(step));
        let repeat = if step.is_idempotent() { Repeat::WithSession } else { Repeat::Never };
        let effect = match step.step {
            Some(Step::Commit(_) | Step::RaiseRevision(_) | Step::Mirror(_)) => Effect::Write,
            _ => Effect::Staging,
        };
        let call = Call { effect, ..self.call(Method::POST, "/restore", body, repeat) };
        self.send(call).await
    }
}

impl BackupBody {
    /// Name of the HTTP trailer in which a node says why a backup failed while streaming. A client asks for
    /// the trailer by sending a request header with the same name.
    pub const ERROR_TRAILER: &str = "aspen-error";

    /// The address of the node that sends the backup.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the next chunk, or `None` at the end of the backup. It waits at most `CHUNK_TIMEOUT_MS` for a
    /// chunk. If the future is dropped, no data is lost, and the next call continues the same wait.
    ///
    /// # Errors
    /// [`ClientError::BrokenOff`].
    pub async fn next_piece(&mut self) -> Result<Option<Bytes>, ClientError> {
        let broken_off = |reason| ClientError::BrokenOff { address: self.address.clone(), reason };
        let timeout_ms = CHUNK_TIMEOUT_MS;
        loop {
            let frame = self.wait.limit(self.body.frame()).await;
            match frame.ok_or_else(|| broken_off(format!("no data arrived for {timeout_ms} ms")))? {
                None => return Ok(None),
                Some(Err(error)) => return Err(broken_off(with_causes(&error))),
                Some(Ok(frame)) => {
                    if let Some(reason) = frame.trailers_ref().and_then(|all| all.get(Self::ERROR_TRAILER)) {
                        return Err(broken_off(String::from_utf8_lossy(reason.as_bytes()).into_owned()));
                    }
                    if let Ok(chunk) = frame.into_data() {
                        return Ok(Some(chunk));
                    }
                }
            }
        }
    }
}

/// How much of `CHUNK_TIMEOUT_MS` has passed. It is kept between calls, so that a caller which keeps
/// cancelling still learns of an unresponsive node.
#[derive(Debug, Default)]
struct ChunkWait {
    steps: u64,
    step_ends_at: Option<Instant>,
}

impl ChunkWait {
    /// Waits for `work`, or returns `None` at the timeout. Time during which this process is suspended barely
    /// counts, because the wait consists of many short timers. One long timer would expire during the
    /// suspension, before the connection could read the data that has arrived meanwhile.
    async fn limit<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        let mut result = None;
        while result.is_none() && self.steps < CHUNK_TIMEOUT_MS / WAIT_STEP_MS {
            let ends_at =
                self.step_ends_at.get_or_insert_with(|| Instant::now() + Duration::from_millis(WAIT_STEP_MS));
            result = tokio::time::timeout_at(*ends_at, &mut work).await.ok();
            (self.steps, self.step_ends_at) = (self.steps + 1, None);
        }
        self.steps = 0;
        result
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_of_the_process_does_not_use_up_the_time_for_a_chunk() {
        let mut wait = ChunkWait::default();
        let mut waiting = Box::pin(wait.limit(std::future::pending::<()>()));
        assert_eq!((&mut waiting).now_or_never(), None);
        tokio::time::advance(Duration::from_secs(120)).await;
        let resumed = Instant::now();
        assert_eq!(waiting.await, None);
        assert_eq!(resumed.elapsed().as_secs(), 29);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_waits_for_a_chunk_add_up_to_the_timeout() {
        let (mut wait, began) = (ChunkWait::default(), Instant::now());
        while tokio::time::timeout(Duration::from_millis(300), wait.limit(std::future::pending::<()>()))
            .await
            .is_err()
        {
            assert!(began.elapsed().as_secs() < 31, "the wait never ends");
        }
        assert_eq!(began.elapsed().as_secs(), 30);
    }
}
