//! Keeps a job from starting twice in one period, for [`KvClient::lock_if_due`] and
//! `aspen lock --skip-within`.
//!
//! The key `NAME.last-start` holds the time of the last start, as in `2027-01-08T02:00:03.120Z`. It is not
//! under `NAME/`, where it would block the lock. It has a lease, so it goes some time after the last run, and
//! an import of configuration leaves it alone. Only the time in it decides, because outages prolong a lease.
//!
//! # Invariants
//!
//! - Only the holder of the lock writes the key, and only just before it starts the job. A skip writes
//!   nothing.
//! - All times are the cluster's. This machine only measures how long the call has waited.
//! - A call is judged by when it was made. So one that has waited for a long run of the job still skips.

use std::convert::Infallible;
use std::time::Duration;

use aspen_model::limits::LEASE_TTL_MAX_S;
use aspen_model::{Compare, KeyValue, RequestOp, Revision};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, TimeDelta, Utc};
use tokio::time::Instant;

use super::is_lease_gone;
use super::lock::{Lock, checked_name};
use crate::txn::{self, Txn};
use crate::{ClientError, KvClient};

/// How long the key outlives the period. A job whose period is raised meanwhile still finds its last start.
const KEPT_AFTER_PERIOD: Duration = Duration::from_secs(32 * 86_400);

impl KvClient {
    /// Acquires the [lock](Self::lock) `name` for a periodic job, and records that the job starts now.
    /// Returns `None` instead if the job has started within `period` before this call, or while the call
    /// waited for the lock. So if several machines have the same schedule, one of them runs the job. Pass
    /// about half of the time between two runs.
    ///
    /// The record is the key `NAME.last-start`, which `aspen lock --skip-within` uses too. Its time is the
    /// cluster's. A job that fails has still started. To allow another run, delete that key.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn send_invoices() {}
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
    /// if let Some(lock) = client.lock_if_due("/app/invoices", Duration::from_hours(12), 10).await? {
    ///     tokio::select! {
    ///         reason = lock.lost() => return Err(reason),
    ///         () = send_invoices() => lock.release().await?,
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Self::lock`], [`ClientError::BadLastStart`], and an outage while the record is read or
    /// written. A call that fails or is cancelled may have recorded the start, and the job then runs nowhere
    /// in this period.
    pub async fn lock_if_due(
        &self,
        name: impl AsRef<[u8]>,
        period: Duration,
        ttl_s: u64,
    ) -> Result<Option<Lock>, ClientError> {
        let name = checked_name(name.as_ref())?;
        let last_start = LastStart::new(self, name, period);
        if let Err(reason) = last_start.skip_early().await {
            return reason.unless_skipped();
        }
        let lock = self.lock(name, ttl_s).await?;
        let started = last_start.start_if_due(lock.fence(), lock.lost(), || Ok::<_, Infallible>(()));
        let Err(reason) = Box::pin(started).await else { return Ok(Some(lock)) };
        // A program may exit after a skip, which would end a release in the background.
        lock.release().await.ok();
        reason.unless_skipped()
    }
}

/// One attempt to start a periodic job. It is public only for `aspen lock`, which takes the lock itself.
#[doc(hidden)]
pub struct LastStart<'c> {
    client: &'c KvClient,
    key: Bytes,
    period: Duration,
    called_at: Instant,
}

/// Why a job was not started.
#[doc(hidden)]
pub enum NotStarted {
    /// The job has last started at this time, in the format of RFC 3339.
    Skipped(String),
    /// The lock was lost.
    Lost(ClientError),
    /// The last start could not be read or recorded.
    Failed(ClientError),
}

impl From<ClientError> for NotStarted {
    fn from(error: ClientError) -> Self {
        Self::Failed(error)
    }
}

impl NotStarted {
    fn unless_skipped(self) -> Result<Option<Lock>, ClientError> {
        match self {
            Self::Skipped(_) => Ok(None),
            Self::Lost(error) | Self::Failed(error) => Err(error),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Run,
    Skip,
    /// A clock has jumped. Skipping until then could drop runs for months without a sign.
    InFuture,
}

/// Decides about a call that was made `waited` before `now`, if the job has last `started` at that time.
fn decide(started: DateTime<Utc>, now: DateTime<Utc>, waited: Duration, period: Duration) -> Decision {
    let span = |duration| TimeDelta::from_std(duration).unwrap_or(TimeDelta::MAX);
    match now - started {
        age if age < -span(period) => Decision::InFuture,
        age if age < span(period.saturating_add(waited)) => Decision::Skip,
        _ => Decision::Run,
    }
}

impl<'c> LastStart<'c> {
    /// Begins an attempt for the job of the lock `name`. The attempt is judged by the time of this call.
    pub fn new(client: &'c KvClient, name: &[u8], period: Duration) -> Self {
        Self { client, key: [name, b".last-start"].concat().into(), period, called_at: Instant::now() }
    }

    /// Fails if the job is not due, so that the caller need not wait for the lock. If a member answers that
    /// it cannot serve, the caller waits for the lock as usual, and decides afterwards.
    pub async fn skip_early(&self) -> Result<(), NotStarted> {
        match self.ensure_due().await {
            Err(NotStarted::Failed(error @ ClientError::Refused { .. })) if error.is_unavailable() => Ok(()),
            due => due.map(drop),
        }
    }

    /// Records the start and calls `start`, if the job is due. If `start` fails, deletes the record, so that
    /// another machine tries the job. `fence` has the comparisons of the lock's key that are true while the
    /// caller holds the lock, and `lost` completes when it no longer does.
    pub async fn start_if_due<T, E>(
        &self,
        fence: Vec<Compare>,
        lost: impl Future<Output = ClientError>,
        start: impl FnOnce() -> Result<T, E>,
    ) -> Result<Result<T, E>, NotStarted> {
        let mut lost = Box::pin(lost);
        let (time, lease) = tokio::select! {
            biased;
            reason = &mut lost => return Err(NotStarted::Lost(reason)),
            record = self.next_record() => record?,
        };
        let put = txn::put_with_lease(&self.key, &time, lease);
        let written = tokio::select! {
            biased;
            reason = lost => Err(NotStarted::Lost(reason)),
            written = self.write(fence.clone(), put) => written.map_err(NotStarted::Failed),
        };
        match written {
            Ok(true) => {}
            Ok(false) => return Err(NotStarted::Lost(ClientError::OutOfQueue { key: fence[0].key.clone() })),
            Err(reason) => {
                // The write may have taken effect. Without the lock, only its value proves that it is ours.
                self.take_back(vec![txn::has_value(&self.key, time)]).await;
                return Err(reason);
            }
        }
        let started = start();
        if started.is_err() && self.take_back(fence).await {
            self.client.revoke_lease(lease).await.ok();
        }
        Ok(started)
    }

    /// Deletes the record of a job that has not started, so that another machine tries it. Returns whether it
    /// has.
    async fn take_back(&self, is_own: Vec<Compare>) -> bool {
        self.write(is_own, txn::delete(&self.key)).await.unwrap_or(false)
    }

    /// Returns the cluster's time and the key, or fails with the reason to skip the job.
    async fn ensure_due(&self) -> Result<(DateTime<Utc>, Option<KeyValue>), NotStarted> {
        let stored = self.client.get(&self.key).await?;
        let now_ms = self.client.revision_times(Revision(0), Revision(0)).await?.now_ms;
        let now = DateTime::from_timestamp_millis(now_ms.cast_signed()).unwrap_or_default();
        let Some(KeyValue { value, .. }) = &stored else { return Ok((now, None)) };
        let bad = |problem| ClientError::BadLastStart { key: self.key.clone(), problem };
        let started = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        let started = started.ok_or_else(|| bad("holds no time"))?;
        match decide(started, now, self.called_at.elapsed(), self.period) {
            Decision::Run => Ok((now, stored)),
            Decision::InFuture => Err(bad("holds a time in the future").into()),
            Decision::Skip => Err(NotStarted::Skipped(started.to_rfc3339_opts(SecondsFormat::Secs, true))),
        }
    }

    /// Returns the present time and a lease to store it with, if the job is due.
    async fn next_record(&self) -> Result<(String, u64), NotStarted> {
        let (now, stored) = self.ensure_due().await?;
        let lease = self.lease_after(stored.and_then(|kv| kv.lease_id())).await?;
        Ok((now.to_rfc3339_opts(SecondsFormat::Millis, true), lease))
    }

    /// Returns a lease for the key. It renews the `previous` one if it can, so that a frequent job has only
    /// one.
    async fn lease_after(&self, previous: Option<u64>) -> Result<u64, ClientError> {
        let ttl_s =
            self.period.saturating_add(KEPT_AFTER_PERIOD).as_secs().min(LEASE_TTL_MAX_S.cast_unsigned());
        if let Some(previous) = previous {
            match self.client.renew_lease(previous).await {
                Ok(renewed) if renewed.ttl_s >= ttl_s => return Ok(previous),
                Err(error) if !is_lease_gone(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(self.client.grant_lease(ttl_s, None).await?.lease)
    }

    async fn write(&self, conditions: Vec<Compare>, operation: RequestOp) -> Result<bool, ClientError> {
        Ok(self.client.txn(Txn::new().when(conditions).then([operation])).await?.succeeded())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_counts_from_the_start_to_the_call() {
        let (started, hours) = (DateTime::<Utc>::default(), Duration::from_hours);
        for (now_h, waited_h, expected) in [
            (0, 0, Decision::Skip),
            (11, 0, Decision::Skip),
            (12, 0, Decision::Run),
            (30, 29, Decision::Skip),
            (30, 6, Decision::Run),
            (-1, 0, Decision::Skip),
            (-13, 0, Decision::InFuture),
        ] {
            let now = started + TimeDelta::hours(now_h);
            assert_eq!(decide(started, now, hours(waited_h), hours(12)), expected, "{now_h} {waited_h}");
        }
        assert_eq!(decide(started, DateTime::<Utc>::MAX_UTC, hours(1), Duration::MAX), Decision::Skip);
    }
}
