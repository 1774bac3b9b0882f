//! Learns from attempts that their callers abandon, as `timeout` and `select!` do.
//!
//! A caller that gives up before the client's own timeouts would otherwise begin each call at the same
//! unresponsive member. One short wait proves nothing, so the waits add up until the member answers.
//!
//! # Invariants
//!
//! - Concurrent waits count once, so a burst of impatient calls does not drive the client from a healthy
//!   member.
//! - Only the waits for the preferred address are remembered.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::Address;
use crate::mutex::lock;

/// The client leaves a member once callers have waited for it this long in vain. A healthy member answers
/// sooner, even from another continent.
const ABANDONED_MAX_MS: u64 = 500;

/// What a member needs in order to answer a request. An answer says nothing about requests that need more: a
/// member that is cut off still serves stale reads, and one whose disk hangs still serves reads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Needs {
    OwnState,
    Quorum,
    Log,
}

/// How long callers have waited in vain since the last answer, for each kind of [`Needs`].
#[derive(Debug, Default)]
pub(super) struct AbandonedWaits(Mutex<[Option<Wait>; 3]>);

#[derive(Debug)]
struct Wait {
    address: Address,
    total: Duration,
    /// The time up to which `total` includes all waits.
    counted_until: Instant,
}

impl AbandonedWaits {
    /// Forgets the waits for `address`, which has answered.
    pub(super) fn clear(&self, address: &Address, needs: Needs) {
        lock(&self.0)[needs as usize].take_if(|wait| wait.address == *address);
    }

    /// Adds a wait for `address` from `began` until now. Returns whether the client should leave that
    /// address.
    pub(super) fn add(&self, address: &Address, needs: Needs, began: Instant) -> bool {
        let slot = &mut lock(&self.0)[needs as usize];
        let earlier = slot.take().filter(|wait| wait.address == *address);
        let (total, from) =
            earlier.map_or((Duration::ZERO, began), |wait| (wait.total, wait.counted_until.max(began)));
        let now = Instant::now();
        let total = total + (now - from);
        if total >= Duration::from_millis(ABANDONED_MAX_MS) {
            return true;
        }
        *slot = Some(Wait { address: address.clone(), total, counted_until: now });
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_add_up_until_an_answer_of_their_kind_and_concurrent_ones_count_once() {
        let (waits, address) = (AbandonedWaits::default(), "a:1".parse().unwrap());
        let abandon_many_writes = async || {
            let began = Instant::now();
            tokio::time::advance(Duration::from_millis(ABANDONED_MAX_MS / 2)).await;
            (0..100).any(|_| waits.add(&address, Needs::Log, began))
        };
        assert!(!abandon_many_writes().await);
        waits.clear(&address, Needs::Log);
        assert!(!abandon_many_writes().await);
        waits.clear(&address, Needs::Quorum);
        assert!(abandon_many_writes().await);
    }
}
