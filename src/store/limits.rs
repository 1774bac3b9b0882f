//! The limits that several layers of the store share.

/// The most bytes that one step of the scrub (the background check of the disk) reads. Each step holds a read transaction, which
/// keeps redb from reusing old pages meanwhile.
pub const SCRUB_STEP_MAX_BYTES: usize = 1024 * 1024;

/// A step of the scrub ends after this time, even if it has not read all of its bytes. On a slow disk, reading a mebibyte can
/// take a long time.
pub(crate) const SCRUB_STEP_MAX_MS: u64 = 100;

/// The most findings of corruption that are listed for one file. The first few show what happened.
pub(crate) const VERIFY_FINDINGS_MAX_COUNT: usize = 100;
