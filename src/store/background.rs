//! Runs background work at intervals, and slowly enough that clients do not wait for it.

pub(crate) mod periodic;
pub(crate) mod throttle;
