use super::*;
use crate::status::Overview;

/// The reply of a leader of release 0.1.7, whose cluster has an unreachable voter and a waiting learner.
const CLUSTER: &str = include_str!("cluster-0.1.7.json");

fn leaders_report() -> MemberReport {
    serde_json::from_str::<Overview>(CLUSTER).unwrap().nodes.swap_remove(0).report.unwrap()
}

fn concerned(report: &MemberReport) -> Vec<u64> {
    (1..50).filter(|id| report.findings_about(NodeId(*id)).next().is_some()).collect()
}

#[test]
fn finding_of_a_release_concerns_the_member_in_its_message() {
    let mut report = leaders_report();
    assert_eq!(concerned(&report), [4]);
    let finding = &mut report.vitals.as_mut().unwrap().findings[0];
    finding.message = finding.message.replace("node 4", "node 41");
    assert_eq!(concerned(&report), [41], "the start of an ID is not an ID");
}

#[test]
fn message_of_a_later_release_is_not_searched() {
    for version in ["0.1.8", "0.1.10", "0.2.0-rc1", "1.0.0"] {
        let mut report = leaders_report();
        report.base.version = version.to_owned();
        assert_eq!(concerned(&report), [0; 0], "{version}");
        report.vitals.as_mut().unwrap().findings[0].node_ids = vec![NodeId(2)];
        assert_eq!(concerned(&report), [2], "{version}");
    }
}

#[test]
fn detail_of_a_release_is_split_after_its_first_clause() {
    let mut status = serde_json::from_str::<Overview>(CLUSTER).unwrap().status;
    assert_eq!(status.explain(), Explanation::new(&status.detail));
    // `src/service/members/status.rs` of 0.1.7 writes this for a leader that is cut off.
    let summary = "node 1 has lost its quorum: no majority of the voters has answered it for 5 s";
    let remark = "waiting for a majority of the voters to reach each other";
    status.base.detail = format!("{summary}; {remark}");
    let explanation = status.explain();
    assert_eq!((explanation.summary.as_str(), &explanation.remarks[..]), (summary, &[remark.to_owned()][..]));
    assert_eq!(explanation.to_string(), status.detail);
}

/// The texts are those of `recover.rs` in releases 0.1.1 to 0.1.3, and in the later ones.
#[test]
fn only_a_recovery_by_an_early_release_has_an_unrelated_id() {
    let is_unrelated = |action, detail| {
        AuditRecordForm::from(AuditRecord::begin(NodeId(1), "", action, detail))
            .is_recovery_with_unrelated_id()
    };
    assert!(is_unrelated("recover", "forced a new cluster of node 1 alone"));
    assert!(!is_unrelated("recover", "forced a new cluster of node 1 alone, with a related ID"));
    assert!(!is_unrelated("user add", "forced a new cluster of node 1 alone"));
}

#[test]
fn hiqlite_gets_its_own_advice_without_a_quorum() {
    let released = KvError::NoQuorum { waited_ms: 0, reason: "Hiqlite is unavailable: no leader".to_owned() };
    assert_eq!(KvError::hiqlite_unavailable(0, "no leader"), released);
    assert!(released.action().contains("Hiqlite's voters"));
    assert!(!KvError::NoQuorum { waited_ms: 0, reason: String::new() }.action().contains("Hiqlite"));
}
