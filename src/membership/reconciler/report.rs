//! The part of a member's status report that the leader's reconciler uses: the member's settings, applied
//! index and disk status.

use aspen_model::status::MemberReport;
use aspen_model::{Declaration, DiskStatus};

/// The finding code that a member reports when it refuses entries or a snapshot for lack of disk space. The
/// leader matches on this code, so it must stay stable.
pub const NO_DISK_SPACE: &str = "no_disk_space";

/// The part of a member's report that the reconciler acts on.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub declaration: Declaration,
    pub condition: Condition,
}

/// A member's applied index and disk status, as it has reported them. A missing value does not make the
/// member count as behind or out of space. Its report may just have timed out on a link that is busy
/// replicating the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Condition {
    pub applied_index: Option<u64>,
    pub disk: Option<DiskStatus>,
    /// Whether the member reports the finding [`NO_DISK_SPACE`]. It can do so without a full disk, if a
    /// snapshot does not fit.
    pub refuses_data: bool,
}

impl From<&MemberReport> for Report {
    fn from(report: &MemberReport) -> Self {
        let condition = Condition {
            applied_index: Some(report.applied_index.unwrap_or(0)),
            disk: report.disk,
            refuses_data: report.vitals.findings.iter().any(|finding| finding.code == NO_DISK_SPACE),
        };
        Self { declaration: report.vitals.declaration.clone().unwrap_or_default(), condition }
    }
}

impl Condition {
    /// Whether the member has reported an applied index below `index`. False if it has reported none.
    pub fn is_behind(&self, index: u64) -> bool {
        self.applied_index.is_some_and(|applied| applied < index)
    }

    /// Whether the member lacks disk space. True if it refuses replicated data, or if its disk is so full
    /// that it would refuse writes that the leader's disk accepts. The comparison with the leader lets a
    /// cluster replace members even if all its disks are full.
    pub fn lacks_space(&self, leader: &DiskStatus) -> bool {
        self.refuses_data || self.disk.is_some_and(|disk| disk.fullness() > leader.fullness())
    }
}
