//! `aspen lock --skip-within`, which keeps a job from starting twice in one period.
//!
//! The key `NAME.last-start` holds the time of the last start, as in `2027-01-08T02:00:03.120Z`. It is not
//! under `NAME/`, where it would block the lock. It has a lease, so it goes some time after the last run, and
//! an import of configuration leaves it alone. Only the time in it decides, because outages prolong a lease.
//!
//! # Invariants
//!
//! - Only the holder of the lock writes the key, and only just before it starts the job. A skip writes
//!   nothing.
//! - All times are the cluster's. This machine only measures how long the command has waited.
//! - A command is judged by when it was called. So one that has waited for a long run of the job still skips.

use std::time::Duration;

use aspen_client::{ClientError, Held, KvClient};
use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{
    Compare, DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RequestOp, Revision, TxnRequest, code,
};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, TimeDelta, Utc};
use tokio::time::Instant;

use crate::error::CliError;
use crate::error::lock::LockError;
use crate::job::Job;
use crate::output::readable;

/// How long the key outlives the period. A job whose period is raised meanwhile still finds its last start.
const KEPT_AFTER_PERIOD: Duration = Duration::from_secs(32 * 86_400);

pub(super) struct LastStart<'c> {
    client: &'c KvClient,
    name: Bytes,
    key: Bytes,
    period: Duration,
    exit_code: u8,
    called_at: Instant,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Run,
    Skip,
    /// A clock has jumped. Skipping until then could drop runs for months without a sign.
    InFuture,
}

/// Decides about a command that was called `waited` before `now`, if the job has last `started` at that time.
fn decide(started: DateTime<Utc>, now: DateTime<Utc>, waited: Duration, period: Duration) -> Decision {
    let span = |duration| TimeDelta::from_std(duration).unwrap_or(TimeDelta::MAX);
    match now - started {
        age if age < -span(period) => Decision::InFuture,
        age if age < span(period.saturating_add(waited)) => Decision::Skip,
        _ => Decision::Run,
    }
}

impl<'c> LastStart<'c> {
    pub(super) fn new(client: &'c KvClient, name: &Bytes, period: Duration, exit_code: u8) -> Self {
        let key = [name, &b".last-start"[..]].concat().into();
        Self { client, name: name.clone(), key, period, exit_code, called_at: Instant::now() }
    }

    /// Fails if the job is not due, so that the command need not wait for the lock. If a member answers that
    /// it cannot serve, the command waits for the lock as usual, and decides afterwards.
    pub(super) async fn skip_early(&self) -> Result<(), CliError> {
        match self.ensure_due().await {
            Err(CliError::Client(error @ ClientError::Refused { .. })) if error.is_unavailable() => Ok(()),
            due => due.map(drop),
        }
    }

    /// Records the start and calls `start`, if the job is due. `guard` is the lock, which must keep `margin`
    /// of its time to live.
    pub(super) async fn start_if_due(
        &self,
        guard: &mut Held,
        margin: Duration,
        start: impl FnOnce() -> Result<Job, CliError>,
    ) -> Result<Job, CliError> {
        let created = TargetUnion::CreateRevision(guard.created.into());
        let (lock_key, is_holder) =
            (guard.key.clone(), Compare::new(&guard.key, CompareResult::Equal, created));
        let lost = |source: ClientError| CliError::Lost { name: readable(&self.name), source: source.into() };
        let record = tokio::select! {
            biased;
            source = guard.lost_but_for(margin) => return Err(lost(source)),
            record = self.next_record() => record?,
        };
        let written = tokio::select! {
            biased;
            source = guard.lost_but_for(margin) => Err(lost(source)),
            written = self.write(is_holder.clone(), record.clone().into()) => written.map_err(CliError::from),
        };
        match written {
            Ok(true) => {}
            Ok(false) => return Err(lost(ClientError::out_of_queue(lock_key))),
            Err(error) => {
                // The write may have taken effect. Without the lock, only its value proves that it is ours.
                let own_value = TargetUnion::Value(record.value);
                self.take_back(Compare::new(&self.key, CompareResult::Equal, own_value)).await;
                return Err(error);
            }
        }
        let started = start();
        if started.is_err() && self.take_back(is_holder).await {
            self.client.revoke_lease(record.lease.cast_unsigned()).await.ok();
        }
        started
    }

    /// Deletes the record of a job that has not started, so that another machine tries it. Returns whether it
    /// has.
    async fn take_back(&self, is_own: Compare) -> bool {
        self.write(is_own, DeleteRangeRequest::from(KeyRange::key(&self.key)).into()).await.unwrap_or(false)
    }

    /// Returns the cluster's time and the key, or fails with the reason to skip the job.
    async fn ensure_due(&self) -> Result<(DateTime<Utc>, Option<KeyValue>), CliError> {
        let stored = self.client.get(&self.key).await?;
        let now_ms = self.client.revision_times(Revision(0), Revision(0)).await?.now_ms;
        let now = DateTime::from_timestamp_millis(now_ms.cast_signed()).unwrap_or_default();
        let Some(KeyValue { value, .. }) = &stored else { return Ok((now, None)) };
        let bad = |problem| LockError::BadLastStart { key: readable(&self.key), problem };
        let started = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        let started = started.ok_or_else(|| bad("holds no time"))?;
        match decide(started, now, self.called_at.elapsed(), self.period) {
            Decision::Run => Ok((now, stored)),
            Decision::InFuture => Err(bad("holds a time in the future").into()),
            Decision::Skip => {
                let started = started.to_rfc3339_opts(SecondsFormat::Secs, true);
                Err(LockError::Skipped { name: readable(&self.name), started, exit_code: self.exit_code }
                    .into())
            }
        }
    }

    /// Returns the write that stores the present time, if the job is due.
    async fn next_record(&self) -> Result<PutRequest, CliError> {
        let (now, stored) = self.ensure_due().await?;
        let lease = self.lease_after(stored.map_or(0, |kv| kv.lease).cast_unsigned()).await?;
        let put = PutRequest::new(&self.key, now.to_rfc3339_opts(SecondsFormat::Millis, true));
        Ok(PutRequest { lease: lease.cast_signed(), ..put })
    }

    /// Returns a lease for the key. It renews the `previous` one if it can, so that a frequent job has only
    /// one.
    async fn lease_after(&self, previous: u64) -> Result<u64, ClientError> {
        let ttl_s = (self.period + KEPT_AFTER_PERIOD).as_secs();
        if previous != 0 {
            match self.client.renew_lease(previous).await {
                Ok(renewed) if renewed.ttl_s >= ttl_s => return Ok(previous),
                Err(error) if error.code() != code::LEASE_NOT_FOUND => return Err(error),
                _ => {}
            }
        }
        Ok(self.client.grant_lease(ttl_s, None).await?.lease)
    }

    async fn write(&self, condition: Compare, operation: RequestOp) -> Result<bool, ClientError> {
        let txn = TxnRequest { compare: vec![condition], success: vec![operation], failure: Vec::new() };
        Ok(self.client.txn(txn).await?.succeeded())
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
    }
}
