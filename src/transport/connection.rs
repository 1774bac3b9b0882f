//! Connections to peers: who is admitted, and how they are opened and kept.

pub mod allowlist;
mod chosen_path;
pub mod control;
pub(crate) mod errors;
mod hello;
mod left_on_relay;
pub(crate) mod pool;
pub(crate) mod rate_limit;
