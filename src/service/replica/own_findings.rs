//! The problems (findings) that only this node can detect. They are part of this node's report, so
//! `aspen doctor` shows them on any member.

use std::collections::BTreeMap;
use std::sync::Mutex;

use aspen_model::status::Finding;
use aspen_store::mutex::lock;

/// The code of the problem (finding) that this node reports after it has refused to reload its settings.
/// `OwnFindings` also stores that finding under this name. It must stay stable.
pub const RELOAD_REFUSED: &str = "reload_refused";

/// The problems (findings) that this node currently detects, grouped by the name of the task that found them.
/// Each finding's message names the node that it is about.
#[derive(Default)]
pub struct OwnFindings(Mutex<BTreeMap<&'static str, Vec<Finding>>>);

impl OwnFindings {
    /// Replaces the findings of the task named `source`, and returns those that are new.
    pub fn set(&self, source: &'static str, mut findings: Vec<Finding>) -> Vec<Finding> {
        let before = lock(&self.0).insert(source, findings.clone()).unwrap_or_default();
        findings.retain(|finding| !before.contains(finding));
        findings
    }

    /// The first current finding of the task named `source`.
    pub fn first_of(&self, source: &str) -> Option<Finding> {
        lock(&self.0).get(source)?.first().cloned()
    }

    /// The current findings of all of this node's tasks.
    pub fn all(&self) -> Vec<Finding> {
        lock(&self.0).values().flatten().cloned().collect()
    }
}
