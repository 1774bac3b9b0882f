//! [`Registration`], a key that a task puts again whenever it may be gone.

use std::time::Duration;

use aspen_model::{Revision, code};
use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::owned::{InFlight, OwnedLease, Revocations};
use super::renewal::Renewal;
use super::{RETRY_PAUSE, created_at, leased_put};
use crate::{ClientError, KvClient};

/// Refusals that end without a change to the program, such as once an operator has freed disk space.
const PASSING_CODES: [&str; 3] = [code::DISK_FULL, code::TOO_MANY_LEASES, code::SESSION_EXPIRED];

/// Pause after such a refusal. It is longer than after an outage, because it may last for hours.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// A key that exists while this process lives, such as its entry in a directory of services.
/// [`KvClient::register`] makes one.
///
/// The key outlasts an outage of the cluster. If it expires because the process is paused or cut off, or if
/// another client deletes it, a background task puts it again. Dropping the handle deletes the key in the
/// background. A program that is about to exit awaits [`Registration::deregister`] instead, because
/// background work ends with the runtime, and the key would stay for its time to live.
///
/// ```no_run
/// # async fn serve() {}
/// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
/// let registration = client.register("/app/servers/berlin", "10.0.0.1:8080", 10).await?;
/// tokio::select! {
///     reason = registration.ended() => Err(reason),
///     () = serve() => registration.deregister().await,
/// }
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the key is deleted when this is dropped"]
pub struct Registration {
    client: KvClient,
    /// Why the registration has ended.
    end: watch::Receiver<Option<ClientError>>,
    revoke: RevokeOnDrop,
    task: JoinHandle<Result<(), ClientError>>,
}

/// Makes a registration's task revoke its lease and return. The revocation counts as in flight from the drop
/// on, although the task may run only later.
#[derive(Debug)]
struct RevokeOnDrop(Revocations, Option<oneshot::Sender<InFlight>>);

impl Drop for RevokeOnDrop {
    fn drop(&mut self) {
        if let Some(task) = self.1.take() {
            task.send(self.0.begin()).ok();
        }
    }
}

/// The state of a registration's task.
struct Registrant {
    client: KvClient,
    key: Bytes,
    value: Bytes,
    ttl_s: u64,
    lease: OwnedLease,
}

impl KvClient {
    /// Sets a key, and keeps it in existence while the returned handle lives. If the process dies, the key
    /// expires after `ttl_s` seconds.
    ///
    /// Give each process a key of its own. A registration excludes no other: it overwrites the key, and
    /// leaves a later writer's value alone until the key is deleted or must be put again after an outage.
    /// A later [`KvClient::put`] also detaches the key from its lease, so that it outlives the registration.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. The call waits through an outage, unless the client has never reached the
    /// cluster.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: u64,
    ) -> Result<Registration, ClientError> {
        let (key, value) = (Bytes::copy_from_slice(key.as_ref()), Bytes::copy_from_slice(value.as_ref()));
        let lease = OwnedLease::new(self, None);
        let mut registrant = Registrant { client: self.clone(), key, value, ttl_s, lease };
        let entered = Box::pin(registrant.enter()).await?;
        let (report, end) = watch::channel(None);
        let (ask, asked) = oneshot::channel();
        let task = tokio::spawn(async move {
            let _in_flight = tokio::select! {
                reason = Box::pin(registrant.stay(entered)) => {
                    let in_flight = registrant.client.revocations().begin();
                    report.send_replace(Some(reason));
                    in_flight
                }
                Ok(in_flight) = asked => in_flight,
            };
            registrant.lease.revoke_despite_outage().await
        });
        let revoke = RevokeOnDrop(self.revocations().clone(), Some(ask));
        Ok(Registration { client: self.clone(), end, revoke, task })
    }
}

impl Registration {
    /// Waits until the registration has ended permanently, and returns the reason. The future can be dropped
    /// at any time, and need not be awaited.
    ///
    /// Neither an outage nor a full disk ends a registration. An error that waiting cannot resolve does, such
    /// as a withdrawn permission. So does a disaster recovery of the cluster, after which the program must
    /// build a new client with the new cluster ID, for example in `ASPEN_CLUSTER_ID`.
    pub async fn ended(&self) -> ClientError {
        let mut end = self.end.clone();
        let reason = end.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_else(|| without_task(&self.client))
    }

    /// Ends the registration, and deletes its key.
    ///
    /// # Errors
    /// See [`ClientError`]. After an error, the key still expires by itself.
    pub async fn deregister(self) -> Result<(), ClientError> {
        drop(self.revoke);
        self.task.await.unwrap_or_else(|_| Err(without_task(&self.client)))
    }
}

fn without_task(client: &KvClient) -> ClientError {
    client.unanswered(Duration::ZERO, "the runtime of the registration has shut down")
}

impl Registrant {
    /// Puts the key, and waits through outages. Returns the key's lease and its create revision.
    async fn enter(&mut self) -> Result<(Renewal, Revision), ClientError> {
        loop {
            match self.enter_once().await {
                Err(error) => self.pause_after(error).await?,
                entered => return entered,
            }
        }
    }

    /// Keeps a lease that has survived, so that readers never see the key disappear needlessly.
    async fn enter_once(&mut self) -> Result<(Renewal, Revision), ClientError> {
        let renewal = Renewal::resume_or_grant(&self.client, self.ttl_s, &mut self.lease.id).await?;
        let put = self.client.txn(leased_put(&self.key, &self.value, renewal.id)).await?;
        // The key may be older than this put, for example if the process has restarted.
        let found = self.client.get(&self.key).await?;
        Ok((renewal, found.map_or(put.revision, |kv| kv.create_revision).into()))
    }

    /// Keeps the key in existence, until an error that waiting cannot resolve.
    async fn stay(&mut self, (mut renewal, mut created): (Renewal, Revision)) -> ClientError {
        loop {
            let reason = tokio::select! {
                reason = renewal.keep_alive(Duration::ZERO) => reason,
                reason = self.client.clone().loss_of(self.key.clone(), created_at(created)) => reason,
            };
            (renewal, created) = match self.return_after(reason).await {
                Ok(entered) => entered,
                Err(error) => return error,
            };
        }
    }

    /// Puts the key again after `error`. Unlike the first put, it also waits through passing refusals.
    async fn return_after(&mut self, mut error: ClientError) -> Result<(Renewal, Revision), ClientError> {
        loop {
            if PASSING_CODES.contains(&error.code()) {
                tokio::time::sleep(REFUSED_PAUSE).await;
            } else {
                self.pause_after(error).await?;
            }
            error = match self.enter_once().await {
                Err(error) => error,
                entered => return entered,
            };
        }
    }

    /// Pauses before the next attempt, or returns `error` if another attempt cannot help.
    async fn pause_after(&self, error: ClientError) -> Result<(), ClientError> {
        if !self.client.tries_again_after(&error, self.lease.id) {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}
