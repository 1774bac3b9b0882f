//! The JSON bodies for health, membership and peers. `GET /cluster`, `POST /init` and the replies to membership changes have no
//! types here, because they serialize the types of [`crate`] directly.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, ClusterStatus, ClusterVersion, DiskState, MembershipChange, NodeId, NodeState,
    OutstandingTicket, PublicKey, Role, TicketId,
};

/// Default lifetime of a join ticket. It is enough time to set up a machine.
const JOIN_TICKET_TTL_DEFAULT_S: u64 = 60 * 60;

/// The error code for a request that was meant for another cluster.
pub const OTHER_CLUSTER: &str = "other_cluster";

/// The advice that goes with the error code `OTHER_CLUSTER`.
pub const OTHER_CLUSTER_ACTION: &str = "use the addresses of the intended cluster: a node that lost its data directory may have bootstrapped a new, empty cluster at its old address. If this is the intended cluster, for example after `aspen-node recover`, specify its ID or restart the client";

/// `GET /health`: whether this node serves, and the cluster as it sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthForm {
    /// Whether it takes reads and writes.
    pub healthy: bool,
    /// The value of `healthy` as a string, "true" or "false", which is what etcd's clients read.
    #[serde(default)]
    pub health: String,
    /// Whether the node is serving, or why it is not.
    pub state: NodeState,
    /// A description of the state, for people.
    pub detail: String,
    /// The answering node.
    pub node_id: NodeId,
    /// Its cluster, once it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The node's role in Raft.
    pub role: Role,
    /// The leader that it follows, or itself.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// The store's revision on this node.
    pub revision: u64,
    /// The number of voters.
    pub voters: usize,
    /// The number of learners.
    pub learners: usize,
    /// The health of its disk. Absent if the node does not monitor its disk.
    #[serde(default)]
    pub disk: Option<DiskState>,
}

impl From<&ClusterStatus> for HealthForm {
    fn from(status: &ClusterStatus) -> Self {
        let learners = status.members.iter().filter(|member| member.role == Role::Learner).count();
        Self {
            healthy: status.state == NodeState::Serving,
            health: (status.state == NodeState::Serving).to_string(),
            state: status.state,
            detail: status.detail.clone(),
            node_id: status.node_id,
            cluster_id: status.cluster_id,
            role: status.role,
            leader: status.leader,
            term: status.term,
            revision: status.revision.0,
            voters: status.members.len() - learners,
            learners,
            disk: status.disk.map(|disk| disk.state),
        }
    }
}

/// `POST /add-learner`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddLearnerForm {
    /// The new node's ticket.
    pub ticket: String,
}

/// `POST /change-membership`: sets the voters, removes members, or does both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeMembershipForm {
    /// The voters after the change. If it is absent, the current voters stay, except those in `remove`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<BTreeSet<NodeId>>,
    /// Members that become voters, in addition to the voters that the field `voters` selects.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub promote: BTreeSet<NodeId>,
    /// Members that leave the cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub remove: BTreeSet<NodeId>,
    /// Make the change even if too few of the resulting voters respond to form a quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// `POST /replace-member`: a new node takes the place of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceMemberForm {
    /// The member that is replaced.
    pub node_id: NodeId,
    /// The new node's ticket.
    pub ticket: String,
}

/// `POST /transfer-leader` and `POST /nodes/{id}/transfer-leader`: transfers the leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferLeaderForm {
    /// The voter that should lead. If it is absent, the leader chooses the responsive voter with the longest
    /// log, and prefers those with healthy disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// The answer to `POST /transfer-leader`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderForm {
    /// Who leads now.
    pub leader: NodeId,
}

/// The answer to `POST /upgrade/finalize`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalizedForm {
    /// The cluster's version now.
    pub cluster_version: ClusterVersion,
    /// Whether this call has raised it.
    pub raised: bool,
}

impl From<ChangeMembershipForm> for MembershipChange {
    fn from(form: ChangeMembershipForm) -> Self {
        let ChangeMembershipForm { voters, promote, remove, force } = form;
        Self { voters, promote, remove, force }
    }
}

/// `POST /tickets`: creates a ticket with which nodes can join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewTicketForm {
    /// Seconds until it expires.
    #[serde(default = "default_ttl_s")]
    pub ttl_s: u64,
    /// How many nodes may join with it.
    #[serde(default = "default_uses")]
    pub uses: u32,
}

fn default_ttl_s() -> u64 {
    JOIN_TICKET_TTL_DEFAULT_S
}

fn default_uses() -> u32 {
    1
}

/// `GET /tickets`: the tickets with which nodes can still join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketsForm {
    /// The tickets, without their secrets.
    pub tickets: Vec<OutstandingTicket>,
}

/// The answer to `DELETE /tickets/{id}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedForm {
    /// The ID of the revoked ticket.
    pub revoked: TicketId,
}

/// The answer to `POST /tickets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTicket {
    /// Its id, by which it is listed and revoked.
    pub id: TicketId,
    /// The ticket, which is a secret.
    pub ticket: String,
    /// When it expires, in milliseconds of the Unix epoch.
    pub expires_at_ms: u64,
    /// How many nodes may join with it.
    pub uses: u32,
}

/// How a node is connected to a peer right now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Connection {
    /// A connection is open.
    Connected,
    /// A connection is being opened.
    Connecting,
    /// There is no connection.
    None,
}

/// A node that the answering one knows of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    /// Its id.
    pub node_id: NodeId,
    /// Its key.
    pub public_key: PublicKey,
    /// Where its iroh endpoint was reachable last.
    pub addresses: Vec<SocketAddr>,
    /// The relay that it can be reached through.
    pub relay_url: Option<String>,
    /// Where its HTTP API listens.
    pub http_addr: Option<SocketAddr>,
    /// How it is connected.
    pub connection: Connection,
    /// Why the last attempt to connect failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// `GET /peers`, and the answer to `POST /peers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeersForm {
    /// The answering node's own ticket, current addresses included.
    pub ticket: String,
    /// The nodes that it knows of, without itself.
    pub peers: Vec<KnownPeer>,
}

/// `POST /peers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddPeersForm {
    /// The tickets of the nodes that the receiving node should add to its known peers.
    pub peers: Vec<String>,
}

/// `POST /nodes/{id}/log-filter`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogFilterForm {
    /// The new log filter. If it is absent, the configured filter is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
}
