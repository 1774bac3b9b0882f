//! The findings that a recovered node and the members of its old cluster report about each other. Arguments
//! such as `own` and `recovered` are display labels that hold a node's ID and name.

use std::path::Path;

use aspen_model::status::Finding;
use aspen_model::{ClusterId, NodeId, Severity};
use aspen_store::suggest::{offline_command, quoted_absolute};

/// The finding code for a node that has stopped because `aspen-node recover` has replaced its cluster. The
/// same string names the source of that finding.
pub const CLUSTER_REPLACED: &str = "cluster_replaced";

/// The finding code for a node that `aspen-node recover` has made into a new cluster, and that is still its
/// only member.
pub const NODE_RECOVERED: &str = "node_recovered";

/// Builds the finding that a recovered node reports while it is the only member of its new cluster.
/// `has_list` says whether its settings list the members, so that the other machines can join without a
/// ticket.
pub(super) fn recovered_alone(own: &str, from: ClusterId, has_list: bool) -> Finding {
    let message = format!(
        "node {own} was recovered from cluster {from}, and has the only copy of its new cluster's data"
    );
    let how =
        if has_list { "with the same settings" } else { "with `--join TICKET`, from `aspen ticket new`" };
    let action = format!(
        "keep this node and its data, and take a new backup. Move the data directories of the other machines aside, and start them {how}. Restart the clients with the new cluster ID"
    );
    Finding::new(Severity::Note, NODE_RECOVERED, message, action)
}

/// Builds the finding that a member reports after it has stopped, because `aspen-node recover` made a new
/// cluster of the node `recovered`. `has_list` says whether its settings list the members, so that it can
/// rejoin without a ticket.
pub(super) fn stopped(own: &str, recovered: &str, dir: &Path, has_list: bool) -> Finding {
    let message = format!(
        "node {own} has stopped serving and keeps its data, because `aspen-node recover` made a new cluster of node {recovered}"
    );
    let how = match has_list {
        true => "with the same settings",
        false => "without node_id and with `--join TICKET`, from `aspen ticket new` on the recovered node",
    };
    let resume = offline_command("resume", dir);
    let dir = quoted_absolute(dir);
    let action = format!(
        "to join the recovered cluster, stop this node, run `mv {dir} {dir}.old`, and start it {how}. To keep the old cluster instead, stop the recovered one and this node, run `{resume}`, and start this node"
    );
    Finding::new(Severity::Critical, CLUSTER_REPLACED, message, action)
}

/// Builds the finding that a member reports if its cluster keeps serving, although `aspen-node recover` made
/// a second cluster of the node `recovered`.
pub(super) fn recovered_node(recovered: &str) -> Finding {
    let message = format!(
        "`aspen-node recover` made a second cluster of node {recovered} or of a copy of it, and both clusters accept writes"
    );
    let action = "choose one cluster, and keep clients away from the other. To keep this one, stop the recovered node. Unless it is a copy, move its data directory aside, and join its machine again. To keep the recovered one, follow `aspen doctor` on its node";
    Finding::new(Severity::Critical, "recovered_node_runs", message, action)
}

/// Builds the finding that a recovered node reports when `old`, a member of its previous cluster, still runs
/// on that cluster's data.
pub(super) fn old_member(own: &str, old: NodeId, has_stopped: bool) -> Finding {
    let state = if has_stopped { "has stopped serving" } else { "may accept writes that this cluster lacks" };
    let message = format!(
        "node {old} still runs with the data of the cluster that node {own} was recovered from, and {state}"
    );
    let action = format!(
        "choose one cluster. To keep this one, move the data directory of node {old} aside, and join its machine again. To keep the other, or if this one is a copy, stop this one and run `aspen doctor` on node {old}"
    );
    Finding::new(Severity::Critical, "old_member_runs", message, action)
}
