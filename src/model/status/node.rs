//! A node's own status, and the explanation of its state.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::ClusterStatus;

/// The cluster as one node sees it, without asking another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The fields that cannot grow.
    #[serde(flatten)]
    pub base: ClusterStatus,
    /// The parts of the text in `detail`. Absent before release 0.1.8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<Explanation>,
}

impl Status {
    /// A status whose `detail` is the text of `explanation`.
    pub fn new(base: ClusterStatus, explanation: Explanation) -> Self {
        let base = ClusterStatus { detail: explanation.to_string(), ..base };
        Self { base, explanation: Some(explanation) }
    }
}

impl From<ClusterStatus> for Status {
    /// Makes the whole `detail` the summary of the explanation.
    fn from(base: ClusterStatus) -> Self {
        Self { explanation: Some(Explanation::new(&base.detail)), base }
    }
}

impl Deref for Status {
    type Target = ClusterStatus;

    fn deref(&self) -> &ClusterStatus {
        &self.base
    }
}

/// Why a node is in its state, and what the operator should do. `Display` joins the parts into one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Explanation {
    /// What the node does or waits for, such as `node 2 follows 1 in term 7`.
    pub summary: String,
    /// What the operator should do about the summary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// Further circumstances, such as a full disk or a snapshot that is arriving.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<String>,
    /// The code of the finding that keeps the node out of its cluster, such as `node_diverged`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_out_by: Option<String>,
    /// How far the node is from being a member, such as `joining`. Absent on a member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
}

impl Explanation {
    /// Separates the clauses of a status' `detail`. `aspen status` of releases up to 0.1.7 takes the first
    /// clause as its headline, so this must stay stable.
    pub(crate) const CLAUSE_SEPARATOR: &str = "; ";

    /// An explanation that has only a summary.
    pub fn new(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), ..Self::default() }
    }

    /// Continues the last clause with `text`, such as `, at revision 7`.
    #[doc(hidden)]
    pub fn append(&mut self, text: &str) {
        self.remarks.last_mut().or(self.action.as_mut()).unwrap_or(&mut self.summary).push_str(text);
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        for clause in self.action.iter().chain(&self.remarks) {
            write!(f, "{}{clause}", Self::CLAUSE_SEPARATOR)?;
        }
        self.stage.iter().try_for_each(|stage| write!(f, " (state: {stage})"))
    }
}
