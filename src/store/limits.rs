//! The limits that several layers of the store share.

/// Bytes that one step of the scrub reads. A read transaction lives as long as a step, and keeps old pages
/// from being reused.
pub const SCRUB_STEP_MAX_BYTES: usize = 1024 * 1024;

/// Time after which a step of the scrub ends early. On a slow disk a mebibyte takes long.
pub(crate) const SCRUB_STEP_MAX_MS: u64 = 100;

/// The most findings of corruption that are listed for one file. The first few show what happened.
pub(crate) const VERIFY_FINDINGS_MAX_COUNT: usize = 100;
