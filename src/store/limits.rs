//! The limits that several layers of the store share.

/// A step of the scrub (the background check of the disk) ends once it has read this many bytes. A step over
/// the state's rows holds a read transaction, which keeps redb from reusing old pages meanwhile.
pub const SCRUB_STEP_MAX_BYTES: usize = 1024 * 1024;

/// The time limit for one step of the scrub (the background check of the disk). The step ends then even if it
/// has read less than `SCRUB_STEP_MAX_BYTES`, which can take long to read on a slow disk.
pub(crate) const SCRUB_STEP_MAX_MS: u64 = 100;

/// The most corruption findings that verifying one file reports. The first few are enough to show what
/// happened.
pub(crate) const VERIFY_FINDINGS_MAX_COUNT: usize = 100;
