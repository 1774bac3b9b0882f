//! Runs background work at intervals, and throttles it to limit how much it delays clients.

mod pacing;
pub(crate) mod periodic;
pub(crate) mod throttle;
