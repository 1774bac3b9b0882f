//! openraft's network, and the requests that followers forward to the leader.

pub(crate) mod append_stream;
pub mod forward;
mod heartbeat;
pub mod network;
pub(crate) mod snapshot;
pub mod start;
