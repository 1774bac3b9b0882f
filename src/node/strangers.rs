//! What strangers, who have yet to show who they are, may take of a node: places, of which one source never gets all,
//! and lines in the log.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Time between two log lines about the same stranger, or about strangers turned away for the same reason.
pub(crate) const STRANGER_LOG_INTERVAL_MS: u64 = 10_000;

/// Where a connection comes from, as far as it tells who it may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Source {
    /// An address; of version 6 the network, in which a machine takes addresses as it likes.
    Ip(IpAddr),
    /// A relay, which hides where whoever comes through it is.
    Relay,
    /// An admitted client, wherever it is.
    Client(aspen_model::PublicKey),
}

impl Source {
    /// What an address stands for.
    pub(crate) fn at(addr: SocketAddr) -> Self {
        match addr.ip().to_canonical() {
            IpAddr::V6(ip) => Self::Ip(IpAddr::V6(network(ip))),
            v4 => Self::Ip(v4),
        }
    }
}

/// The upper half, which is what a site is given.
fn network(ip: Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)
}

/// A number of places.
#[derive(Debug)]
pub(crate) struct Places {
    room: Arc<Semaphore>,
    max: usize,
    of_source_max: usize,
    taken: Arc<Taken>,
}

/// How many places each source has. Those that have none are not in it.
type Taken = Mutex<HashMap<Source, usize>>;

/// Room for one more, whoever it is.
pub(crate) type Room = OwnedSemaphorePermit;

/// A place that is taken while this is held.
#[derive(Debug)]
pub(crate) struct Place {
    source: Source,
    taken: Arc<Taken>,
    // Dropped after the source has been counted down.
    _room: Room,
}

impl Places {
    /// So many in all, and so many of them for one source.
    pub(crate) fn new(max: usize, of_source_max: usize) -> Self {
        Self { room: Arc::new(Semaphore::new(max)), max, of_source_max, taken: Arc::default() }
    }

    /// Whether half of all places, or of those for this source, are taken.
    pub(crate) fn are_half_taken(&self, source: Source) -> bool {
        let of_source = lock(&self.taken).get(&source).copied().unwrap_or(0);
        self.room.available_permits() * 2 <= self.max || of_source * 2 >= self.of_source_max
    }

    /// Waits until there is room.
    pub(crate) async fn room(&self) -> Room {
        self.room.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Room for one more, if there is some.
    pub(crate) fn free_room(&self) -> Option<Room> {
        self.room.clone().try_acquire_owned().ok()
    }

    /// A place, if there is one left for this source.
    pub(crate) fn take(&self, source: Source) -> Option<Place> {
        self.take_in(self.free_room()?, source)
    }

    /// The same where there is room.
    pub(crate) fn take_in(&self, room: Room, source: Source) -> Option<Place> {
        let mut taken = lock(&self.taken);
        let of_source = taken.get(&source).copied().unwrap_or(0);
        if of_source >= self.of_source_max {
            return None;
        }
        taken.insert(source, of_source + 1);
        drop(taken);
        Some(Place { source, taken: self.taken.clone(), _room: room })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut taken = lock(&self.taken);
        let of_source = taken.get_mut(&self.source).expect("whoever has a place is counted");
        *of_source -= 1;
        if *of_source == 0 {
            taken.remove(&self.source);
        }
    }
}

/// A line in the log about what strangers may cause as often as they like: it is written once in a while, with
/// their number.
#[derive(Debug, Default)]
pub(crate) struct SeldomLine {
    since: u64,
    last: Option<Instant>,
}

impl SeldomLine {
    /// Notes one more, and says how many there were since the last line if one is due.
    pub(crate) fn note(&mut self, now: Instant) -> Option<u64> {
        let interval = Duration::from_millis(STRANGER_LOG_INTERVAL_MS);
        self.since += 1;
        if self.last.is_some_and(|at| now.saturating_duration_since(at) < interval) {
            return None;
        }
        self.last = Some(now);
        Some(std::mem::take(&mut self.since))
    }
}

fn lock(taken: &Taken) -> MutexGuard<'_, HashMap<Source, usize>> {
    taken.lock().expect("no code panics while it holds this lock")
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;

    use super::*;

    fn source(number: u8) -> Source {
        Source::Ip(IpAddr::V4(Ipv4Addr::new(192, 0, 2, number)))
    }

    #[test]
    fn one_source_takes_its_part_and_leaves_the_rest_to_others() {
        let places = Places::new(4, 3);
        let mut first: Vec<Place> = (0..3).map(|_| places.take(source(1)).unwrap()).collect();
        assert!(places.take(source(1)).is_none());
        let other = places.take(source(2)).unwrap();
        assert!(places.take(source(3)).is_none(), "there are four");
        assert!(places.room().now_or_never().is_none());

        drop(first.pop());
        assert!(places.room().now_or_never().is_some());
        drop(places.take(source(3)).unwrap());
        drop((first, other));
        assert!(lock(&places.taken).is_empty(), "nothing is kept of those who have left");
    }

    #[test]
    fn they_are_half_taken_for_the_source_that_has_half_of_its_own_and_for_all_once_half_are_gone() {
        let places = Places::new(8, 4);
        let mut held = vec![places.take(source(1)).unwrap()];
        assert!(!places.are_half_taken(source(1)));
        held.push(places.take(source(1)).unwrap());
        assert!(places.are_half_taken(source(1)));
        assert!(!places.are_half_taken(source(2)));
        held.extend([places.take(source(2)).unwrap(), places.take(source(3)).unwrap()]);
        assert!(places.are_half_taken(source(4)));
    }
}
