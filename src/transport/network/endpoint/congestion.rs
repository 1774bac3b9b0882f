//! Congestion control. A path within one network uses CUBIC. A path between sites uses BBR, adapted so that
//! it does not mistake random packet loss for congestion.
//!
//! In noq, the QUIC library, both CUBIC and BBR slow down after single lost packets, so a link with 0.5 %
//! loss carries a fraction of its rate. BBR can find a link's rate without seeing losses, so this module
//! hides losses from BBR unless the loss rate is high. Within one network BBR is slower than CUBIC, because
//! it nearly stops for 200 ms every few seconds to measure the round trip.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use noq_proto::RttEstimator;
use noq_proto::congestion::{Bbr3Config, Controller, ControllerFactory, ControllerMetrics, CubicConfig};

/// A path whose round trip is shorter than this counts as being within one network.
const LOCAL_ROUND_TRIP_MAX: Duration = Duration::from_millis(5);

/// The loss rate at or above which loss counts as congestion. BBR applies the same threshold to each single
/// round trip.
const CONGESTED_LOSS_RATE: f64 = 0.02;

/// The weight of one packet in the moving average of the loss rate. On a link without earlier losses, eleven
/// lost packets in a row exceed `CONGESTED_LOSS_RATE`.
const PACKET_WEIGHT: f64 = 1.0 / 512.0;

/// The minimum pacing rate, below which a path's packets are never slowed down. After a packet loss on a
/// nearly idle path, BBR mistakes the path's low traffic for the link's capacity. Pacing at that low rate
/// would delay a Raft vote by a round trip. On a link that is slower than this minimum, the congestion window
/// still limits the traffic.
const PACING_MIN_BYTES_PER_S: u64 = 250_000;

/// The pacing rate, as a percentage of the rate that BBR asks for.
///
/// It is above 100 to make up for sending time that a busy thread misses. The pacer of noq, the QUIC library,
/// carries over at most 2 ms of unused sending time. So a busy thread sends below the pacing rate, and BBR
/// would mistake that for the link's capacity. Despite the faster pacing, the congestion window keeps the
/// link's queue near one round trip.
const PACING_PERCENT: u64 = 150;

/// The factory that creates a `PathController` for each QUIC path. That controller chooses CUBIC or BBR by
/// the path's round-trip time.
#[derive(Debug)]
pub(super) struct ByDistance;

impl ControllerFactory for ByDistance {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(PathController::new(now, mtu))
    }
}

/// The congestion controller of one path. It begins with BBR, because BBR works only if it has seen every
/// packet. CUBIC can take over at any time, and does so once a short round trip shows that the path is within
/// one network.
#[derive(Debug)]
struct PathController {
    inner: Box<dyn Controller>,
    is_local: bool,
    mtu: u16,
    /// The fraction of packets that were lost, as a moving average over recent packets.
    loss_rate: f64,
}

impl PathController {
    fn new(now: Instant, mtu: u16) -> Self {
        Self { inner: Arc::new(Bbr3Config::default()).build(now, mtu), is_local: false, mtu, loss_rate: 0.0 }
    }

    fn note_delivery(&mut self, now: Instant, shortest_round_trip: Duration) {
        self.loss_rate -= self.loss_rate * PACKET_WEIGHT;
        if !self.is_local && shortest_round_trip < LOCAL_ROUND_TRIP_MAX {
            (self.inner, self.is_local) = (Arc::new(CubicConfig::default()).build(now, self.mtu), true);
        }
    }

    fn heeds_loss(&self) -> bool {
        self.is_local || self.loss_rate >= CONGESTED_LOSS_RATE
    }
}

// This lint forces every method of the trait to be implemented here. Otherwise a callback that a new version
// of noq adds would use its empty default, and never reach the inner controller.
#[deny(clippy::missing_trait_methods)]
impl Controller for PathController {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        pn: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.note_delivery(now, rtt.min());
        self.inner.on_ack(now, sent, bytes, pn, app_limited, rtt);
    }

    fn on_packet_lost(&mut self, lost_bytes: u16, pn: u64, now: Instant) {
        self.loss_rate += (1.0 - self.loss_rate) * PACKET_WEIGHT;
        if self.heeds_loss() {
            self.inner.on_packet_lost(lost_bytes, pn, now);
        }
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent: bool,
        is_ecn: bool,
        lost_bytes: u64,
        largest_lost_pn: u64,
    ) {
        if is_persistent || is_ecn || self.heeds_loss() {
            self.inner.on_congestion_event(now, sent, is_persistent, is_ecn, lost_bytes, largest_lost_pn);
        }
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, largest_pn: u64) {
        self.inner.on_sent(now, bytes, largest_pn);
    }

    fn on_packet_sent(&mut self, now: Instant, bytes: u16, pn: u64) {
        self.inner.on_packet_sent(now, bytes, pn);
    }

    fn on_cwnd_limited(&mut self) {
        self.inner.on_cwnd_limited();
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_pn: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, app_limited, largest_pn);
        // Works around BBR mistaking the heartbeats of an idle path for the link's capacity. BBR avoids that
        // mistake only during an application-limited phase, in which it knows that the sender has little to
        // send. The first call of `on_end_acks` ends the previous such phase, so a second call is needed to
        // begin a new one.
        if app_limited && !self.is_local {
            self.inner.on_end_acks(now, in_flight, app_limited, largest_pn);
        }
    }

    fn on_spurious_congestion_event(&mut self) {
        self.inner.on_spurious_congestion_event();
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu;
        self.inner.on_mtu_update(new_mtu);
    }

    fn on_ack_frequency_update(&mut self, threshold: u64, max_ack_delay: Duration) {
        self.inner.on_ack_frequency_update(threshold, max_ack_delay);
    }

    fn window(&self) -> u64 {
        self.inner.window()
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.inner.metrics();
        metrics.pacing_rate = metrics
            .pacing_rate
            .map(|rate| (rate.saturating_mul(PACING_PERCENT) / 100).max(PACING_MIN_BYTES_PER_S));
        metrics
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), ..*self })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests;
