//! The cluster as an operator sees it: members, roles, progress, and changes to them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClusterId, ClusterVersion, NodeId, NodeInfo, PendingUpgrade, PublicKey, Revision};

/// The ID, key and addresses with which a node can be contacted. A node's ticket holds them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node's id.
    pub node_id: NodeId,
    /// Its key and addresses.
    pub info: NodeInfo,
}

/// A member's role in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Voter that leads.
    Leader,
    /// Voter that follows.
    Follower,
    /// Voter that campaigns for the leadership.
    Candidate,
    /// Replicates without a vote.
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        })
    }
}

/// Whether a node is serving, or why it is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It belongs to no cluster yet and waits for `init`, or for a leader that adds it.
    WaitingForInit,
    /// It replays its log after a start.
    Recovering,
    /// It knows no leader that a quorum follows: reads and writes must wait.
    NoLeader,
    /// It serves reads and writes.
    Serving,
    /// It is shutting down.
    Stopping,
    /// A write to its disk does not finish, so the node can store nothing, and lags behind the others.
    DiskStalled,
    /// It is a follower whose disk has no space for the leader's entries, so it falls behind.
    DiskExhausted,
    /// It was removed from the cluster, and the members no longer admit it.
    Removed,
}

impl NodeState {
    /// The state as a word, the same as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::WaitingForInit => "waiting_for_init",
            Self::Recovering => "recovering",
            Self::NoLeader => "no_leader",
            Self::Serving => "serving",
            Self::Stopping => "stopping",
            Self::DiskStalled => "disk_stalled",
            Self::DiskExhausted => "disk_exhausted",
            Self::Removed => "removed",
        }
    }
}

/// The health of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    /// The disk has enough space and is fast enough.
    Well,
    /// A write has been in progress for longer than is normal.
    Slow,
    /// The free space is below the amount that the node keeps in reserve. The node accepts deletes and compactions, but no write
    /// that adds data.
    Full,
    /// Even the reserved free space is almost used up. The node accepts no writes from clients, and no entries from a leader.
    Exhausted,
    /// A write is taking, or recently took, so long that the node must not lead.
    Stalled,
}

impl DiskState {
    /// The state as a word, the same as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Well => "well",
            Self::Slow => "slow",
            Self::Full => "full",
            Self::Exhausted => "exhausted",
            Self::Stalled => "stalled",
        }
    }

    /// Whether a disk in this state is healthy enough for its node to lead, even if another voter could lead instead.
    pub fn may_lead(self) -> bool {
        matches!(self, Self::Well | Self::Slow)
    }
}

/// The health, free space and sync time of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// The disk's health.
    pub state: DiskState,
    /// Bytes that are free on the data directory's file system; absent if the data is in memory.
    pub free_bytes: Option<u64>,
    /// Bytes of free space that are reserved, and not filled with data; absent if the data is in memory.
    pub reserve_bytes: Option<u64>,
    /// Time that the sync in progress has taken so far, in milliseconds; 0 if there is none.
    pub sync_ms: u64,
}

/// The addresses on which a node of the backend `hiqlite` listens. Each is a host and a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendAddresses {
    /// The address for Raft traffic from the other nodes.
    pub raft_addr: String,
    /// The address for clients and management calls.
    pub api_addr: String,
}

/// One member as another node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    pub node_id: NodeId,
    /// Its role, as far as the answering node knows.
    pub role: Role,
    /// The key with which it authenticates its connections; absent on a backend whose nodes use shared
    /// secrets.
    pub public_key: Option<PublicKey>,
    /// The addresses at which it was last reachable.
    pub addresses: Vec<SocketAddr>,
    /// The relay that it can be reached through.
    pub relay_url: Option<String>,
    /// Where its HTTP API listens, as a hint for clients.
    pub http_addr: Option<SocketAddr>,
    /// Where the backend `hiqlite` reaches it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<BackendAddresses>,
    /// The last log index that the leader knows to be on its disk; absent if the answering node hears from no
    /// leader.
    pub matched_index: Option<u64>,
    /// Time since the leader last heard from it, in milliseconds; absent for the leader itself, and if the
    /// answering node hears from no leader.
    pub last_heard_ms: Option<u64>,
    /// The newest cluster version that its build supports, as it reports itself; absent until the leader has
    /// received that report.
    #[serde(default)]
    pub supports_version: Option<ClusterVersion>,
    /// The name of its machine, if that is known. The name stays if the machine rejoins with a new ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// A member's replication progress, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// The member.
    pub node_id: NodeId,
    /// The last log index known to be on its disk.
    pub matched_index: Option<u64>,
    /// Time since the leader last heard from it, in milliseconds; absent for the leader itself.
    pub last_heard_ms: Option<u64>,
}

/// The facts about the cluster that only its leader knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderView {
    /// A log index that covers every write acknowledged before a majority last confirmed the leader. A node that has applied it
    /// holds all these writes.
    pub applied_index: u64,
    /// Time since a majority of the voters last confirmed the leader.
    pub confirmed_ago: Duration,
    /// All members.
    pub members: Vec<MemberProgress>,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The answering node.
    pub node_id: NodeId,
    /// Its cluster, once it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The cluster version, which determines the requests that the cluster accepts. Absent on a backend that
    /// has none.
    #[serde(default)]
    pub cluster_version: Option<ClusterVersion>,
    /// The pending upgrade of the cluster version. Present while a member supports a newer version than the cluster has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Box<PendingUpgrade>>,
    /// Whether the node is serving, or why it is not.
    pub state: NodeState,
    /// A description of the state for people, with advice if the operator must act.
    pub detail: String,
    /// The node's role in Raft.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader that it follows, or itself.
    pub leader: Option<NodeId>,
    /// The store's revision on this node.
    pub revision: Revision,
    /// The oldest revision that can still be read on this node.
    pub compacted_revision: Revision,
    /// Last index of its log.
    pub last_log_index: Option<u64>,
    /// Last index that it knows to be committed.
    pub committed_index: Option<u64>,
    /// Last index that it has applied.
    pub applied_index: Option<u64>,
    /// Last index in its newest snapshot.
    pub snapshot_index: Option<u64>,
    /// Last index purged from its log.
    pub purged_index: Option<u64>,
    /// The status of its disk. Absent if the node does not monitor its disk.
    #[serde(default)]
    pub disk: Option<DiskStatus>,
    /// All members, by id.
    pub members: Vec<Member>,
}

/// A change to who belongs to the cluster and who votes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// The voters after the change. Each must be a member already, and a voter that is not listed becomes a
    /// learner. If it is absent, the current voters stay, except those in `remove`.
    pub voters: Option<BTreeSet<NodeId>>,
    /// Members that become voters, in addition to the voters that the field `voters` selects.
    pub promote: BTreeSet<NodeId>,
    /// Members that leave the cluster altogether.
    pub remove: BTreeSet<NodeId>,
    /// Make the change even if too few of the resulting voters respond to form a quorum.
    pub force: bool,
}

impl std::fmt::Display for MembershipChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sets = [
            ("voters", self.voters.as_ref()),
            ("promote", Some(&self.promote)),
            ("remove", Some(&self.remove)),
        ];
        let parts = sets.into_iter().filter_map(|(name, ids)| {
            let ids: Vec<String> = ids?.iter().map(ToString::to_string).collect();
            (!ids.is_empty()).then(|| format!("{name} {}", ids.join(" ")))
        });
        f.write_str(&parts.chain(self.force.then(|| "forced".to_owned())).collect::<Vec<_>>().join(", "))
    }
}

impl MembershipChange {
    /// Returns the voters that result from applying this change to the `current` ones.
    pub fn voters_after(&self, current: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let voters = self.voters.as_ref().unwrap_or(current).union(&self.promote);
        voters.filter(|voter| !self.remove.contains(voter)).copied().collect()
    }
}

/// The membership after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChanged {
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The learners, which replicate the log without a vote.
    pub learners: BTreeSet<NodeId>,
    /// The log index of the change. If the change removed the answering node, this is the index of the last
    /// change that the node received.
    pub log_index: u64,
}

impl MembershipChanged {
    /// Returns this membership without the nodes in `gone`.
    pub fn without(mut self, gone: &BTreeSet<NodeId>) -> Self {
        self.voters.retain(|node_id| !gone.contains(node_id));
        self.learners.retain(|node_id| !gone.contains(node_id));
        self
    }
}
