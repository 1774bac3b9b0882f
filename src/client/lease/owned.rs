//! Revokes a lease when its owner is dropped, so that the lease's keys do not stay until it expires.

use aspen_model::json::WriteReplyForm;
use tokio::runtime::Handle;

use super::is_lease_gone;
use crate::request::Call;
use crate::{ClientError, KvClient};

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
}

impl Drop for OwnedLease {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.runtime.spawn(revoke(self.client.clone(), id));
        }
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
