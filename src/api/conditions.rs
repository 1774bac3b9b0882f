//! Polls the node state that open streams depend on: permissions and readiness. One
//! task polls for all streams.
//!
//! An idle stream therefore needs no timer of its own. It wakes when that state changes or the settings are
//! reloaded, and at each poll while the node is not serving.

use std::time::Duration;

use aspen_model::NodeState;
use aspen_raft::ticks;
use aspen_service::replica::standing::Standing;
use tokio::sync::watch;

use crate::{ApiState, Shared};

/// Time between two polls of permissions and readiness. An idle stream therefore notices a
/// revocation within about this long after this node has applied it.
const CONDITIONS_INTERVAL_MS: u64 = 1_000;

/// A watch of Aspen's own API is ended once this many consecutive polls have found that the node does not
/// serve. An election takes less time than that.
const STUCK_MAX_COUNT: u64 = 3;

/// What open streams depend on, as of one poll.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// The revision of users, roles and clients.
    auth_revision: u64,
    /// How often the settings have been reloaded. A reload may revoke the node's token.
    reload_count: u64,
    /// Polls in a row in which the node was not serving, for example without a leader or with a full disk.
    stuck_count: u64,
    pub(crate) is_ready: bool,
}

/// A stream's handle for reading the latest `Conditions`, and for waiting until they change.
#[derive(Clone)]
pub(crate) struct Subscription(watch::Receiver<Conditions>);

impl Subscription {
    pub(crate) fn latest(&self) -> Conditions {
        *self.0.borrow()
    }

    /// Waits until this node has not been serving for [`STUCK_MAX_COUNT`]
    /// consecutive polls. Such a node receives no new writes to pass on to streams. Polls before this call do
    /// not count.
    pub(crate) async fn stuck(mut self) {
        let mut earlier_count = self.latest().stuck_count;
        while self.latest().stuck_count < earlier_count + STUCK_MAX_COUNT {
            self.changed().await;
            earlier_count = earlier_count.min(self.latest().stuck_count);
        }
    }

    /// Waits until the polled `Conditions` change or the settings are reloaded. The first call may return
    /// spuriously. This method is cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            // The polling task has ended because the node is stopping. Never return: the shutdown ends every
            // stream anyway.
            std::future::pending::<()>().await;
        }
    }
}

impl Shared {
    /// Subscribes to changes of permissions and readiness. The first call spawns the task
    /// that polls them.
    pub(crate) fn conditions(&self) -> Subscription {
        let start = || {
            let (sender, receiver) = watch::channel(Conditions::default().next(&self.api));
            let polling = publish(self.api.clone(), sender);
            tokio::spawn(self.api.stopping.clone().run_until_cancelled_owned(polling));
            Subscription(receiver)
        };
        self.conditions.get_or_init(start).clone()
    }
}

impl ApiState {
    /// The version of users, roles and clients that this node knows. It stays 0 with the hiqlite backend.
    pub(crate) fn auth_revision(&self) -> u64 {
        self.service.as_ref().map_or_default(|service| service.replica.reader().auth_mark().revision)
    }

    /// Whether this node is healthy: `state` is `Serving`, and so is its standing.
    pub fn is_healthy(&self, state: NodeState) -> bool {
        state == NodeState::Serving && self.standing() == Standing::Serving
    }

    /// Whether this node is ready for clients. It must be healthy, and must not be waiting to become a voter,
    /// or for the setting `auth_enabled` to take effect.
    pub fn is_ready(&self, state: NodeState) -> bool {
        self.is_healthy(state) && !self.cluster.awaits_vote() && !self.access.awaits_auth()
    }
}

impl Conditions {
    fn next(self, api: &ApiState) -> Self {
        let state = api.cluster.status().state;
        let serves = state == NodeState::Serving && api.standing().answers_all();
        Self {
            auth_revision: api.auth_revision(),
            reload_count: api.access.reload_count(),
            stuck_count: if serves { 0 } else { self.stuck_count + 1 },
            is_ready: api.is_ready(state),
        }
    }
}

async fn publish(api: ApiState, sender: watch::Sender<Conditions>) {
    while !sender.is_closed() {
        ticks::pause(Duration::from_millis(CONDITIONS_INTERVAL_MS)).await;
        let before = *sender.borrow();
        let now = before.next(&api);
        if now != before {
            sender.send_replace(now);
        }
    }
}
