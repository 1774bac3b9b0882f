use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::Severity;

/// The replies of a leader of release 0.1.7, whose cluster has an unreachable voter and a waiting learner.
const CLUSTER: &str = include_str!("cluster-0.1.7.json");
const DOCTOR: &str = include_str!("doctor-0.1.7.json");

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> T {
    serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
}

#[test]
fn replies_of_a_release_are_written_again_byte_for_byte() {
    let overview: Overview = serde_json::from_str(CLUSTER).unwrap();
    assert_eq!(
        serde_json::to_string(&overview).unwrap(),
        CLUSTER.trim_end().replacen(r#","nodes":"#, r#","explanation":{"summary":""},"nodes":"#, 1)
    );
    let diagnosis: Diagnosis = serde_json::from_str(DOCTOR).unwrap();
    assert_eq!(serde_json::to_string(&diagnosis).unwrap(), DOCTOR.trim_end());
}

#[test]
fn lag_counts_from_the_newest_entry_that_is_known_anywhere() {
    let mut report = MemberReport { applied_index: Some(7), ..MemberReport::default() };
    report.count_lag_from(Some(12));
    assert_eq!(report.lag_entries, 5);
    report.count_lag_from(Some(3));
    assert_eq!(report.lag_entries, 0, "the others know less");
    report.applied_index = None;
    report.count_lag_from(Some(0));
    assert_eq!(report.lag_entries, 1);
}

#[test]
fn fields_of_a_later_release_are_ignored_and_unused_ones_are_not_sent() {
    let finding = Finding::new(Severity::Note, "code", "message", "action");
    let mut sent = json!({"severity": "note", "code": "code", "message": "message", "action": "action"});
    assert_eq!(convert::<Value>(&finding), sent);
    sent["later"] = json!(1);
    assert_eq!(convert::<Finding>(&sent), finding);
    assert_eq!(convert::<Value>(&Explanation::new("it leads")), json!({"summary": "it leads"}));
}

#[test]
fn detail_has_the_parts_of_the_explanation_in_order() {
    let mut explanation = Explanation::new("it waits");
    explanation.stage = Some("joining".to_owned());
    explanation.append(", a");
    explanation.action = Some("start node 2".to_owned());
    explanation.append(", b");
    explanation.remarks = vec!["one".to_owned(), "two".to_owned()];
    explanation.append(", c");
    let mut status = ClusterStatus::default();
    status.set_explanation(explanation);
    assert_eq!(status.detail, "it waits, a; start node 2, b; one; two, c (state: joining)");
}
