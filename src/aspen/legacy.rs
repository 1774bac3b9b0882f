//! The client API of Aspen's release 0.1.0, for programs that were written against it.
//!
//! It converts the old types to those of `aspen-model` and back, and re-exports the types that are still the
//! same. It must never grow a feature, and no other part of Aspen may use it.

pub mod kv;
pub mod transport;

/// Reading a client's key.
pub mod config {
    pub use aspen_transport::secret_file;
}

/// The limits that concern clients. None is lower than in 0.1.0.
pub mod limits {
    pub use aspen_model::limits::*;

    /// Largest write.
    pub const COMMAND_MAX_BYTES: usize = REQUEST_MAX_BYTES;

    /// Most keys that one delete removes.
    pub const DELETE_PREFIX_MAX_KEYS: usize = DELETE_CEILING_KEYS;

    /// Default time for a read or a write, retries included.
    pub const CLIENT_TIMEOUT_MS: u64 = 20_000;

    /// Default time for an operation that waits for other nodes.
    pub const CLIENT_SLOW_TIMEOUT_MS: u64 = 45_000;

    /// Most writes that one client has in flight.
    pub const CLIENT_LANES_MAX_COUNT: usize = 256;
}
