//! What the cluster remembers about a machine, even after its node ID was removed or replaced.

use aspen_model::{Admission, MachineRecord, MachineRecords, NodeId, PublicKey, admission};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The record of a current or former member's machine, which is identified by its public key. It is stored,
/// and must stay stable. Clusters below version 4 have no such rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The machine's node ID when this row was recorded.
    pub node_id: NodeId,
    /// The machine's name, or empty if it is unknown.
    pub name: String,
    /// The host or public key that identifies this machine in a configured member list. If this is `None`,
    /// the machine is never removed for being absent from such a list.
    pub entry: Option<String>,
    /// Whether the leader has removed `node_id` automatically, or has begun to. If so, the machine may rejoin
    /// with the same public key. After any other kind of removal, that key is refused.
    pub is_released: bool,
    /// Set if the machine has asked to be removed, so that it can rejoin under a new node ID. It is
    /// `Some(true)` if the machine is to rejoin as a voter.
    pub returns_to_vote: Option<bool>,
    /// The recent times at which this machine was healed, oldest first. To heal a machine is to remove it so
    /// that it can rejoin under a new node ID. The times are in milliseconds since 1970, by the leader's
    /// clock.
    pub healed_at_ms: Vec<u64>,
}

impl Machine {
    /// Builds the request that stores these records of machines in the replicated state.
    pub fn record(machines: Vec<(PublicKey, Self)>) -> Admission {
        let record = |(key, machine): (PublicKey, Self)| {
            let Self { node_id: NodeId(node_id), name, entry, is_released, returns_to_vote, healed_at_ms } =
                machine;
            let public_key = Bytes::copy_from_slice(&key.0);
            MachineRecord { public_key, node_id, name, entry, is_released, returns_to_vote, healed_at_ms }
        };
        let machines = machines.into_iter().map(record).collect();
        Admission { op: Some(admission::Op::RecordMachines(MachineRecords { machines })) }
    }

    pub(crate) fn of(record: MachineRecord) -> (PublicKey, Self) {
        let MachineRecord { public_key, node_id, name, entry, is_released, returns_to_vote, healed_at_ms } =
            record;
        let machine =
            Self { node_id: NodeId(node_id), name, entry, is_released, returns_to_vote, healed_at_ms };
        (PublicKey::of_message(&public_key), machine)
    }

    /// Whether `node_id` is this machine's ID, and the leader has removed it automatically or has begun to.
    pub fn has_released(&self, node_id: NodeId) -> bool {
        self.is_released && self.node_id == node_id
    }
}
