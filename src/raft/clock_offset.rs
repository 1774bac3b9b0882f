//! Estimates the difference between two members' clocks from a single request and its reply.

/// How far a member's clock is ahead of this node's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    pub ahead_ms: i64,
    /// The largest possible error of `ahead_ms`, which is half of the round trip.
    pub error_ms: u64,
}

impl ClockOffset {
    /// Estimates another member's clock offset from one request. This node sent the request at `sent_ms` by
    /// its own clock, and the round trip took `took_ms`. `read_ms` is the member's clock reading, which is
    /// assumed to be from halfway through the round trip.
    pub fn measure(sent_ms: u64, took_ms: u64, read_ms: u64) -> Self {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        Self { ahead_ms: signed(read_ms) - signed(sent_ms + took_ms / 2), error_ms: took_ms.div_ceil(2) }
    }
}
