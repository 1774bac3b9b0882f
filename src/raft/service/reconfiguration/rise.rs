//! What the tasks that may raise the cluster version share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use aspen_model::{Declaration, KvError, NodeId};
use futures::future::BoxFuture;
use tokio::sync::Mutex;

use crate::service::stopping;

type PollFn = dyn Fn() -> BoxFuture<'static, BTreeMap<NodeId, Declaration>> + Send + Sync;

/// The turn to raise the version, and the way to ask the members first.
#[derive(Default)]
pub(crate) struct Rise {
    /// Held from a decision until its entry is applied.
    pub(super) turn: Mutex<()>,
    /// Weak, because the poll owns the services.
    poll: OnceLock<Weak<PollFn>>,
}

impl Rise {
    pub(crate) fn poll_with(&self, poll: &Arc<PollFn>) {
        self.poll.get_or_init(|| Arc::downgrade(poll));
    }

    /// Asks all members for their declarations. The poll notes the answers in the replica.
    pub(super) async fn poll(&self) -> Result<(), KvError> {
        let poll = self.poll.get().and_then(Weak::upgrade);
        let poll = poll.ok_or_else(|| stopping("its reconciler is not running"))?;
        poll().await;
        Ok(())
    }
}
