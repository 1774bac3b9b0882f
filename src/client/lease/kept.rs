//! [`Lease`], a lease that a task keeps alive.
//!
//! # Invariants
//!
//! - The handle compares the deadline with the clock itself, so it reports a loss even if the task does not
//!   run.
//! - A loss is final. The first reason stays, and a renewal that is answered later changes nothing.

use std::time::Duration;

use aspen_model::Reply;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::clock::Moment;
use super::leased_put;
use super::owned::OwnedLease;
use super::renewal::{Renewal, not_renewed};
use crate::{ClientError, KvClient};

/// A lease counts as lost when only its TTL divided by this number is left. Its holder has that time to stop
/// working. The rest is needed for renewals that wait for a failover.
const WARNING_PART_OF_TTL: u32 = 10;

/// The earliest time at which the lease can expire, or the reason why it is lost.
type State = watch::Sender<Result<Moment, ClientError>>;

/// A lease that renews itself for as long as this handle lives. [`KvClient::keep_lease`] makes one.
///
/// Dropping the handle revokes the lease in the background, which deletes its keys. A program that is about
/// to exit awaits [`Lease::revoke`] instead, because background work ends with the runtime. A lost lease does
/// not come back. For a key that does, see [`KvClient::register`].
///
/// ```no_run
/// # async fn serve() {}
/// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
/// let lease = client.keep_lease(10).await?;
/// lease.put("/app/shards/3/owner", "berlin").await?;
/// lease.put("/app/shards/7/owner", "berlin").await?;
/// tokio::select! {
///     reason = lease.lost() => Err(reason),
///     () = serve() => lease.revoke().await,
/// }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the lease is revoked when this is dropped"]
pub struct Lease {
    pub(super) client: KvClient,
    id: u64,
    ttl: Duration,
    state: State,
    /// The task that renews the lease. Dropping the set ends it.
    _task: JoinSet<()>,
    owned: OwnedLease,
}

impl KvClient {
    /// Grants a lease, and renews it in a background task while the returned handle lives. If the process
    /// dies, the lease expires `ttl_s` seconds after its last renewal. With 10 s or more, it survives the
    /// failure of a member.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn keep_lease(&self, ttl_s: u64) -> Result<Lease, ClientError> {
        let mut owned = OwnedLease::new(self, None);
        let mut renewal = Renewal::resume_or_grant(self, ttl_s, &mut owned.id).await?;
        // A grant that has waited for a failover may have used up the lease's time.
        if renewal.is_due() {
            renewal = Renewal::resume_or_grant(self, ttl_s, &mut owned.id).await?;
        }
        owned.disown();
        Ok(Lease::keep(renewal, std::future::pending()))
    }
}

impl Lease {
    /// Takes over a lease, and renews it until that fails or `other_loss` completes.
    pub(super) fn keep(
        mut renewal: Renewal,
        other_loss: impl Future<Output = ClientError> + Send + 'static,
    ) -> Self {
        let (client, id, ttl) = (renewal.client.clone(), renewal.id, renewal.ttl);
        let state = State::new(Ok(renewal.ends));
        let shared = state.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let renew = async {
                while shared.borrow().is_ok() {
                    let renewed = renewal.renew_when_due(ttl / WARNING_PART_OF_TTL).await;
                    publish(&shared, renewed.map(|()| renewal.ends));
                }
            };
            tokio::select! {
                () = renew => {}
                reason = other_loss => publish(&shared, Err(reason)),
            }
        });
        Self { owned: OwnedLease::new(&client, Some(id)), client, id, ttl, state, _task: task }
    }

    /// The lease's ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Sets a key that the cluster deletes when the lease ends.
    ///
    /// # Errors
    /// See [`ClientError`]. The code is `lease_not_found` if the lease has ended.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Reply, ClientError> {
        let result = self.client.txn(leased_put(key, value, self.id)).await;
        match result {
            Err(error) if super::is_lease_gone(&error) => Err(self.lose(error)),
            result => result,
        }
    }

    /// Waits until the lease is lost or may soon be, and returns the reason. The lease is renewed whether or
    /// not this is awaited, and the future can be dropped at any time.
    ///
    /// - If renewals fail, this returns a tenth of the time to live before the lease can expire. The time
    ///   counts from the sending of the last answered renewal, and runs while the machine is suspended. A
    ///   process that was paused for longer learns of the loss when it runs again.
    /// - If another client revokes the lease, the next renewal finds that out, within a third of the time to
    ///   live. The code is then `lease_not_found`.
    /// - After a disaster recovery of the cluster, the reason is [`ClientError::OtherCluster`].
    ///
    /// A lost lease is no longer renewed, and every later call returns the same reason. That reason is never
    /// an [outage](ClientError::is_outage), because only a new lease helps.
    pub async fn lost(&self) -> ClientError {
        let mut changes = self.state.subscribe();
        loop {
            let ends = match self.ends() {
                Ok(ends) => ends,
                Err(reason) => return reason,
            };
            tokio::select! {
                () = ends.approach(self.margin()) => {}
                _ = changes.changed() => {}
            }
        }
    }

    /// Checks the lease without waiting, and without a request. It reads the clock, so it is also right in
    /// code that blocks the runtime.
    ///
    /// # Errors
    /// The reason that [`Lease::lost`] would return now.
    pub fn check(&self) -> Result<(), ClientError> {
        self.ends().map(drop)
    }

    /// Revokes the lease, which deletes its keys. It succeeds too if the lease has already ended.
    ///
    /// # Errors
    /// See [`ClientError`]. After an error, the lease still expires by itself.
    pub async fn revoke(self) -> Result<(), ClientError> {
        self.owned.revoke().await
    }

    /// Records that the lease is lost, and returns `reason`.
    pub(super) fn lose(&self, reason: ClientError) -> ClientError {
        publish(&self.state, Err(reason.clone()));
        reason
    }

    fn margin(&self) -> Duration {
        self.ttl / WARNING_PART_OF_TTL
    }

    fn ends(&self) -> Result<Moment, ClientError> {
        if self.state.borrow().as_ref().is_ok_and(|ends| ends.left() <= self.margin()) {
            self.lose(not_renewed(&self.client, self.ttl - self.margin()));
        }
        self.state.borrow().clone()
    }
}

/// Replaces the state, unless the lease is already lost.
fn publish(state: &State, new: Result<Moment, ClientError>) {
    // A loss is final, so its reason must not tell the holder that waiting may help.
    let new = match new {
        Err(error) if error.is_outage() => Err(ClientError::Lost { source: Box::new(error) }),
        new => new,
    };
    state.send_if_modified(|state| {
        let is_alive = state.is_ok();
        if is_alive {
            *state = new;
        }
        is_alive
    });
}
