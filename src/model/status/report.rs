//! The report that each member makes about itself, and sends to the others.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::Finding;
use crate::{Activity, Election, FilesCompacted, LogFilterSet, NodeId, NodeReport, NodeVitals, SnapshotMade};

/// A node's answer to an [`AgentRequest`](crate::AgentRequest). Each variant answers the request of the same
/// name. It is sent between nodes as JSON, so the names must stay stable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AgentReply {
    /// The node's status.
    Report(Box<MemberReport>),
    /// The snapshot was made.
    Snapshot(SnapshotMade),
    /// The node's database file was defragmented.
    CompactFiles(FilesCompacted),
    /// The result of the election.
    Elect(Election),
    /// The leadership was transferred to another node.
    TransferLeader(Election),
    /// The new log filter is in effect.
    SetLogFilter(LogFilterSet),
    /// The support bundle: a JSON object with the data for diagnosing the node.
    SupportBundle(serde_json::Value),
    /// The node's load in the last minutes.
    Activity(Activity),
}

/// A member as another node sees it: either the member's own report, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberView {
    /// The member.
    pub node_id: NodeId,
    /// False if the member could not be reached to ask for its report. It can be true although `report` is
    /// absent, for example if the member answered with an error.
    pub reachable: bool,
    /// When the member was last known to be reachable, in milliseconds since 1970. If it never was, this is
    /// when this process began trying to reach it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable_since_ms: Option<u64>,
    /// Why there is no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The member's own report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<MemberReport>,
}

impl MemberView {
    /// A member that has sent `report`.
    pub fn with_report(node_id: NodeId, report: MemberReport) -> Self {
        Self { node_id, reachable: true, unreachable_since_ms: None, reason: None, report: Some(report) }
    }

    /// A member that has sent no report. It counts as reachable unless `unreachable_since_ms` is given.
    pub fn without_report(node_id: NodeId, unreachable_since_ms: Option<u64>, reason: String) -> Self {
        let reachable = unreachable_since_ms.is_none();
        Self { node_id, reachable, unreachable_since_ms, reason: Some(reason), report: None }
    }
}

/// A member's status, as the member itself reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberReport {
    /// The fields that cannot grow. Their `vitals` stays empty, because the next field takes its place.
    #[serde(flatten)]
    pub base: NodeReport,
    /// Settings and measurements that other members act on. Absent if the node runs an older version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vitals: Option<Vitals>,
}

impl MemberReport {
    /// The problems that only this member can see.
    pub fn findings(&self) -> &[Finding] {
        self.vitals.as_ref().map_or(&[], |vitals| &vitals.findings)
    }
}

impl From<NodeReport> for MemberReport {
    fn from(mut base: NodeReport) -> Self {
        Self { vitals: base.vitals.take().map(Vitals::from), base }
    }
}

impl Deref for MemberReport {
    type Target = NodeReport;

    fn deref(&self) -> &NodeReport {
        &self.base
    }
}

/// Settings and measurements of a node that other members act on, and the problems that it has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vitals {
    /// The fields that cannot grow. Their `findings` stays empty, because the next field takes its place.
    #[serde(flatten)]
    pub base: NodeVitals,
    /// The problems that only this node can see. On the leader, they include the membership changes that it
    /// is making or waiting to make.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

impl From<NodeVitals> for Vitals {
    fn from(mut base: NodeVitals) -> Self {
        let findings =
            base.findings.drain(..).map(|it| Finding::new(it.severity, &it.code, it.message, it.action));
        Self { findings: findings.collect(), base }
    }
}

impl Deref for Vitals {
    type Target = NodeVitals;

    fn deref(&self) -> &NodeVitals {
        &self.base
    }
}
