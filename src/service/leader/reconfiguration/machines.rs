//! The leader's records of the cluster's machines, each identified by its public key.
//!
//! From cluster version 4 on, the records are in the replicated state. Below version 4, the leader keeps them
//! in memory. The replicated state then records only which machines the leader has removed automatically
//! (`AutomaticRemoval`).
//!
//! A machine that the leader has removed automatically is called released, and may join again with the same
//! public key. After any other removal, that key is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;

use aspen_model::{Admission, ClusterError, ClusterVersion, KvError, NodeId, PublicKey, limits};
use aspen_raft::consensus::observe;
use aspen_store::mutex::lock;
use aspen_store::mvcc::machine::Machine;
use aspen_store::mvcc::release::{AutomaticRemoval, RELEASES_MAX_COUNT};

use super::join::Admissions;
use crate::unreadable;

impl Admissions {
    pub(crate) fn machine(&self, key: &PublicKey) -> Result<Option<Machine>, KvError> {
        if self.replica.cluster_version()? < ClusterVersion::FOURTH
            && let Some(machine) = self.unlogged().get(key)
        {
            return Ok(Some(machine.clone()));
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
        self.log(Machine::record(machines)).await
    }

    /// Stores the records of `machines` before the reconciler (the leader's loop that changes the membership)
    /// acts on them. The records tell every member which of these machines are being removed automatically.
    /// Such machines may rejoin with their keys.
    pub(crate) async fn release(&self, machines: Vec<(PublicKey, Machine)>) -> Result<(), ClusterError> {
        let reader = &self.replica.reader;
        let has_rows = self.replica.cluster_version()? >= ClusterVersion::FOURTH;
        for (key, machine) in machines.iter().filter(|(_, machine)| machine.is_released && !has_rows) {
            let earlier = reader.releases().map_err(unreadable)?;
            if earlier.len() >= RELEASES_MAX_COUNT {
                self.log(earlier[0].revoke()).await?;
            }
            // Give the new removal record a later timestamp than all earlier records of this node ID, even if
            // a previous leader's clock was ahead.
            let last = earlier.iter().rfind(|it| it.node_id == machine.node_id);
            let at_ms = reader.clock().now_ms().max(last.map_or(0, |last| last.at_ms.saturating_add(1)));
            self.log(AutomaticRemoval::new(key, machine, at_ms).record()).await?;
        }
        self.record_machines(machines).await
    }

    /// Withdraws any permission for `members` to rejoin the cluster, which the leader grants when it removes
    /// a member automatically. This has two effects:
    ///
    /// - When an operator removes a member, its public key is locked out, even if the leader had already
    ///   begun to remove that member automatically.
    /// - When an operator demotes a voter, the leader does not automatically undo the demotion.
    pub(super) async fn bar(&self, members: &BTreeSet<NodeId>) -> Result<(), ClusterError> {
        let membership =
            observe::with_metrics(&self.replica.raft, |metrics| metrics.membership_config.clone());
        let releases = self.replica.reader.releases().map_err(unreadable)?;
        let mut barred = Vec::new();
        for key in members.iter().filter_map(|id| membership.get_node(id)).map(|info| info.public_key) {
            let released = self.machine(&key)?.filter(|machine| machine.is_released);
            barred.extend(
                released.map(|it| (key, Machine { is_released: false, returns_to_vote: None, ..it })),
            );
            for release in releases.iter().filter(|release| release.is_of(&key)) {
                self.log(release.revoke()).await?;
            }
        }
        self.record_machines(barred).await
    }

    async fn log(&self, admission: Admission) -> Result<(), ClusterError> {
        self.propose(admission).await.into_result(limits::REQUEST_TIMEOUT_MS).map(drop)
    }

    pub(crate) fn unlogged(&self) -> MutexGuard<'_, BTreeMap<PublicKey, Machine>> {
        lock(&self.unlogged)
    }
}
