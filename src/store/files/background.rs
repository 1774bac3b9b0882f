//! Runs background work at intervals, and slowly enough that clients do not wait for it.

mod pacing;
pub(crate) mod periodic;
pub(crate) mod throttle;
