//! Which data directory stands for each node ID.
//!
//! Several may run under one ID: an empty one that has it from its settings, a copy, or a member of another
//! cluster. The invariants, the clients and the faults see only one of them.

use std::collections::BTreeMap;

use aspen_model::NodeId;
use aspen_store::metadata::Metadata;

use crate::network::Address;

/// See the module.
#[derive(Default)]
pub struct Register(BTreeMap<NodeId, Holder>);

struct Holder {
    /// The machine that has the directory, unless it is lost or not mounted.
    address: Option<Address>,
    incarnation: u64,
    has_log: bool,
    is_assigned: bool,
}

impl Register {
    /// Lets a machine's directory stand for its ID, and returns whether it does. One that has had a log under
    /// the ID comes first, and then one to which the cluster has assigned it.
    pub fn claim(&mut self, directory: &Metadata, address: Address) -> bool {
        let (id, incarnation, is_assigned) =
            (directory.node_id(), directory.incarnation(), directory.id_was_assigned());
        self.release(address);
        let is_others = self.0.get(&id).is_some_and(|holder| holder.is_assigned && holder.address.is_some());
        if self.is_taken(id, incarnation) || is_others && !is_assigned {
            return false;
        }
        let has_log = self.has_log(id);
        self.0.insert(id, Holder { address: Some(address), incarnation, has_log, is_assigned });
        true
    }

    /// Lets a machine that is given its ID stand for it.
    pub fn give(&mut self, id: NodeId, address: Address) {
        self.0
            .insert(id, Holder { address: Some(address), incarnation: 0, has_log: false, is_assigned: true });
    }

    /// Notes that a machine no longer has its directory.
    pub fn release(&mut self, address: Address) {
        for holder in self.0.values_mut() {
            holder.address.take_if(|at| *at == address);
        }
    }

    /// Notes that the directory which stands for an ID has a log.
    pub fn note_log(&mut self, id: NodeId) {
        self.0.entry(id).and_modify(|holder| holder.has_log = true);
    }

    /// Whether any directory has had a log under an ID.
    pub fn has_log(&self, id: NodeId) -> bool {
        self.0.get(&id).is_some_and(|holder| holder.has_log)
    }

    /// Whether another directory than this one has had a log under an ID.
    pub fn is_taken(&self, id: NodeId, incarnation: u64) -> bool {
        self.0.get(&id).is_some_and(|holder| holder.has_log && holder.incarnation != incarnation)
    }

    /// The machine that stands for an ID.
    pub fn address_of(&self, id: NodeId) -> Option<Address> {
        self.0.get(&id)?.address
    }

    /// All machines that stand for an ID, in the order of the IDs.
    pub fn addresses(&self) -> Vec<Address> {
        self.0.values().filter_map(|holder| holder.address).collect()
    }
}
