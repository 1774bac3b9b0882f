//! The JSON bodies for health, membership and peers. `GET /cluster`, `POST /init` and the replies to
//! membership changes have no types here, because they serialize the types of [`crate`] directly.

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

/// The advice for the user that an error with the code `OTHER_CLUSTER` carries in its `action` field.
pub const OTHER_CLUSTER_ACTION: &str = "use the addresses of the intended cluster: a node that lost its data directory may have bootstrapped a new, empty cluster at its old address. If this is the intended cluster, for example after `aspen-node recover`, specify its ID or restart the client";

/// The reply to `GET /health`: whether the answering node serves requests, and its view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HealthForm {
    /// Whether the node accepts reads and writes.
    pub healthy: bool,
    /// The value of `healthy` as a string, "true" or "false", which is what etcd's clients read.
    #[serde(default)]
    pub health: String,
    /// Whether the node is serving, or why it is not.
    pub state: NodeState,
    /// A human-readable description of the field `state`.
    pub detail: String,
    /// The answering node.
    pub node_id: NodeId,
    /// The ID of the node's cluster. Absent until the node belongs to a cluster.
    pub cluster_id: Option<ClusterId>,
    /// The node's role in Raft.
    pub role: Role,
    /// The current leader as far as the node knows, which may be the node itself.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: u64,
    /// The store's revision on this node.
    pub revision: u64,
    /// The number of voters.
    pub voters: usize,
    /// The number of learners.
    pub learners: usize,
    /// The health of the node's disk. Absent if the node does not monitor its disk.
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

/// The body of `POST /add-learner`, which adds a node to the cluster as a non-voting member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddLearnerForm {
    /// The new node's ticket: the string that holds its ID, public key and addresses.
    pub ticket: String,
}

/// `POST /change-membership`: sets the voters, removes members, or does both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeMembershipForm {
    /// The new set of voters, to which `promote` and `remove` are then applied. If this field is absent, the
    /// current voters are used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<BTreeSet<NodeId>>,
    /// Members to promote to voters. They are added to the set in `voters`, or to the current voters if
    /// `voters` is absent.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub promote: BTreeSet<NodeId>,
    /// Members that leave the cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub remove: BTreeSet<NodeId>,
    /// Make the change even if too few of the resulting voters respond to form a quorum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// The body of `POST /replace-member`, which replaces a member with a new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceMemberForm {
    /// The member that is replaced.
    pub node_id: NodeId,
    /// The new node's ticket: the string that holds its ID, public key and addresses.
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
    /// The node that is now the leader.
    pub leader: NodeId,
}

/// The answer to `POST /upgrade/finalize`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalizedForm {
    /// The cluster's version now.
    pub cluster_version: ClusterVersion,
    /// Whether this request raised the cluster version.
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
    /// Seconds until the ticket expires.
    #[serde(default = "default_ttl_s")]
    pub ttl_s: u64,
    /// How many nodes may join with the ticket.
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
    /// The ID by which the ticket is listed and revoked.
    pub id: TicketId,
    /// The ticket, which is a secret.
    pub ticket: String,
    /// When the ticket expires, in milliseconds since 1970.
    pub expires_at_ms: u64,
    /// How many nodes may join with the ticket.
    pub uses: u32,
}

/// How a node is connected to a peer right now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Connection {
    /// A connection is open.
    Connected,
    /// A connection is being opened.
    Connecting,
    /// There is no connection.
    None,
}

impl Connection {
    /// The state as a word, the same as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Connecting => "connecting",
            Self::None => "none",
        }
    }
}

/// A peer that the answering node knows of, as `GET /peers` lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    /// The peer's node ID.
    pub node_id: NodeId,
    /// The peer's public key.
    pub public_key: PublicKey,
    /// The last known addresses of the peer's iroh endpoint, which carries the traffic between nodes.
    pub addresses: Vec<SocketAddr>,
    /// The relay server through which the peer can be reached.
    pub relay_url: Option<String>,
    /// The address of the peer's HTTP API.
    pub http_addr: Option<SocketAddr>,
    /// The state of the answering node's connection to the peer.
    pub connection: Connection,
    /// Why the last attempt to connect failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// The reply to `GET /peers` and to `POST /peers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeersForm {
    /// The answering node's own ticket: the string that holds its ID, public key and current addresses.
    pub ticket: String,
    /// The other nodes that the answering node knows of.
    pub peers: Vec<KnownPeer>,
}

/// The body of `POST /peers`, which gives a node the keys and addresses of other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddPeersForm {
    /// The nodes that the receiving node should add to its known peers. Each is given by its ticket: the
    /// string that holds its ID, public key and addresses.
    pub peers: Vec<String>,
}

/// The body of `POST /nodes/{id}/log-filter`, which changes which messages a running node logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogFilterForm {
    /// The new log filter. If it is absent, the configured filter is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
}
