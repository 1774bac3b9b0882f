//! A problem that `aspen doctor` reports.

use serde::{Deserialize, Serialize};

/// How urgent a finding is, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The cluster cannot serve, or its data is in doubt.
    Critical,
    /// The cluster needs attention, for example because it tolerates fewer failures than it should.
    Warning,
    /// The finding does not affect which failures the cluster survives.
    Note,
}

/// A problem and its remedy. [`status::Finding`](crate::status::Finding) adds the fields of later releases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// A stable identifier for this kind of problem, such as `node_diverged`.
    pub code: String,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub action: String,
}

impl Finding {
    /// A finding with these parts.
    pub fn new(
        severity: Severity,
        code: &str,
        message: impl Into<String>,
        action: impl Into<String>,
    ) -> Self {
        Self { severity, code: code.to_owned(), message: message.into(), action: action.into() }
    }
}
