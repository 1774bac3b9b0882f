//! Test fixtures: the status reports of a healthy cluster, which tests modify to simulate faults.

use aspen_model::status::{Finding, MemberView};
use aspen_model::{
    DiskState, DiskStatus, LEADER_PRIORITY_DEFAULT, NodeId, NodeReport, NodeState, NodeVitals, PathType,
    PeerPath, Revision, Role,
};

/// Returns the reports of a healthy cluster with node IDs 1 to `count`. Node 1 is the leader, and all nodes
/// are connected directly, without a relay.
pub(crate) fn healthy(count: u64) -> Vec<MemberView> {
    let path = |to| PeerPath {
        node_id: NodeId(to),
        path_type: Some(PathType::Direct),
        path: Some(format!("192.0.2.{to}:4601")),
        rtt_us: Some(1_000),
        last_error: None,
    };
    let report = |id| NodeReport {
        version: "1.0.0".to_owned(),
        uptime_s: 1_000,
        state: NodeState::Serving,
        detail: String::new(),
        role: if id == 1 { Role::Leader } else { Role::Follower },
        term: 1,
        leader: Some(NodeId(1)),
        revision: Revision(1),
        last_log_index: Some(100),
        committed_index: Some(100),
        applied_index: Some(100),
        snapshot_index: None,
        lag_entries: 0,
        disk: Some(DiskStatus { state: DiskState::Well, free_bytes: None, reserve_bytes: None, sync_ms: 0 }),
        state_bytes: None,
        log_filter: String::new(),
        peers: (1..=count).filter(|to| *to != id).map(path).collect(),
        client_urls: Vec::new(),
        vitals: Some(NodeVitals {
            leader_priority: LEADER_PRIORITY_DEFAULT,
            is_stopping: false,
            restart: None,
            serve_relay: None,
            clock_ms: 0,
            fsync_us: Some(1_000),
            lag_ms: 0,
            declaration: None,
            findings: Vec::new(),
        }),
    };
    (1..=count).map(|id| MemberView::with_report(NodeId(id), report(id).into())).collect()
}

pub(crate) fn report(view: &mut MemberView) -> &mut NodeReport {
    &mut view.report.as_mut().unwrap().base
}

pub(crate) fn vitals(view: &mut MemberView) -> &mut NodeVitals {
    &mut view.report.as_mut().unwrap().vitals.as_mut().unwrap().base
}

pub(crate) fn findings(view: &mut MemberView) -> &mut Vec<Finding> {
    &mut view.report.as_mut().unwrap().vitals.as_mut().unwrap().findings
}

/// Makes the report that of an early release.
pub(crate) fn drop_vitals(view: &mut MemberView) {
    view.report.as_mut().unwrap().vitals = None;
}
