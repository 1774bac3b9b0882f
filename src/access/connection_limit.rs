//! What strangers, who have yet to show who they are, may take of a node: places, of which one source never gets all,
//! and lines in the log.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Where a connection comes from, as far as it tells who it may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// An address; of version 6 the network, in which a machine takes addresses as it likes.
    Ip(IpAddr),
    /// A relay, which hides where whoever comes through it is.
    Relay,
    /// An admitted client, wherever it is.
    Client(aspen_model::PublicKey),
}

impl Source {
    /// What an address stands for.
    pub fn at(addr: SocketAddr) -> Self {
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
pub struct ConnectionLimit {
    room: Arc<Semaphore>,
    max: usize,
    of_source_max: usize,
    taken: Arc<Taken>,
}

/// How many places each source has. Those that have none are not in it.
type Taken = Mutex<HashMap<Source, usize>>;

/// Room for one more, whoever it is.
pub type Room = OwnedSemaphorePermit;

/// A place that is taken while this is held.
#[derive(Debug)]
pub struct Place {
    source: Source,
    taken: Arc<Taken>,
    // Dropped after the source has been counted down.
    _room: Room,
}

impl ConnectionLimit {
    /// So many in all, and so many of them for one source.
    pub fn new(max: usize, of_source_max: usize) -> Self {
        Self { room: Arc::new(Semaphore::new(max)), max, of_source_max, taken: Arc::default() }
    }

    /// Whether half of all places, or of those for this source, are taken.
    pub fn are_half_taken(&self, source: Source) -> bool {
        let of_source = lock(&self.taken).get(&source).copied().unwrap_or(0);
        self.room.available_permits() * 2 <= self.max || of_source * 2 >= self.of_source_max
    }

    /// Whether a place is one of these.
    pub fn contains(&self, place: &Place) -> bool {
        Arc::ptr_eq(&self.taken, &place.taken)
    }

    /// Waits until there is room.
    pub async fn room(&self) -> Room {
        self.room.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Room for one more, if there is some.
    pub fn free_room(&self) -> Option<Room> {
        self.room.clone().try_acquire_owned().ok()
    }

    /// A place, if there is one left for this source.
    pub fn take(&self, source: Source) -> Option<Place> {
        self.take_in(self.free_room()?, source)
    }

    /// The same where there is room.
    pub fn take_in(&self, room: Room, source: Source) -> Option<Place> {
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

fn lock(taken: &Taken) -> MutexGuard<'_, HashMap<Source, usize>> {
    taken.lock().expect("no code panics while it holds this lock")
}

/// Pause after a failed accept. It fails for want of file descriptors or memory, so the next one would fail
/// as well.
pub const ACCEPT_RETRY_MS: u64 = 100;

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
        let places = ConnectionLimit::new(4, 3);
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
        let places = ConnectionLimit::new(8, 4);
        let mut held = vec![places.take(source(1)).unwrap()];
        assert!(!places.are_half_taken(source(1)));
        held.push(places.take(source(1)).unwrap());
        assert!(places.are_half_taken(source(1)));
        assert!(!places.are_half_taken(source(2)));
        held.extend([places.take(source(2)).unwrap(), places.take(source(3)).unwrap()]);
        assert!(places.are_half_taken(source(4)));
    }
}
