//! Renews a lease, and knows until when it certainly exists.
//!
//! # Invariants
//!
//! - A lease's time counts from the start of the last call that renewed or granted it. The cluster counts
//!   from a later moment, so the lease never expires before [`Renewal::ends`].
//! - Every future here may be dropped. A renewal begins only while one is polled, but finishes by itself.

use std::time::Duration;

use aspen_model::json::LeaseForm;
use aspen_model::limits::LEASE_TTL_MAX_S;
use tokio::task::JoinSet;

use super::clock::Moment;
use super::owned::OwnedLease;
use super::{RETRY_PAUSE, is_lease_gone};
use crate::{ClientError, KvClient};

/// How many times a lease is renewed within one TTL.
const RENEWALS_PER_TTL: u32 = 3;

/// A lease, and the state of its renewal.
#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) client: KvClient,
    pub(super) id: u64,
    pub(super) ttl: Duration,
    /// The earliest time at which the lease can expire, unless it is renewed.
    pub(super) ends: Moment,
    /// The renewal in flight, if any, which returns the new `ends`. It is a task, because a stored future
    /// that is not polled could block other calls, for example in the middle of a login.
    pending: JoinSet<Result<Moment, ClientError>>,
}

impl Renewal {
    /// Renews the lease `id` if it still exists. Otherwise grants a new lease, and stores its ID in `id`.
    pub(super) async fn resume_or_grant(
        client: &KvClient,
        ttl_s: u64,
        id: &mut Option<u64>,
    ) -> Result<Self, ClientError> {
        if let Some(id) = *id {
            let asked_at = Moment::now();
            match client.renew_lease(id).await {
                Err(error) if is_lease_gone(&error) => {}
                renewed => return Ok(Self::new(client, renewed?, asked_at)),
            }
        }
        let asked_at = Moment::now();
        let granter = client.clone();
        // If this call is cancelled, the task still learns the lease's ID, and dropping its result revokes
        // the lease.
        let grant = tokio::spawn(async move {
            let granted = granter.grant_lease(ttl_s, None).await?;
            Ok::<_, ClientError>((granted, OwnedLease::new(&granter, Some(granted.lease))))
        });
        let (granted, owned) =
            grant.await.map_err(|error| client.unanswered(Duration::ZERO, &error.to_string()))??;
        owned.disown();
        *id = Some(granted.lease);
        Ok(Self::new(client, granted, asked_at))
    }

    fn new(client: &KvClient, lease: LeaseForm, asked_at: Moment) -> Self {
        let ttl = Duration::from_secs(lease.ttl_s.min(LEASE_TTL_MAX_S.cast_unsigned()));
        Self { client: client.clone(), id: lease.lease, ttl, ends: asked_at + ttl, pending: JoinSet::new() }
    }

    /// The time that the lease has left when a renewal becomes due.
    fn left_when_due(&self) -> Duration {
        self.ttl - self.ttl / RENEWALS_PER_TTL
    }

    pub(super) fn is_due(&self) -> bool {
        self.ends.left() <= self.left_when_due()
    }

    /// Renews the lease until that fails, and returns the error. [`Self::renew`] explains `margin`.
    pub(super) async fn keep_alive(&mut self, margin: Duration) -> ClientError {
        loop {
            if let Err(error) = self.renew_when_due(margin).await {
                return error;
            }
        }
    }

    pub(super) async fn renew_when_due(&mut self, margin: Duration) -> Result<(), ClientError> {
        self.ends.approach(self.left_when_due()).await;
        self.renew(margin).await
    }

    /// Renews the lease once, retrying while the cluster is unavailable. Gives up when only the time `margin`
    /// remains before the lease can expire.
    pub(super) async fn renew(&mut self, margin: Duration) -> Result<(), ClientError> {
        loop {
            if self.pending.is_empty() && self.ends.left() > margin {
                self.pending.spawn(renew_once(self.client.clone(), self.id, self.ttl, self.ends));
            }
            let answer = tokio::select! {
                // An answer that has arrived while this future was not polled still counts.
                biased;
                Some(answer) = self.pending.join_next() => answer,
                () = self.ends.approach(margin) => {
                    self.pending = JoinSet::new();
                    return Err(not_renewed(&self.client, self.ttl.saturating_sub(margin)));
                }
            };
            match answer {
                Ok(Ok(ends)) => {
                    self.ends = ends;
                    if ends.left() > margin {
                        return Ok(());
                    }
                }
                Ok(Err(error)) if is_lease_gone(&error) || error.is_permanent() => {
                    self.end();
                    return Err(error);
                }
                Ok(Err(error))
                    if !error.is_unavailable() || self.ends.left().saturating_sub(margin) <= RETRY_PAUSE =>
                {
                    return Err(error);
                }
                Ok(Err(_)) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Records that the lease can no longer be relied on.
    pub(super) fn end(&mut self) {
        self.ends = Moment::now();
        self.pending = JoinSet::new();
    }
}

/// Makes one call to renew a lease that lasts until `ends`, and returns its new end.
async fn renew_once(client: KvClient, id: u64, ttl: Duration, ends: Moment) -> Result<Moment, ClientError> {
    let asked_at = Moment::now();
    tokio::select! {
        biased;
        renewed = client.renew_lease(id) => renewed.map(|_| asked_at + ttl),
        () = ends.approach(Duration::ZERO) => Err(not_renewed(&client, ttl)),
    }
}

/// Returns the error for a lease that has gone without a renewal for the time `waited`.
pub(super) fn not_renewed(client: &KvClient, waited: Duration) -> ClientError {
    client.unanswered(waited, "the lease was not renewed in time, or this process was paused")
}
