//! The operator's calls for backups. Any member can stream a backup, and a restore is sent one step at a
//! time.

use std::time::Duration;

use aspen_model::json::{CatalogForm, ChainProgressForm, RestoreForm, RestoreReplyForm, StoredBackupForm};
use aspen_model::restore_step::Step;
use aspen_model::{RestoreStep, Revision};
use bytes::Bytes;
use hyper::Method;
use serde::de::IgnoredAny;

use super::Admin;
use crate::request::{Call, Deadline, Repeat};
use crate::{BackupBody, BackupFormat, ClientError, Effect, to_json};

/// Timeout of the request that reports a backup chain's progress to the cluster. It can be short, because a
/// node answers within a second, and the next report follows a few seconds later.
const PROGRESS_TIMEOUT_MS: u64 = 1_500;

impl Admin<'_> {
    /// Requests a backup in `format`, and returns the stream of its bytes.
    ///
    /// With a `revision`, the backup has the keys as of that revision, and the current leases, users and
    /// roles. If a key's lease has ended since then, the backup gives that lease a TTL of 60 s.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn backup_as(
        self,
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
        let call = self.client.call(Method::GET, path, Bytes::new(), Repeat::Freely);
        let call = Call { error_trailer: Some(BackupBody::ERROR_TRAILER), probes_first: true, ..call };
        let (address, body) = self.client.inner.http.open(&call).await?;
        Ok(BackupBody::new(address, body))
    }

    /// Tells the cluster that a backup has been stored at `location`. The cluster records this in its audit
    /// log and in its last-backup metric.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn report_stored_backup(self, location: &str) -> Result<(), ClientError> {
        let body = to_json(&StoredBackupForm { location: location.to_owned() });
        let call = self.client.call(Method::POST, "/backup/stored", body, Repeat::Freely);
        self.client.send::<IgnoredAny>(call).await.map(drop)
    }

    /// Reads the cluster's catalog: its leases, users, roles and clients. `known` is the checksum of a
    /// catalog that the caller already has. If it still matches, the reply omits the catalog.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn backup_catalog(self, known: Option<u32>) -> Result<CatalogForm, ClientError> {
        let query = known.map(|known| format!("?known={known}")).unwrap_or_default();
        self.client.fetch(format!("/backup/catalog{query}")).await
    }

    /// Reports to the cluster how far a backup chain lags behind it. `behind` is the age of the newest state
    /// that the chain can restore. The cluster shows this lag in its status and metrics.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn report_backup_chain(self, behind: Duration) -> Result<(), ClientError> {
        let deadline = Deadline::after(Duration::from_millis(PROGRESS_TIMEOUT_MS));
        let body =
            to_json(&ChainProgressForm { behind_ms: behind.as_millis().try_into().unwrap_or(u32::MAX) });
        let call = Call::new(Method::POST, "/backup/progress", body, Repeat::Freely, deadline);
        self.client.send::<IgnoredAny>(call).await.map(drop)
    }

    /// Sends one step of a restore to the cluster, such as its begin, a chunk of keys, or its commit.
    ///
    /// The reply to `Commit`, and to `Mirror`, which copies the source's later changes after an import, may
    /// include a report. It says whether the source's revision numbers were kept, and how many users, roles
    /// and clients were added.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn restore_step(self, step: &RestoreStep) -> Result<RestoreReplyForm, ClientError> {
        let body = to_json(&RestoreForm::from(step));
        let repeat = if step.is_idempotent() { Repeat::WithSession } else { Repeat::Never };
        let effect = match step.step {
            Some(Step::Commit(_) | Step::RaiseRevision(_) | Step::Mirror(_)) => Effect::Write,
            _ => Effect::Staging,
        };
        let call = Call { effect, ..self.client.call(Method::POST, "/restore", body, repeat) };
        let reply: RestoreReplyForm = self.client.send(call).await?;
        self.client.note_revision(Revision(reply.write.revision));
        Ok(reply)
    }
}
