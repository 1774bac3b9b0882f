//! Test fixtures: the status reports of a healthy cluster, which tests modify to simulate faults.

use aspen_model::status::{Finding, MemberReport, MemberView, Vitals};
use aspen_model::{
    DiskState, DiskStatus, LEADER_PRIORITY_DEFAULT, NodeId, NodeState, PathType, PeerPath, Revision, Role,
};

/// Returns the reports of a healthy cluster with node IDs 1 to `count`. Node 1 is the leader, and all nodes
/// are connected directly, without a relay.
pub(crate) fn healthy(count: u64) -> Vec<MemberView> {
    let path = |to| {
        let mut path = PeerPath::default();
        path.node_id = NodeId(to);
        path.path_type = Some(PathType::Direct);
        path.path = Some(format!("192.0.2.{to}:4601"));
        path.rtt_us = Some(1_000);
        path
    };
    let report = |id| {
        let mut report = MemberReport::default();
        report.version = "1.0.0".to_owned();
        report.uptime_s = 1_000;
        report.state = NodeState::Serving;
        report.role = if id == 1 { Role::Leader } else { Role::Follower };
        report.term = 1;
        report.leader = Some(NodeId(1));
        report.revision = Revision(1);
        report.last_log_index = Some(100);
        report.committed_index = Some(100);
        report.applied_index = Some(100);
        report.disk =
            Some(DiskStatus { state: DiskState::Well, free_bytes: None, reserve_bytes: None, sync_ms: 0 });
        report.peers = (1..=count).filter(|to| *to != id).map(path).collect();
        report.vitals.leader_priority = LEADER_PRIORITY_DEFAULT;
        report.vitals.fsync_us = Some(1_000);
        report
    };
    (1..=count).map(|id| MemberView::with_report(NodeId(id), report(id))).collect()
}

pub(crate) fn report(view: &mut MemberView) -> &mut MemberReport {
    view.report.as_mut().unwrap()
}

pub(crate) fn vitals(view: &mut MemberView) -> &mut Vitals {
    &mut report(view).vitals
}

pub(crate) fn findings(view: &mut MemberView) -> &mut Vec<Finding> {
    &mut vitals(view).findings
}
