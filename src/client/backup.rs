//! A backup, as a member streams it over HTTP.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::Instant;

use super::request::with_causes;
use super::{Address, ClientError, KvClient};

/// Timeout for the next chunk of a backup. A node with a slow disk may pause for a long time.
const CHUNK_TIMEOUT_MS: u64 = 30_000;

/// Length of each of the short timers that together make up `CHUNK_TIMEOUT_MS`. If this process is suspended,
/// for example by Ctrl-Z, only the current timer expires, and not the whole timeout.
const WAIT_STEP_MS: u64 = 1_000;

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
    /// unless the cluster version is below 5. [`Admin::backup_as`](crate::Admin::backup_as) has more options.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn backup(&self) -> Result<BackupBody, ClientError> {
        self.admin().backup_as(BackupFormat::Automatic, None).await
    }
}

impl BackupBody {
    /// Name of the HTTP trailer in which a node says why a backup failed while streaming. A client asks for
    /// the trailer by sending a request header with the same name.
    pub const ERROR_TRAILER: &str = "aspen-error";

    pub(super) fn new(address: Address, body: Incoming) -> Self {
        Self { address, body, wait: ChunkWait::default() }
    }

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
        loop {
            let frame = self.wait.limit(self.body.frame()).await;
            match frame.ok_or_else(|| broken_off(format!("no data arrived for {CHUNK_TIMEOUT_MS} ms")))? {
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
