//! The time that leases have left. Only the leader's clock counts, so all others begin anew when they are elected.
//!
//! # Invariants
//! A lease never expires early: its time runs anew from each moment at which a client may still have been told that it has
//! all of it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::leases::{Lease, lease_id};
use crate::mvcc::table::Table;
use crate::mvcc::tables::Tables;
#[cfg(madsim)]
use crate::testing::planted::{self, Bug};

/// What has become of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Granted {
        id: i64,
        ttl_s: u64,
    },
    /// It was revoked, and has keys left.
    Ending {
        id: i64,
    },
    Ended {
        id: i64,
    },
    /// A restore has replaced all leases.
    Restored,
}

/// The leases, with the moment at which each ends.
#[derive(Debug, Default)]
pub struct LeaseClock(Mutex<BTreeMap<i64, Held>>);

#[derive(Clone, Copy, Debug)]
struct Held {
    ttl: Duration,
    renewed_at: Instant,
    /// This node has found it expired, as the leader, and asks for its end.
    has_expired: bool,
    /// It was revoked, and has keys left.
    is_ending: bool,
}

impl Held {
    fn new(ttl_s: u64, is_ending: bool) -> Self {
        Self { ttl: Duration::from_secs(ttl_s), renewed_at: Instant::now(), has_expired: false, is_ending }
    }

    fn lives(&self) -> bool {
        !self.has_expired && !self.is_ending
    }
}

/// What is left of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTime {
    pub ttl: Duration,
    pub left: Duration,
}

impl LeaseClock {
    /// Follows the changes of a batch, before its results are sent. `tables` is the state after the batch.
    pub(crate) fn follow(&self, changes: &[LeaseChange], tables: &Tables) -> Result<(), StateError> {
        for change in changes {
            match *change {
                LeaseChange::Granted { id, ttl_s } => {
                    self.lock().insert(id, Held::new(ttl_s, false));
                }
                LeaseChange::Ending { id } => {
                    self.lock().entry(id).and_modify(|held| held.is_ending = true);
                }
                LeaseChange::Ended { id } => {
                    self.lock().remove(&id);
                }
                // The tables include the later changes.
                LeaseChange::Restored => return self.replace(tables),
            }
        }
        Ok(())
    }

    /// Takes the place of all leases by those of a state.
    pub(crate) fn replace(&self, tables: &Tables) -> Result<(), StateError> {
        let mut leases = BTreeMap::<i64, Held>::new();
        #[cfg(madsim)]
        leases.extend(self.lock().iter().filter(|_| planted::has(Bug::LeaseOutlivesSnapshot)));
        for row in tables.all_rows(Table::Leases)? {
            let (key, sealed) = row?;
            let (Lease { ttl_s, is_ending }, _) = encoding::unseal_open(Table::Leases, &key, &sealed)?;
            leases.insert(lease_id(&key)?, Held::new(ttl_s, is_ending));
        }
        *self.lock() = leases;
        Ok(())
    }

    /// Starts the time of all leases anew, on a node that was elected. Others may have renewed since what it found expired
    /// when it led before.
    pub fn begin_anew(&self) {
        #[cfg(madsim)]
        if planted::has(Bug::LeaseTimeNotBegunAnew) {
            return;
        }
        let now = Instant::now();
        for held in self.lock().values_mut() {
            (held.renewed_at, held.has_expired) = (now, false);
        }
    }

    /// Starts the time of a lease anew as of a moment that has passed. Returns its time to live; none if it does not exist
    /// any more.
    pub fn renew(&self, id: i64, at: Instant) -> Option<Duration> {
        let mut leases = self.lock();
        let held = leases.get_mut(&id).filter(|held| held.lives())?;
        held.renewed_at = held.renewed_at.max(at);
        Some(held.ttl)
    }

    /// What is left of a lease; none if it does not exist any more.
    pub fn time_of(&self, id: i64) -> Option<LeaseTime> {
        let held = self.lock().get(&id).copied().filter(Held::lives)?;
        Some(LeaseTime { ttl: held.ttl, left: held.ttl.saturating_sub(held.renewed_at.elapsed()) })
    }

    /// The leases that are to be revoked. They are not renewed any more, so that no client is told that it has a lease which
    /// is about to end.
    pub fn expired(&self) -> Vec<i64> {
        let now = Instant::now();
        let mut leases = self.lock();
        let expired = leases.iter_mut().filter_map(|(id, held)| {
            held.has_expired |= now.duration_since(held.renewed_at) >= held.ttl;
            (!held.lives()).then_some(*id)
        });
        expired.collect()
    }

    /// The ids of all leases, in the order in which they expire by this node's clock. etcd lists them so.
    pub fn ids(&self) -> Vec<i64> {
        let now = Instant::now();
        let left = |held: &Held| held.ttl.saturating_sub(now.duration_since(held.renewed_at));
        let mut ends: Vec<_> =
            self.lock().iter().filter(|(_, held)| held.lives()).map(|(id, held)| (left(held), *id)).collect();
        ends.sort_unstable();
        ends.into_iter().map(|(_, id)| id).collect()
    }

    /// The ids of all leases, including expired leases that are not revoked yet.
    #[cfg(madsim)]
    pub fn unrevoked(&self) -> Vec<i64> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<i64, Held>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}
