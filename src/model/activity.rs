//! The recent load of one node, as `GET /activity` answers it.

use serde::{Deserialize, Serialize};

/// The load that clients put on a node in the last minutes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    /// Time between two samples.
    pub interval_ms: u64,
    /// The samples, oldest first.
    pub samples: Vec<ActivitySample>,
}

/// The client load on a node during one sampling interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActivitySample {
    /// The end of the interval, in milliseconds since 1970. It is a multiple of the interval, so the samples
    /// of all nodes line up.
    pub at_ms: u64,
    /// Writes per second.
    pub puts_per_s: f64,
    /// Reads per second.
    pub gets_per_s: f64,
    /// Mean duration of a write; absent without writes.
    pub put_ms: Option<f64>,
    /// Mean duration of a read; absent without reads.
    pub get_ms: Option<f64>,
    /// Watches that were open at the end of the interval.
    pub watchers: u64,
}
