//! The key-value store as its clients see it.

pub mod client;
pub mod types;

pub use aspen_client::{cluster_header, token};
pub use aspen_model::{clock, json};

/// The error of a request that got no answer.
pub mod forward {
    pub use aspen_raft::forward::ForwardError;
}
