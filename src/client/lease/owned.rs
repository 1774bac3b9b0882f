//! Revokes a lease when its owner is dropped, so that the lease's keys do not stay until it expires.

use std::time::Duration;

use aspen_model::json::WriteReplyForm;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{RETRY_PAUSE, is_lease_gone};
use crate::request::{Call, Deadline};
use crate::{ClientError, KvClient};

/// A revocation in the background waits this long for the cluster, which is enough for a reboot of all
/// members.
const REVOCATION_RETRY_MAX: Duration = Duration::from_secs(10 * 60);

/// The revocations that dropped handles of a client have begun in the background. Clones share them.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Revocations(watch::Sender<()>);

/// One of the [`Revocations`], which is in flight until this is dropped.
pub(super) type InFlight = watch::Receiver<()>;

impl Revocations {
    pub(super) fn begin(&self) -> InFlight {
        self.0.subscribe()
    }

    /// Waits until no revocation is in flight.
    pub async fn ended(&self) {
        self.0.closed().await;
    }
}

impl KvClient {
    /// Follows the revocations in the background, so that an embedded node can let them end before it stops.
    #[doc(hidden)]
    pub fn revocations(&self) -> &Revocations {
        &self.inner.revocations
    }
}

/// The duty to revoke a lease. Dropping it starts the revocation in the background, and never blocks or
/// panics. If the runtime has shut down, the lease is left to expire.
///
/// A write that attaches a key to the lease may still be in flight. Either the revocation deletes that key,
/// or the write finds no lease and fails.
#[derive(Debug)]
pub(super) struct OwnedLease {
    client: KvClient,
    /// The lease, once one has been granted.
    pub(super) id: Option<u64>,
    /// The runtime on which this was made. The thread that drops it may have none.
    runtime: Handle,
}

impl OwnedLease {
    pub(super) fn new(client: &KvClient, id: Option<u64>) -> Self {
        Self { client: client.clone(), id, runtime: Handle::current() }
    }

    /// Leaves the lease alive.
    pub(super) fn disown(mut self) {
        self.id = None;
    }

    /// Revokes the lease, and succeeds too if it has already ended. If this call is cancelled, the revocation
    /// continues in the background.
    pub(super) async fn revoke(self) -> Result<(), ClientError> {
        let Some(id) = self.id else { return Ok(()) };
        let revoked = revoke(self.client.clone(), id).await;
        self.disown();
        revoked
    }

    /// Like [`Self::revoke`], but if the cluster cannot serve, the revocation also goes on in the background.
    pub(super) async fn revoke_despite_outage(self) -> Result<(), ClientError> {
        let Some(id) = self.id else { return Ok(()) };
        let revoked = revoke(self.client.clone(), id).await;
        if !revoked.as_ref().is_err_and(ClientError::is_passing) {
            self.disown();
        }
        revoked
    }
}

impl Drop for OwnedLease {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.runtime.spawn(revoke_after_outage(
                self.client.clone(),
                id,
                self.client.revocations().begin(),
            ));
        }
    }
}

/// A lease's time does not run during an outage, so a lease that is left in one could block its lock
/// for a whole time to live afterwards.
async fn revoke_after_outage(client: KvClient, id: u64, _in_flight: InFlight) {
    let deadline = Deadline::after(REVOCATION_RETRY_MAX);
    while revoke(client.clone(), id).await.is_err_and(|error| error.is_passing()) && !deadline.has_passed() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn revoke(client: KvClient, id: u64) -> Result<(), ClientError> {
    // Probe first, because a write waits for an unresponsive member for about as long as a lease lasts.
    let call = Call { probes_first: true, ..client.revocation(id) };
    match Box::pin(client.send::<WriteReplyForm>(call)).await {
        Err(error) if !is_lease_gone(&error) => Err(error),
        _ => Ok(()),
    }
}
