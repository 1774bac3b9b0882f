//! A probe: the search for members that a machine can ask for a new node ID.

use std::time::Duration;

use aspen_model::{ClusterId, NodeInfo};
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};

use crate::application::Cause;

/// How long a probe waits for more answers after one member has answered. The other nodes may belong to a different cluster.
pub const OTHERS_TIMEOUT: Duration = Duration::from_millis(400);

/// A member that has answered a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its key and addresses.
    pub info: NodeInfo,
    /// Its cluster.
    pub cluster_id: ClusterId,
    /// Whether it can reach a leader.
    pub has_leader: bool,
    /// Whether its cluster has ever admitted this machine's key.
    pub knows_caller: bool,
}

/// The nodes to ask which cluster they belong to, in addition to those that the driver knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The nodes that the directory, the settings and the ticket name.
    pub nodes: Vec<NodeInfo>,
    /// Whether to also ask the nodes at all host names. A host that is down delays the probe by seconds.
    pub resolves: bool,
    pub(super) own: Option<ClusterId>,
    pub(super) cause: Cause,
}

impl Probe {
    /// Whether the machine can ask this member for an ID now, so that the probe waits at most [`OTHERS_TIMEOUT`] for further answers.
    pub fn is_ended_by(&self, member: &Found) -> bool {
        member.has_leader && self.concerns(member) && may_apply_to(self.cause, member)
    }

    pub(super) fn concerns(&self, member: &Found) -> bool {
        self.own.is_none_or(|own| own == member.cluster_id)
    }
}

/// Whether the machine may ask this member for a new ID. A machine with data under its own key asks only a cluster that has
/// admitted that key before. Any other cluster with the same cluster ID is a fork, and must not make the machine move its data
/// aside.
pub(super) fn may_apply_to(cause: Cause, member: &Found) -> bool {
    #[cfg(madsim)]
    if planted::has(Bug::HealsIntoFork) {
        return true;
    }
    member.knows_caller || matches!(cause, Cause::Empty | Cause::NewKey)
}
