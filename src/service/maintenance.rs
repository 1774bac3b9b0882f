//! Backs up the state, compacts its history, and keeps disk space free.

pub(crate) mod backup;
pub mod compactor;
pub mod disk;
