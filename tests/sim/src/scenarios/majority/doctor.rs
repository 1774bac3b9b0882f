//! The diagnosis of `aspen doctor` for a simulated cluster whose links all work.

use aspen_model::status::MemberView;
use aspen_model::{ClusterStatus, NodeId, PathType, PeerPath};
use aspen_raft::backend::ClusterController;
use aspen_service::doctor::{Quorum, diagnose};

use crate::chance;
use crate::cluster::Cluster;

/// Whether a random voter says that the cluster survives the loss of any member.
pub(super) fn calls_safe(cluster: &Cluster) -> bool {
    let controller = |node: NodeId| Some(cluster.machine(node)?.running()?.cluster);
    let voters: Vec<_> = cluster.voters().into_iter().filter_map(controller).collect();
    if voters.is_empty() {
        return false;
    }
    let asked = chance::one_of(&voters);
    let status = asked.status();
    let members = status.members.iter().filter_map(|member| controller(member.node_id));
    let answers: Vec<_> = members.map(|member| (view(member.status()), None)).collect();
    let joint = asked.joint_voters();
    diagnose(status.node_id, &status.members, &joint, &answers, &[].into(), &[].into(), Quorum::Unconfirmed)
        .is_fault_tolerant
}

fn view(status: ClusterStatus) -> MemberView {
    let path = |node_id| {
        let mut path = PeerPath::default();
        path.node_id = node_id;
        path.path_type = Some(PathType::Direct);
        path
    };
    let (node_id, peers) =
        (status.node_id, status.members.iter().map(|member| path(member.node_id)).collect());
    let mut report = aspen_service::doctor::report_of(status);
    report.peers = peers;
    MemberView::with_report(node_id, report)
}
