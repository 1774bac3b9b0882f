//! Implements openraft's network traits, and forwards the requests of followers to the leader.

pub(crate) mod append_stream;
pub mod forward;
mod heartbeat;
pub mod network;
pub(crate) mod snapshot;
pub mod start;
