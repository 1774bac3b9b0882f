use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::{ClusterOverview, NodeId, NodeReport, Severity, WithBackups};

/// The replies of a leader of release 0.1.7, whose cluster has an unreachable voter and a waiting learner.
const CLUSTER: &str = include_str!("../release/cluster-0.1.7.json");
const DOCTOR: &str = include_str!("../release/doctor-0.1.7.json");

fn convert<T: DeserializeOwned>(value: &impl Serialize) -> T {
    serde_json::from_str(&serde_json::to_string(value).unwrap()).unwrap()
}

#[test]
fn replies_of_a_release_are_written_again_byte_for_byte() {
    let overview: Overview = serde_json::from_str(CLUSTER).unwrap();
    assert_eq!(serde_json::to_string(&overview).unwrap(), CLUSTER.trim_end());
    let diagnosis: Diagnosis = serde_json::from_str(DOCTOR).unwrap();
    assert_eq!(serde_json::to_string(&diagnosis).unwrap(), DOCTOR.trim_end());
}

#[test]
fn released_types_read_the_same_values_beside_new_fields() {
    let mut overview: Overview = serde_json::from_str(CLUSTER).unwrap();
    overview.status.explanation = Some(Explanation::new("it leads"));
    let vitals = overview.nodes[0].report.as_mut().unwrap().vitals.as_mut().unwrap();
    vitals.findings[0].node_ids = vec![NodeId(4)];
    assert_eq!(convert::<Overview>(&overview), overview);
    let released: WithBackups<ClusterOverview> = serde_json::from_str(CLUSTER).unwrap();
    assert_eq!(convert::<WithBackups<ClusterOverview>>(&overview), released);

    let mut diagnosis: Diagnosis = serde_json::from_str(DOCTOR).unwrap();
    diagnosis.findings[0].node_ids = vec![NodeId(4)];
    let released: WithBackups<crate::Diagnosis> = serde_json::from_str(DOCTOR).unwrap();
    assert_eq!(convert::<WithBackups<crate::Diagnosis>>(&diagnosis), released);
}

#[test]
fn peers_of_both_releases_read_each_others_reports() {
    let released: ClusterOverview = serde_json::from_str(CLUSTER).unwrap();
    let report: NodeReport = released.nodes[0].report.clone().unwrap();
    let old = crate::AgentReply::Report(Box::new(report.clone()));
    let new = AgentReply::Report(Box::new(report.into()));
    assert_eq!(convert::<AgentReply>(&old), new);
    assert_eq!(convert::<crate::AgentReply>(&new), old);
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
fn detail_has_the_parts_of_the_explanation_in_the_released_order() {
    let mut explanation = Explanation::new("it waits");
    explanation.stage = Some("joining".to_owned());
    explanation.append(", a");
    explanation.action = Some("start node 2".to_owned());
    explanation.append(", b");
    explanation.remarks = vec!["one".to_owned(), "two".to_owned()];
    explanation.append(", c");
    let status = Status::new(serde_json::from_str(CLUSTER).unwrap(), explanation);
    assert_eq!(status.detail, "it waits, a; start node 2, b; one; two, c (state: joining)");
}
