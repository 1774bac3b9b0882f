//! The commands that show a cluster's health and its load.

pub(super) mod bench;
pub(super) mod doctor;
pub(super) mod du;
mod stale_context;
pub(super) mod status;
pub(super) mod top;
pub(super) mod ui;
pub(super) mod wait_ready;
