//! The components that serve the requests of peers.

use std::sync::Arc;

use aspen_raft::RaftHandle;
use aspen_raft::consensus::state::ConsensusState;
use aspen_raft::forward::ForwardHandler;
use aspen_store::copies::snapshot::SnapshotInbox;
use aspen_store::state::StateReader;
use aspen_store::state::disk_health::DiskHealth;

use super::connection::control::ControlConnection;
use super::tunnel::Tunnels;

/// The components to which the transport's `Server` passes the requests of other nodes and of clients.
#[derive(Clone)]
pub struct Handlers {
    /// Handles votes, appends and snapshots.
    pub raft: RaftHandle,
    /// Stores the snapshots that arrive from the leader.
    pub inbox: SnapshotInbox,
    /// Serves the requests that other nodes forward to this node.
    pub forward: Arc<dyn ForwardHandler>,
    /// Serves the clients that tunnel their requests to this node over iroh, as `aspen connect` does. It is
    /// `None` if the node has no client port.
    pub tunnels: Option<Tunnels>,
    /// This node's consensus state, which is notified of each message from the leader.
    pub consensus: Arc<ConsensusState>,
    /// Reads this node's state, such as its applied index.
    pub reader: StateReader,
    /// Reports whether the disk has space for more entries.
    pub disk: Arc<DiskHealth>,
    /// Takes the connections that members open for the control plane.
    pub control: tokio::sync::mpsc::Sender<ControlConnection>,
}
