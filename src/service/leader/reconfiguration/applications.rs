//! Queues applications, which are machines' requests for new node IDs. They wait here for the next round of
//! the reconciler (the leader's loop that changes the membership). The queue has no limit of its own, because
//! applications arrive through the control actor, which limits their number.

use std::sync::{Mutex, MutexGuard};

use aspen_membership::application::{ApplyCall, Decision};
use aspen_model::ClusterError;
use aspen_store::mutex::lock;
use tokio::sync::{Notify, oneshot};

use crate::retry::Attempt;

/// A machine's request for a new node ID, and the channel for the leader's decision on it.
pub(crate) type Pending = (ApplyCall, oneshot::Sender<Result<Decision, ClusterError>>);

#[derive(Default)]
pub(crate) struct Applications {
    pending: Mutex<Vec<Pending>>,
    pub(crate) arrived: Notify,
}

impl Applications {
    pub(super) async fn decide(&self, call: ApplyCall) -> Attempt<Decision> {
        let (reply, decision) = oneshot::channel();
        self.push((call, reply));
        self.arrived.notify_one();
        match decision.await {
            Ok(decided) => Attempt::Done(decided),
            Err(_) => Attempt::NotDelivered("the leader could not decide yet".to_owned()),
        }
    }

    pub(crate) fn push(&self, pending: Pending) {
        self.open().push(pending);
    }

    pub(crate) fn take(&self) -> Vec<Pending> {
        std::mem::take(&mut self.open())
    }

    /// Locks the queue, and drops the applications whose callers no longer wait.
    fn open(&self) -> MutexGuard<'_, Vec<Pending>> {
        let mut pending = lock(&self.pending);
        pending.retain(|(_, reply)| !reply.is_closed());
        pending
    }
}
