//! The findings that a recovered node and the members of its old cluster report about each other. A node is passed as a label
//! with its ID and name.

use std::path::Path;

use aspen_model::{ClusterId, Finding, NodeId, Severity};
use aspen_store::suggest::{offline_command, quoted_absolute};

/// The source and the code of the finding of a node that has stopped, because a recovery has replaced its cluster.
pub const CLUSTER_REPLACED: &str = "cluster_replaced";

/// The code of the note that a node was recovered, and is still the only member of its new cluster.
pub const NODE_RECOVERED: &str = "node_recovered";

/// The note of a recovered node that no other machine has joined yet. `has_list` says whether its settings let an empty node join.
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

/// The finding of an old member that has stopped. `has_list` says whether its settings let an empty node join.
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

/// The finding of a member whose cluster keeps serving despite a recovery.
pub(super) fn recovered_node(recovered: &str) -> Finding {
    let message = format!(
        "`aspen-node recover` made a second cluster of node {recovered} or of a copy of it, and both clusters accept writes"
    );
    let action = "choose one cluster, and keep clients away from the other. To keep this one, stop the recovered node. Unless it is a copy, move its data directory aside, and join its machine again. To keep the recovered one, follow `aspen doctor` on its node";
    Finding::new(Severity::Critical, "recovered_node_runs", message, action)
}

/// The finding of a recovered node that has met a member of its old cluster.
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
