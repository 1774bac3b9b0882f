//! Remembers the addresses from which clients have authenticated. Such a known address may keep spare
//! connections, which stay open and idle without authenticating.
//!
//! Spare connections are needed because etcd's Go client connects to every endpoint, and may never send a
//! request on some of those connections. Thousands of such clients can share the address of a NAT.
//!
//! # Invariants
//! Being known only lets an address open more connections and have its logins served sooner. It never
//! authorizes a request.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_access::connection_limit::{ConnectionLimit, Slot, Source};
use aspen_access::open_files::HTTP_CONNECTIONS_MAX_COUNT;
use aspen_store::mutex::lock_anyway;

/// Maximum number of client addresses that are remembered. It equals the highest possible connection limit.
/// This many addresses take about 4 MiB.
const KNOWN_SOURCES_MAX_COUNT: usize = HTTP_CONNECTIONS_MAX_COUNT;

/// How long an address is remembered after a client has authenticated from it. It equals the lifetime of a
/// login token.
const KNOWN_SOURCE_TTL_MS: u64 = 24 * 60 * 60 * 1_000;

#[derive(Debug)]
pub(super) struct KnownSources {
    authenticated_at: Mutex<HashMap<Source, Instant>>,
    spares: ConnectionLimit,
}

/// The address of a client on another machine, with a handle to the table of addresses from which clients
/// have authenticated.
#[derive(Debug)]
pub(crate) struct Origin {
    pub(crate) source: Source,
    pub(super) known: Arc<KnownSources>,
}

impl KnownSources {
    /// Creates an empty table of known addresses. These addresses may together keep `spares_max_count`
    /// unauthenticated connections open while idle. One address may have half of those connections.
    pub(super) fn new(spares_max_count: usize) -> Self {
        let spares = ConnectionLimit::new(spares_max_count, spares_max_count / 2);
        Self { authenticated_at: Mutex::default(), spares }
    }
}

impl Origin {
    pub(crate) fn is_known(&self) -> bool {
        let sources = lock_anyway(&self.known.authenticated_at);
        sources.get(&self.source).is_some_and(|at| at.elapsed() < Duration::from_millis(KNOWN_SOURCE_TTL_MS))
    }

    pub(super) fn note_authenticated(&self) {
        let mut sources = lock_anyway(&self.known.authenticated_at);
        // If the table is full, empty it. That closes no connection, and an address is added again when a
        // client next authenticates from it.
        if sources.len() == KNOWN_SOURCES_MAX_COUNT {
            sources.clear();
        }
        sources.insert(self.source, Instant::now());
    }

    /// Takes a slot that lets an unauthenticated connection stay open while idle. Returns `None` if no client
    /// has recently authenticated from this address, or if no such slot is free.
    pub(super) fn take_spare(&self) -> Option<Slot> {
        if self.is_known() { self.known.spares.take(self.source) } else { None }
    }

    /// Tries to let an unauthenticated connection stay open while idle, by replacing its `slot` with a spare
    /// slot from `take_spare`. Returns whether the connection now has a spare slot, which it may already have
    /// had.
    pub(super) fn try_make_spare(&self, slot: &mut Slot) -> bool {
        if !self.known.spares.contains(slot) {
            let Some(spare) = self.take_spare() else { return false };
            *slot = spare;
        }
        true
    }
}
