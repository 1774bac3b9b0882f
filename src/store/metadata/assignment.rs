//! Stores the node ID under which a cluster has admitted this node, in a data directory that has no log
//! entries yet.

use aspen_model::{ClusterId, NodeId, NodeInfo, Peer};

use super::roster::Roster;
use super::{
    CLUSTER_ID, FOUNDING, ID_WAS_ASSIGNED, INCARNATION, Metadata, MetadataError, NODE_ID, PEERS, ROSTER, put,
};

impl Metadata {
    /// Records that this node has joined a cluster. One transaction stores:
    ///
    /// - The node ID, which replaces any that came from the settings.
    /// - The incarnation, a random number that identifies this data directory.
    /// - The cluster ID, and `members` as this node's peers.
    /// - `roster`, which records the members that the setting `initial_cluster` names.
    ///
    /// The caller must ensure that the directory has no log entries, and must reopen the metadata afterwards.
    ///
    /// # Errors
    ///
    /// The write failed.
    pub fn assign(
        self,
        (node_id, incarnation): (NodeId, u64),
        cluster_id: ClusterId,
        members: &[Peer],
        roster: &Roster,
    ) -> Result<(), MetadataError> {
        let pairs: Vec<(NodeId, &NodeInfo)> = members.iter().map(|peer| (peer.node_id, &peer.info)).collect();
        self.change(|table| {
            put(table, NODE_ID, &node_id)?;
            put(table, INCARNATION, &incarnation)?;
            put(table, CLUSTER_ID, &cluster_id)?;
            put(table, PEERS, &pairs)?;
            if *roster != Roster::default() {
                put(table, ROSTER, roster)?;
            }
            // Any stored agreement to bootstrap a cluster is removed. It would mark this node as an initial
            // member, which may vote although it has no log.
            table.remove(FOUNDING)?;
            put(table, ID_WAS_ASSIGNED, &true)
        })
    }
}
