//! One direction of a link between two sites: a queue in front of a line with a rate, a delay and loss.
//!
//! # Invariants
//! - Packets arrive in the order in which they were sent, also with jitter.
//! - The queue holds what the line carries in one round trip, or in [`QUEUE_MIN`] if that is longer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Routers on short links buffer more than a round trip.
const QUEUE_MIN: Duration = Duration::from_millis(50);

/// Where an IPv4 header names its protocol.
const PROTOCOL_AT: usize = 9;
const UDP: u8 = 17;

/// What a link does to its packets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    pub round_trip: Duration,
    /// A packet takes up to this much more or less than half the round trip.
    pub jitter: Duration,
    /// The share of packets that are lost, from 0 to 1.
    pub loss: f64,
    /// Counts IP headers too. `None` is unlimited.
    pub bits_per_s: Option<f64>,
    pub drops_udp: bool,
}

/// See the module.
#[derive(Default)]
pub struct Link {
    conditions: Conditions,
    /// When the line has taken all packets of the queue.
    free_at: Option<Instant>,
    under_way: VecDeque<(Instant, Vec<u8>)>,
    under_way_bytes: usize,
    delivered_bytes: u64,
}

impl Link {
    /// Applies to the packets that are sent from now on.
    pub fn set(&mut self, conditions: Conditions) {
        self.conditions = conditions;
    }

    /// Takes an IPv4 packet, or drops it.
    pub fn send(&mut self, packet: &[u8], now: Instant) {
        let Conditions { round_trip, jitter, loss, bits_per_s, drops_udp } = self.conditions;
        let start = self.free_at.map_or(now, |free_at| free_at.max(now));
        let is_full = start - now > round_trip.max(QUEUE_MIN);
        if is_full || fastrand::f64() < loss || (drops_udp && packet.get(PROTOCOL_AT) == Some(&UDP)) {
            return;
        }
        let sent =
            start + Duration::from_secs_f64(bits_per_s.map_or(0.0, |rate| packet.len() as f64 * 8.0 / rate));
        self.free_at = Some(sent);
        let delay = (round_trip / 2 + jitter.mul_f64(2.0 * fastrand::f64())).saturating_sub(jitter);
        self.under_way.push_back((sent + delay, packet.to_vec()));
        self.under_way_bytes += packet.len();
    }

    /// Returns the next packet if it has arrived.
    pub fn receive(&mut self, now: Instant) -> Option<Vec<u8>> {
        let (_, packet) = self.under_way.pop_front_if(|(arrival, _)| *arrival <= now)?;
        self.under_way_bytes -= packet.len();
        self.delivered_bytes += packet.len() as u64;
        Some(packet)
    }

    pub fn next_arrival(&self) -> Option<Instant> {
        self.under_way.front().map(|(arrival, _)| *arrival)
    }

    pub fn under_way_bytes(&self) -> usize {
        self.under_way_bytes
    }

    pub fn delivered_bytes(&self) -> u64 {
        self.delivered_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Sends packets at one instant, and returns how many have arrived after each of the times.
    fn arrived<const N: usize>(conditions: Conditions, packet: &[u8], after: [Duration; N]) -> [usize; N] {
        let (mut link, now) = (Link::default(), Instant::now());
        link.set(conditions);
        (0..10_000).for_each(|_| link.send(packet, now));
        after.map(|after| {
            while link.receive(now + after).is_some() {}
            usize::try_from(link.delivered_bytes()).unwrap() / packet.len()
        })
    }

    #[test]
    fn packets_arrive_after_half_a_round_trip_at_the_rate_and_a_full_queue_drops() {
        let conditions = Conditions { round_trip: 80 * MS, bits_per_s: Some(8e6), ..Conditions::default() };
        assert_eq!(arrived(conditions, &[0; 1_000], [40 * MS, 50 * MS, 1_000 * MS]), [0, 10, 81]);
    }

    #[test]
    fn loss_takes_its_share() {
        let [count] = arrived(Conditions { loss: 0.5, ..Conditions::default() }, &[0; 20], [MS]);
        assert!((4_500..5_500).contains(&count), "{count}");
    }

    #[test]
    fn a_link_without_udp_carries_other_protocols() {
        let conditions = Conditions { drops_udp: true, ..Conditions::default() };
        assert_eq!(arrived(conditions, &[UDP; 20], [MS]), [0]);
        assert_eq!(arrived(conditions, &[6; 20], [MS]), [10_000]);
    }
}
