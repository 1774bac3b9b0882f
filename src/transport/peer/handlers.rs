//! What serves the requests of peers.

use std::sync::Arc;

use aspen_raft::RaftHandle;
use aspen_raft::consensus::staleness::ConsensusState;
use aspen_raft::forward::ForwardHandler;
use aspen_store::copies::snapshot::SnapshotInbox;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::DiskHealth;

use super::connection::control::ControlConnection;
use super::tunnel::Tunnels;

/// Who answers.
#[derive(Clone)]
pub struct Handlers {
    /// Votes, appends, snapshots.
    pub raft: RaftHandle,
    /// Where snapshots are received.
    pub inbox: SnapshotInbox,
    /// Requests that others forward to this node.
    pub forward: Arc<dyn ForwardHandler>,
    /// Connections of clients; absent if the node has no client port.
    pub tunnels: Option<Tunnels>,
    /// Told whenever the leader speaks.
    pub consensus: Arc<ConsensusState>,
    /// How far this node has applied.
    pub reader: StateReader,
    /// Whether its disk takes more entries.
    pub disk: Arc<DiskHealth>,
    /// Takes the connections that members open for the control plane.
    pub control: tokio::sync::mpsc::Sender<ControlConnection>,
}
