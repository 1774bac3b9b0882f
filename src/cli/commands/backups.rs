//! The commands that copy keys out of a cluster, and into it.

pub(super) mod backup;
pub(super) mod export;
pub(super) mod import;
pub(super) mod restore;
