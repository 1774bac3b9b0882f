//! Estimates the cluster's clock for the writer of a backup chain. The estimate is the last trusted reading
//! of that clock, plus the time that has since passed on this machine's monotonic clock.
//!
//! # Invariants
//! A reading that contradicts the earlier ones is trusted only once further readings have agreed with it for
//! `DOUBT_MS`.

use std::time::Duration;

use aspen_model::Revision;
use aspen_store::copies::backup::Position;
use tokio::time::Instant;

/// How far the clock readings from two members may differ. Each member's time is within a second of the
/// cluster's median time.
pub(super) const SKEW_MAX_MS: u64 = 2_500;

/// A clock reading that contradicts the trusted reading is accepted only after further readings have agreed
/// with it for this long. The delay is needed because a member that has just started can report its own,
/// wrong time for some seconds.
const DOUBT_MS: u64 = 15_000;

/// A member's clock time, which it read between the local instants `sent` and `received`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) ms: u64,
    pub(super) sent: Instant,
    pub(super) received: Instant,
}

impl Reading {
    /// Returns a lower bound on the time that the member's clock shows at the local `instant`, extrapolated
    /// from this reading.
    fn min_ms_at(self, instant: Instant) -> u64 {
        continued(self.ms, self.received, instant)
    }

    fn max_ms_at(self, instant: Instant) -> u64 {
        continued(self.ms, self.sent, instant)
    }

    fn trend_of(self, later: Self) -> Trend {
        if later.ms > self.max_ms_at(later.received).saturating_add(SKEW_MAX_MS) {
            Trend::Ahead
        } else if later.ms.saturating_add(SKEW_MAX_MS) < self.min_ms_at(later.sent) {
            Trend::Behind
        } else {
            Trend::Steady
        }
    }
}

fn continued(ms: u64, from: Instant, to: Instant) -> u64 {
    let time = Duration::from_millis(ms) + to.saturating_duration_since(from);
    u64::try_from(time.saturating_sub(from.saturating_duration_since(to)).as_millis()).unwrap_or(u64::MAX)
}

/// How a new clock reading compares with the time that the last trusted reading predicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trend {
    Steady,
    Ahead,
    Behind,
    /// The cluster's clock has jumped. Readings have confirmed the jump for `DOUBT_MS`, so this reading is
    /// now trusted.
    Set,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    trusted: Reading,
    /// The first of the recent readings that contradict `trusted` but agree with each other.
    doubted: Option<Reading>,
    /// Whether the last clock reading agreed with the trusted reading, was ahead of it or behind it, or
    /// confirmed a clock jump.
    pub(super) trend: Trend,
}

impl Clock {
    pub(super) fn new(trusted: Reading) -> Self {
        Self { trusted, doubted: None, trend: Trend::Steady }
    }

    /// An upper bound on the cluster's time at the local `instant`, extrapolated from the trusted reading.
    pub(super) fn ms_at(self, instant: Instant) -> u64 {
        self.trusted.max_ms_at(instant)
    }

    /// Whether the last reading of the cluster's clock is trusted. It is false while readings show a clock
    /// jump that is not confirmed yet.
    pub(super) fn is_certain(self) -> bool {
        self.doubted.is_none()
    }

    /// Pairs `revision` with a time at which it was the cluster's newest revision. `reading` must be the last
    /// clock reading, taken together with `revision`. If that reading is trusted, its time is used.
    /// Otherwise, the time is estimated from the last trusted reading.
    pub(super) fn position(self, revision: Revision, reading: Reading) -> Position {
        Position { revision, time_ms: if self.is_certain() { reading.ms } else { self.ms_at(reading.sent) } }
    }

    pub(super) fn observe(&mut self, reading: Reading) {
        self.trend = self.trusted.trend_of(reading);
        let first =
            self.doubted.take().filter(|first| first.trend_of(reading) == Trend::Steady).unwrap_or(reading);
        if self.trend == Trend::Steady {
            // A slow reply is an imprecise reading, and must not replace a better one.
            let delay = |it: Reading| it.received - it.sent;
            if delay(reading) <= delay(self.trusted).max(Duration::from_millis(SKEW_MAX_MS)) {
                self.trusted = reading;
            }
        } else if reading.sent >= first.received + Duration::from_millis(DOUBT_MS) {
            (self.trusted, self.trend) = (reading, Trend::Set);
        } else {
            self.doubted = Some(first);
        }
    }
}
