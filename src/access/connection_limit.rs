//! Limits the connections that unauthenticated peers and clients may hold on a node, in total and from each
//! source, so that one source never takes all slots.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use aspen_store::mutex::lock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Where a connection comes from. Connections with the same `Source` count against the same per-source limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// An IPv4 address, or an IPv6 /64 network, because a machine can take any address in its IPv6 network.
    Ip(IpAddr),
    /// Any relay. A relay hides the caller's address, so all relayed callers count as one source.
    Relay,
    /// An admitted client, identified by its key and not by its address.
    Client(aspen_model::PublicKey),
}

impl Source {
    /// Returns the source under which connections from `addr` are counted.
    pub fn at(addr: SocketAddr) -> Self {
        match addr.ip().to_canonical() {
            IpAddr::V6(ip) => Self::Ip(IpAddr::V6(network(ip))),
            v4 => Self::Ip(v4),
        }
    }
}

/// Returns the /64 network of an IPv6 address, by zeroing its lower 64 bits. A site is assigned a whole such
/// network.
fn network(ip: Ipv6Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)
}

/// A fixed number of connection slots, with a separate limit for each source.
#[derive(Debug)]
pub struct ConnectionLimit {
    permits: Arc<Semaphore>,
    max: usize,
    of_source_max: usize,
    taken: Arc<Taken>,
}

/// The number of slots that each source holds. A source that holds none has no entry.
type Taken = Mutex<HashMap<Source, usize>>;

/// A connection slot that counts against the total limit, but is not yet assigned to a source.
pub type Permit = OwnedSemaphorePermit;

/// A slot that one source holds. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot {
    source: Source,
    taken: Arc<Taken>,
    // The permit is released only after `drop` has lowered the source's count.
    _permit: Permit,
}

impl ConnectionLimit {
    /// Allows `max` connections in total, and `of_source_max` of them from one source.
    pub fn new(max: usize, of_source_max: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(max)), max, of_source_max, taken: Arc::default() }
    }

    /// Whether at least half of all slots are taken, or this source holds at least half of its limit.
    pub fn are_half_taken(&self, source: Source) -> bool {
        let of_source = lock(&self.taken).get(&source).copied().unwrap_or(0);
        self.permits.available_permits() * 2 <= self.max || of_source * 2 >= self.of_source_max
    }

    /// The number of slots that are taken, by all sources together.
    pub fn taken_count(&self) -> usize {
        self.max - self.permits.available_permits()
    }

    /// Whether `slot` was taken from this limit, and not from another one.
    pub fn contains(&self, slot: &Slot) -> bool {
        Arc::ptr_eq(&self.taken, &slot.taken)
    }

    /// Waits until a slot is free, and returns the permit for it.
    pub async fn room(&self) -> Permit {
        self.permits.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns a permit if a slot is free now.
    pub fn try_permit(&self) -> Option<Permit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Takes a slot, unless all slots are taken or this source has reached its limit.
    pub fn take(&self, source: Source) -> Option<Slot> {
        self.take_with_permit(self.try_permit()?, source)
    }

    /// Turns a permit into a slot of this source, unless the source has reached its limit.
    pub fn take_with_permit(&self, permit: Permit, source: Source) -> Option<Slot> {
        let mut taken = lock(&self.taken);
        let of_source = taken.get(&source).copied().unwrap_or(0);
        if of_source >= self.of_source_max {
            return None;
        }
        taken.insert(source, of_source + 1);
        drop(taken);
        Some(Slot { source, taken: self.taken.clone(), _permit: permit })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = lock(&self.taken);
        let of_source = taken.get_mut(&self.source).expect("a source that holds a slot is counted");
        *of_source -= 1;
        if *of_source == 0 {
            taken.remove(&self.source);
        }
    }
}

/// Pause after a failed `accept`. Such a failure usually means a lack of file descriptors or memory, so an
/// immediate retry would fail too.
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
    fn one_source_takes_its_share_and_leaves_the_rest_to_others() {
        let limit = ConnectionLimit::new(4, 3);
        let mut first: Vec<Slot> = (0..3).map(|_| limit.take(source(1)).unwrap()).collect();
        assert!(limit.take(source(1)).is_none());
        let other = limit.take(source(2)).unwrap();
        assert!(limit.take(source(3)).is_none(), "there are four");
        assert!(limit.room().now_or_never().is_none());

        drop(first.pop());
        assert!(limit.room().now_or_never().is_some());
        drop(limit.take(source(3)).unwrap());
        drop((first, other));
        assert!(lock(&limit.taken).is_empty(), "nothing is kept of those who have left");
    }

    #[test]
    fn they_are_half_taken_for_the_source_that_has_half_of_its_own_and_for_all_once_half_are_gone() {
        let limit = ConnectionLimit::new(8, 4);
        let mut held = vec![limit.take(source(1)).unwrap()];
        assert!(!limit.are_half_taken(source(1)));
        held.push(limit.take(source(1)).unwrap());
        assert!(limit.are_half_taken(source(1)));
        assert!(!limit.are_half_taken(source(2)));
        held.extend([limit.take(source(2)).unwrap(), limit.take(source(3)).unwrap()]);
        assert!(limit.are_half_taken(source(4)));
    }
}
