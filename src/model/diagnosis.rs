//! The reply to `GET /doctor`: which failures a cluster survives, and what problems it has.
//!
//! These types are released, and cannot grow. New fields go into `status/diagnosis.rs`.

use serde::{Deserialize, Serialize};

use super::{Finding, NodeId, PeerPath, Role};

/// The result of checking a cluster from one of its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The node that ran the check by querying the members.
    pub node_id: NodeId,
    /// Whether the cluster has a leader that a majority of healthy voters can reach.
    pub is_available: bool,
    /// Whether the cluster would stay available after any one of the failures in `losses`.
    pub is_fault_tolerant: bool,
    /// The result in a sentence.
    pub summary: String,
    /// The effect of each single failure: first one entry for each member, and then one for each relay.
    pub losses: Vec<Loss>,
    /// The problems found, each with its remedy, the most severe first.
    pub findings: Vec<Finding>,
    /// The measurements of each member, ordered by node ID.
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

/// What `aspen doctor` has measured of one member. The optional measurements are absent if the member did not
/// answer, or if its version does not report them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCheck {
    /// The member.
    pub node_id: NodeId,
    /// The member's role in Raft, as far as the node that ran the check knows.
    pub role: Role,
    /// Whether the member has answered, has caught up, and has a disk that accepts writes.
    pub is_healthy: bool,
    /// The version of Aspen that the member runs.
    pub version: Option<String>,
    /// The member's setting `leader_priority`, which ranks it in the choice of a leader.
    pub leader_priority: Option<u32>,
    /// The member's setting `serve_relay`. Present if the member runs a relay server.
    pub serve_relay: Option<String>,
    /// How far the member's clock is ahead of the clock of the node that ran the check, in milliseconds. The
    /// value may be off by up to half a round trip.
    pub clock_offset_ms: Option<i64>,
    /// The moving average of its log's fsync time, in microseconds.
    pub fsync_us: Option<u64>,
    /// The member's network paths to the other members.
    pub paths: Vec<PeerPath>,
    /// The name of the member's machine, if known. The name stays the same if the machine rejoins with a new
    /// node ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}
