//! A probe: the search for members that a machine can ask for a new node ID.

use std::time::Duration;

use aspen_model::{ClusterId, NodeInfo};
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};

use crate::application::Cause;

/// How long a probe waits for more answers once it has found a member that the machine can ask for a node ID.
/// It waits because the other nodes may belong to a different cluster.
pub const OTHERS_TIMEOUT: Duration = Duration::from_millis(400);

/// A member that has answered a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The member's key and addresses.
    pub info: NodeInfo,
    /// The ID of the cluster that the member belongs to.
    pub cluster_id: ClusterId,
    /// Whether the member can reach a leader.
    pub has_leader: bool,
    /// Whether the member's cluster has ever admitted this machine's key.
    pub knows_caller: bool,
}

/// A search for members that this machine can ask for a new node ID. The driver, which does the I/O, contacts
/// the nodes in `nodes` and any others that it knows. It asks each node which cluster that node belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The nodes to ask, collected from the data directory, the setting `peers` and the join ticket.
    pub nodes: Vec<NodeInfo>,
    /// Whether to also resolve the host names in the settings, and ask the nodes there. A host that is down
    /// delays the probe by seconds.
    pub resolves: bool,
    pub(super) own: Option<ClusterId>,
    pub(super) cause: Cause,
}

impl Probe {
    /// Whether `member`'s answer ends the probe early, because the machine can ask that member for a node ID
    /// now. The probe then waits at most [`OTHERS_TIMEOUT`] for further answers.
    pub fn is_ended_by(&self, member: &Found) -> bool {
        member.has_leader && self.concerns(member) && may_apply_to(self.cause, member)
    }

    pub(super) fn concerns(&self, member: &Found) -> bool {
        self.own.is_none_or(|own| own == member.cluster_id)
    }
}

/// Whether the machine may ask `member` for a new node ID. A machine with an empty data directory or a new
/// public key may ask any member. Any other machine may ask only if the member's cluster has admitted its key
/// before. A cluster with the same cluster ID that never admitted the key is a fork, and must not make the
/// machine move its data aside.
pub(super) fn may_apply_to(cause: Cause, member: &Found) -> bool {
    #[cfg(madsim)]
    if planted::has(Bug::HealsIntoFork) {
        return true;
    }
    member.knows_caller || matches!(cause, Cause::Empty | Cause::NewKey)
}
