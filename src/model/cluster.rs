//! The cluster as an operator sees it: members, roles, progress, and changes to them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::explanation::Explanation;
use super::{ClusterId, ClusterVersion, NodeId, NodeInfo, PendingUpgrade, PublicKey, Revision};

/// The node ID, public key and addresses that are needed to contact a node. A node's ticket is a string that
/// encodes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node's id.
    pub node_id: NodeId,
    /// Its key and addresses.
    pub info: NodeInfo,
}

/// A member's role in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// Voter that leads.
    Leader,
    /// Voter that follows.
    Follower,
    /// Voter that campaigns for the leadership.
    Candidate,
    /// Replicates without a vote.
    #[default]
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeState {
    /// The node belongs to no cluster yet. It waits for `init`, or for a leader to add it.
    #[default]
    WaitingForInit,
    /// The node has just started, and is replaying its log.
    Recovering,
    /// The node knows no leader that a quorum follows, so reads and writes must wait.
    NoLeader,
    /// The node serves reads and writes.
    Serving,
    /// The node is shutting down.
    Stopping,
    /// A write to the node's disk hangs, so the node can store nothing, and falls behind the others.
    DiskStalled,
    /// The node is a follower whose disk has no space for the leader's entries, so it falls behind.
    DiskExhausted,
    /// The node was removed from the cluster, and the members no longer accept its connections.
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
#[non_exhaustive]
pub enum DiskState {
    /// The disk has enough space and is fast enough.
    Well,
    /// A write has been in progress for longer than is normal.
    Slow,
    /// The free space is below the amount that the node keeps in reserve. The node accepts deletes and
    /// compactions, but no write that adds data.
    Full,
    /// Even the reserved free space is almost used up. The node accepts no writes from clients, and no
    /// entries from a leader.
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

    /// Whether a disk in this state is healthy enough for its node to lead. If false, the node should leave
    /// the leadership to another voter if one can take it.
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
    /// Bytes of disk space that the node keeps free as a reserve. If less than this is free, writes that add
    /// data are refused. Absent if the data is in memory.
    pub reserve_bytes: Option<u64>,
    /// How long the current disk sync has been running, in milliseconds; 0 if no sync is in progress.
    pub sync_ms: u64,
}

impl DiskStatus {
    /// Ranks a disk by what it refuses: 0 for nothing, 1 for writes that add data, and 2 for deletes too.
    #[doc(hidden)]
    pub fn fullness(&self) -> u8 {
        match self.state {
            DiskState::Well | DiskState::Slow => 0,
            DiskState::Full => 1,
            DiskState::Exhausted => 2,
            // A stalled disk has the state `Stalled` even if it is also full, so its free space decides.
            DiskState::Stalled => u8::from(self.free_bytes < self.reserve_bytes),
        }
    }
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// Its id.
    pub node_id: NodeId,
    /// Its role, as far as the answering node knows.
    pub role: Role,
    /// The key with which it authenticates its connections; absent on a backend whose nodes use shared
    /// secrets.
    pub public_key: Option<PublicKey>,
    /// The addresses at which the member was last reachable.
    pub addresses: Vec<SocketAddr>,
    /// The URL of the relay through which the member can be reached.
    pub relay_url: Option<String>,
    /// The address of the member's HTTP API, as a hint for clients.
    pub http_addr: Option<SocketAddr>,
    /// The addresses at which the member listens, if the cluster uses the backend `hiqlite`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<BackendAddresses>,
    /// The last log index that the leader knows to be on this member's disk; absent if the answering node
    /// hears from no leader.
    pub matched_index: Option<u64>,
    /// Time since the leader last heard from this member, in milliseconds. Absent for the leader itself, and
    /// if the answering node hears from no leader.
    pub last_heard_ms: Option<u64>,
    /// The newest cluster version that this member's build supports, as the member reports it. Absent until
    /// the leader has received that report.
    #[serde(default)]
    pub supports_version: Option<ClusterVersion>,
    /// The name of the member's machine, if known. The name stays the same if the machine rejoins with a new
    /// node ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// A member's replication progress, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberProgress {
    /// The member.
    pub node_id: NodeId,
    /// The last log index that the leader knows to be on this member's disk.
    pub matched_index: Option<u64>,
    /// Time since the leader last heard from this member, in milliseconds; absent for the leader itself.
    pub last_heard_ms: Option<u64>,
}

/// The facts about the cluster that only its leader knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderView {
    /// A node that has applied this log index holds every write that was acknowledged before a majority last
    /// confirmed the leader.
    pub applied_index: u64,
    /// Time since a majority of the voters last confirmed the leader.
    pub confirmed_ago: Duration,
    /// The replication progress of each member.
    pub members: Vec<MemberProgress>,
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The answering node.
    pub node_id: NodeId,
    /// The ID of the answering node's cluster, once it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The cluster version: the feature level that all members support, which determines the requests that
    /// the cluster accepts. Absent on a backend that has none.
    #[serde(default)]
    pub cluster_version: Option<ClusterVersion>,
    /// The pending upgrade of the cluster version. Present while a member supports a newer version than the
    /// cluster has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Box<PendingUpgrade>>,
    /// Whether the node is serving, or why it is not.
    pub state: NodeState,
    /// A human-readable description of the field `state`, with advice if the operator must act.
    pub detail: String,
    /// The node's role in Raft.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader that the answering node knows, if any. This is the node's own ID if it leads.
    pub leader: Option<NodeId>,
    /// The store's revision on this node.
    pub revision: Revision,
    /// The oldest revision that can still be read on this node.
    pub compacted_revision: Revision,
    /// The index of the last entry in the node's Raft log.
    pub last_log_index: Option<u64>,
    /// The index of the last log entry that the node knows to be committed.
    pub committed_index: Option<u64>,
    /// The index of the last log entry that the node has applied.
    pub applied_index: Option<u64>,
    /// The index of the last log entry that the node's newest snapshot covers.
    pub snapshot_index: Option<u64>,
    /// The index of the last entry that was purged from the node's Raft log.
    pub purged_index: Option<u64>,
    /// The status of its disk. Absent if the node does not monitor its disk.
    #[serde(default)]
    pub disk: Option<DiskStatus>,
    /// All members, ordered by node ID.
    pub members: Vec<Member>,
    /// The parts of the text in `detail`.
    #[serde(default)]
    pub explanation: Explanation,
}

impl ClusterStatus {
    /// Sets `explanation`, and makes `detail` its text.
    pub fn set_explanation(&mut self, explanation: Explanation) {
        self.detail = explanation.to_string();
        self.explanation = explanation;
    }
}

/// A change to who belongs to the cluster and who votes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// The new set of voters, to which `promote` and `remove` are then applied. Each must be a member
    /// already, and a voter that is not listed becomes a learner. If this field is absent, the current voters
    /// are used.
    pub voters: Option<BTreeSet<NodeId>>,
    /// Members to promote to voters. They are added to the set in `voters`, or to the current voters if
    /// `voters` is absent.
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
    /// membership change that the node received.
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
