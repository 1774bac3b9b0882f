//! The advice that `aspen doctor` gives on adding members, and on restoring members that do not answer. The
//! advice depends on whether the cluster was formed from a list of members or with join tickets. It must
//! never contradict the leader's reconciler, which changes the membership automatically.

use aspen_membership::too_old;
use aspen_model::Declaration;

use super::topology::{Node, Occupant, Topology};

/// The finding codes that mean that the leader is changing the membership automatically, or expects to. The
/// leader's reconciler reports them.
const CHANGE_CODES: [&str; 4] =
    ["membership_changes", "membership_waits", "member_diverged", "declared_not_member"];

const CONFLICT_ACTION: &str = "it is running, so keep it and its data. If copies of machines run, as in a restore drill, stop all copies first. Then follow `aspen status` on that member and on this node";

/// The advice for adding voters to a single-node cluster. Such a cluster can still choose between a member
/// list (`initial_cluster`) and join tickets. The advice recommends the list, because a listed member can
/// rejoin by itself after losing its data.
const GROW_ACTION: &str = "list this machine and two more in `initial_cluster` on all three, and give them the same `cluster_secret_file`. Then restart this node, and start the others";

/// The advice for adding a voter to a cluster that was formed with join tickets.
const JOIN_ACTION: &str = "add a voter with `aspen ticket new` and `aspen-node --join TICKET`. Unlike a machine in `initial_cluster`, it usually needs a new ticket if it loses its data";

/// The name of the setting that lists the cluster's members, such as `initial_cluster`. It is `None` for a
/// cluster that was formed with join tickets.
fn setting(topology: &Topology<'_>) -> Option<&'static str> {
    topology.voters().filter_map(Node::declaration).find_map(Declaration::setting)
}

/// Returns advice on how to add a voter, with `more` appended. If the leader is already changing the
/// membership automatically, or expects to, the advice only points to the leader's findings.
pub(super) fn add_voter(topology: &Topology<'_>, more: &str) -> String {
    if topology.findings().any(|finding| CHANGE_CODES.contains(&finding.code.as_str())) {
        return "the leader changes the voters by itself. The other findings say what it waits for"
            .to_owned();
    }
    let learner = topology.nodes.iter().find(|node| !node.is_voter() && node.fault().is_none());
    let add = match (setting(topology), learner) {
        (Some(setting), _) => format!("add a machine to `{setting}` on all members and start it"),
        (None, Some(learner)) => format!("promote a learner with `aspen member promote {}`", learner.id()),
        (None, None) if topology.nodes.len() == 1 => GROW_ACTION.to_owned(),
        (None, None) => JOIN_ACTION.to_owned(),
    };
    add + more
}

/// Returns advice for the operator on how to restore or replace a member that does not answer.
pub(super) fn bring_back(topology: &Topology<'_>, node: &Node<'_>) -> String {
    let id = node.id();
    let is_reported = |codes: &[&str]| {
        topology
            .findings()
            .any(|finding| finding.node_ids.contains(&id) && codes.contains(&finding.code.as_str()))
    };
    if is_reported(&CHANGE_CODES) {
        return "follow the leader's finding about this member".to_owned();
    }
    let setting = setting(topology).filter(|_| !is_reported(&["member_not_declared"]));
    let first = match (node.occupant, setting) {
        (None, _) => "start it, or check its network",
        // Never advise removing this member. A cloned machine has the node ID of its original, so the removal
        // could hit whichever of the two is healthy.
        (Some(Occupant::Conflicting), _) => return CONFLICT_ACTION.to_owned(),
        (Some(Occupant::TooOld), _) => return too_old::ACTION.to_owned(),
        (Some(Occupant::OtherKey), None) => {
            "if that is its machine, join it again with an empty data directory and a ticket from `aspen ticket new`"
        }
        (Some(Occupant::OtherKey), Some("peers")) => {
            "if that is its machine, put its new key in `peers` on all members"
        }
        (Some(_), _) => {
            "read its log, which says what it waits for. To get a new ID, it needs a quorum of the others. If its disk was moved or restored while the old machine still ran, it was refused as a copy: stop the copy, and start the old machine. To keep the copy instead, switch the old machine off permanently, and delete the file `refused-copy` in the data directory of the copy"
        }
    };
    let replace = match setting {
        Some(setting) => format!("put another machine in its place in `{setting}`"),
        None => format!("run `aspen member remove {id}` and add another"),
    };
    format!("{first}. If it is permanently lost and the others have a quorum, {replace}")
}

#[cfg(test)]
mod tests {
    use aspen_model::{Member, NodeId, Role};

    use super::*;
    use crate::doctor::Quorum;

    fn advice_for(occupant: Option<Occupant>) -> String {
        let mut member = Member::default();
        member.node_id = NodeId(3);
        member.role = Role::Follower;
        let node = Node {
            member: &member,
            report: None,
            reason: None,
            occupant,
            clock: None,
            is_behind_leader: false,
            is_late: false,
        };
        let topology = Topology { nodes: vec![node], joint_voters: &[], quorum: Quorum::Unconfirmed };
        bring_back(&topology, &topology.nodes[0])
    }

    #[test]
    fn a_running_member_in_conflict_is_neither_started_nor_removed() {
        let advice = advice_for(Some(Occupant::Conflicting));
        assert!(advice.contains("stop all copies first"), "{advice}");
        assert!(!advice.contains("start it") && !advice.contains("member remove"), "{advice}");
        assert!(advice_for(None).starts_with("start it"));
    }

    #[test]
    fn a_running_machine_that_stays_out_may_have_been_refused_as_a_copy() {
        for occupant in [Occupant::Refusing, Occupant::Waiting] {
            assert!(advice_for(Some(occupant)).contains("delete the file `refused-copy`"), "{occupant:?}");
        }
    }
}
