//! The explanation of a node's state.

use std::fmt;

use serde::{Deserialize, Serialize};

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
            write!(f, "; {clause}")?;
        }
        self.stage.iter().try_for_each(|stage| write!(f, " (state: {stage})"))
    }
}
