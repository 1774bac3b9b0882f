//! The leader's records of machines.
//!
//! From cluster version 4 on they are in the state. Below it the leader keeps them in memory, which is enough for a member to
//! replace itself under one leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;

use aspen_model::{ClusterError, ClusterVersion, KvError, NodeId, PublicKey, limits};
use aspen_store::mvcc::machine::Machine;

use super::join::Admissions;
use crate::consensus::observe;
use crate::service::unreadable;

impl Admissions {
    pub(crate) fn machine(&self, key: &PublicKey) -> Result<Option<Machine>, KvError> {
        if self.replica.cluster_version()? < ClusterVersion::FOURTH {
            return Ok(self.unlogged().get(key).cloned());
        }
        self.replica.reader.machine(key).map_err(unreadable)
    }

    pub(crate) async fn record_machines(
        &self,
        machines: Vec<(PublicKey, Machine)>,
    ) -> Result<(), ClusterError> {
        if machines.is_empty() || self.replica.cluster_version()? < ClusterVersion::FOURTH {
            self.unlogged().extend(machines);
            return Ok(());
        }
        self.admit(Machine::record(machines)).await.into_result(limits::REQUEST_TIMEOUT_MS).map(drop)
    }

    /// Makes the removal of these members an operator's, even if the reconciler has begun it.
    pub(super) async fn bar(&self, members: &BTreeSet<NodeId>) -> Result<(), ClusterError> {
        let membership = observe::look(&self.replica.raft, |metrics| metrics.membership_config.clone());
        let mut barred = Vec::new();
        for key in members.iter().filter_map(|id| membership.get_node(id)).map(|info| info.public_key) {
            let released = self.machine(&key)?.filter(|machine| machine.is_released);
            barred.extend(
                released.map(|it| (key, Machine { is_released: false, returns_to_vote: None, ..it })),
            );
        }
        self.record_machines(barred).await
    }

    pub(crate) fn unlogged(&self) -> MutexGuard<'_, BTreeMap<PublicKey, Machine>> {
        self.unlogged.lock().expect("no code panics while it holds this lock")
    }
}
