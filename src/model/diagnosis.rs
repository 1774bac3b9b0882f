//! Which failures a cluster survives, as `GET /doctor` answers it.
//!
//! These types may get more fields, each with a default.

use serde::{Deserialize, Serialize};

use super::{Finding, NodeId, PeerPath, Role};

/// The result of checking a cluster from one of its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The node that asked the members.
    pub node_id: NodeId,
    /// Whether the cluster has a leader that a majority of healthy voters can reach.
    pub is_available: bool,
    /// Whether the cluster stays available after each single failure in `losses`.
    pub is_fault_tolerant: bool,
    /// The result in a sentence.
    pub summary: String,
    /// The effect of each single failure: first one entry for each member, and then one for each relay.
    pub losses: Vec<Loss>,
    /// What to change, the most severe first.
    pub findings: Vec<Finding>,
    /// All members, by ID.
    pub members: Vec<MemberCheck>,
}

/// What happens if one member or one relay fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The member that fails, together with any relay that it serves. Absent if only a relay fails.
    pub node_id: Option<NodeId>,
    /// The URL of the relay that fails. Absent if a member fails.
    pub relay: Option<String>,
    /// Whether a majority of the voters can still elect a leader and commit writes.
    pub is_survived: bool,
}

/// The measurements of one member. They are absent if it did not answer, or if its version does not report them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCheck {
    /// The member.
    pub node_id: NodeId,
    /// Its role, as far as the asking node knows.
    pub role: Role,
    /// Whether it answered, has caught up, and has a disk that takes writes.
    pub is_healthy: bool,
    /// The version of Aspen that it runs.
    pub version: Option<String>,
    /// Its setting `leader_priority`.
    pub leader_priority: Option<u32>,
    /// Its setting `serve_relay`.
    pub serve_relay: Option<String>,
    /// How far its clock is ahead of the asking node's, in milliseconds. The error is up to half a round trip.
    pub clock_offset_ms: Option<i64>,
    /// The moving average of its log's fsync time, in microseconds.
    pub fsync_us: Option<u64>,
    /// Its paths to the other members.
    pub paths: Vec<PeerPath>,
    /// The name of its machine, if that is known. The name stays if the machine rejoins with a new ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}
