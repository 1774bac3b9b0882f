//! What a member answers to the leader's poll.

use aspen_model::{Declaration, DiskState, DiskStatus, NodeReport};

/// The code of the finding of a member that refuses entries or a snapshot for lack of disk space. It must stay stable.
pub const NO_DISK_SPACE: &str = "no_disk_space";

/// The part of a member's report that the reconciler acts on.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub declaration: Declaration,
    pub condition: Condition,
}

/// A member's applied index and disk status, as it has reported them. A missing value counts as neither behind nor full, because a
/// report may time out on a link that is busy with the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Condition {
    pub applied_index: Option<u64>,
    pub disk: Option<DiskStatus>,
    /// Whether it has the finding [`NO_DISK_SPACE`]. A disk that is not full may be too small for a snapshot.
    pub refuses_data: bool,
}

impl From<&NodeReport> for Report {
    fn from(report: &NodeReport) -> Self {
        let vitals = report.vitals.as_ref();
        let condition = Condition {
            applied_index: Some(report.applied_index.unwrap_or(0)),
            disk: report.disk,
            refuses_data: vitals.is_some_and(|it| it.findings.iter().any(|it| it.code == NO_DISK_SPACE)),
        };
        // An older release declares nothing.
        Self { declaration: vitals.and_then(|it| it.declaration.clone()).unwrap_or_default(), condition }
    }
}

impl Condition {
    /// Whether it has yet to apply this index.
    pub fn is_behind(&self, index: u64) -> bool {
        self.applied_index.is_some_and(|applied| applied < index)
    }

    /// Whether the member's disk would refuse writes that the leader's accepts. A cluster whose disks are all full must still be able
    /// to heal.
    pub fn lacks_space(&self, leader: &DiskStatus) -> bool {
        self.refuses_data || self.disk.is_some_and(|disk| fullness(&disk) > fullness(leader))
    }
}

/// How many kinds of writes a disk refuses: those that add data, and then deletes too.
fn fullness(disk: &DiskStatus) -> u8 {
    match disk.state {
        DiskState::Well | DiskState::Slow => 0,
        DiskState::Full => 1,
        DiskState::Exhausted => 2,
        // A stalled disk is not reported as full, so its free space decides.
        DiskState::Stalled => u8::from(disk.free_bytes < disk.reserve_bytes),
    }
}
