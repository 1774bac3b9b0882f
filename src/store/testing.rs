//! The simulated disk and runtime, and what else tests of other crates and the simulation use. No node has
//! any of it.

#[cfg(any(test, feature = "simulated-disk"))]
pub mod digest;
#[cfg(any(test, feature = "simulated-disk"))]
pub mod disk;
#[cfg(test)]
mod log_suite;
#[cfg(any(test, feature = "simulated-disk"))]
pub mod memory_log;
#[cfg(madsim)]
pub mod planted;
#[cfg(test)]
mod power_cuts;
#[cfg(madsim)]
pub(crate) mod runtime;
