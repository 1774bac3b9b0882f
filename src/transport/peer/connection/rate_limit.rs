//! Rate-limits incoming QUIC handshakes.
//!
//! A handshake costs each side about a millisecond of CPU time, and iroh remembers the peer for a minute.
//! Both costs arise before this node knows whether the caller's key is admitted. So each caller that turns
//! out to be unauthenticated is charged to two budgets: one for its source address, and one shared by all
//! sources. Once a budget is used up, further connections are refused at their first packet.
//!
//! A caller that abandons its handshake counts as unauthenticated too, if its address was validated. The
//! address of a known node is exempt from both budgets, even if an unauthenticated caller is behind the same
//! address. A source from which a caller was admitted is exempt from the shared budget.
//!
//! # Invariants
//!
//! - At most `WIRE_HANDSHAKES_MAX_COUNT` handshakes are in progress, and at most
//!   `WIRE_HANDSHAKES_OF_SOURCE_MAX_COUNT` of them with one source. Once half of either limit is reached, a
//!   caller must first validate its address. No state is kept for a caller that does not.
//! - Another `WIRE_HANDSHAKES_OF_KNOWN_MAX_COUNT` slots are reserved for the addresses of known nodes. They
//!   are used if no regular slot is available.
//! - After an initial burst, a source's budget allows one unauthenticated handshake per
//!   `UNAUTHENTICATED_SOURCE_INTERVAL_MS`. The shared budget allows one per `UNAUTHENTICATED_INTERVAL_MS`.
//! - At most `REMEMBERED_SOURCES_MAX_COUNT` sources of unauthenticated callers are remembered. The same limit
//!   applies to the sources of admitted callers.

use std::collections::{HashMap, HashSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub(super) use aspen_access::connection_limit::Source;
use aspen_access::connection_limit::{ConnectionLimit, Slot};
pub(super) use aspen_access::log_throttle::LogThrottle;
use aspen_store::mutex::lock;
use iroh::endpoint::IncomingAddr;

/// The most concurrent handshakes, apart from those that are reserved for known nodes.
const WIRE_HANDSHAKES_MAX_COUNT: usize = 256;

/// The most concurrent handshakes from one IPv4 address or IPv6 network. A handshake takes milliseconds,
/// unless the caller abandons it.
pub(crate) const WIRE_HANDSHAKES_OF_SOURCE_MAX_COUNT: usize = 64;

/// The number of extra handshake slots that are reserved for known nodes, in case unauthenticated callers
/// take all regular slots.
const WIRE_HANDSHAKES_OF_KNOWN_MAX_COUNT: usize = 64;

/// The burst limit for one source address: how many unauthenticated handshakes it may make before it is
/// throttled. A misconfigured node or client, which tries every few seconds, never reaches this number.
pub(crate) const UNAUTHENTICATED_OF_SOURCE_MAX_COUNT: u64 = 50;

/// A throttled source address may make one more handshake per this interval. Five rejected handshakes a
/// second cost less than 1 % of a core.
const UNAUTHENTICATED_SOURCE_INTERVAL_MS: u64 = 200;

/// The burst limit for all source addresses together: how many unauthenticated handshakes they may make
/// before they are throttled. A handshake takes about a millisecond of CPU time, so this many cost a fifth of
/// a second.
pub const UNAUTHENTICATED_CALLERS_MAX_COUNT: u64 = 200;

/// Once the shared budget is used up, all source addresses together may make one more handshake per this
/// interval. Twenty rejected handshakes a second cost a few percent of a core.
const UNAUTHENTICATED_INTERVAL_MS: u64 = 50;

/// The most sources of unauthenticated callers that are remembered. The same limit applies to the sources of
/// admitted callers.
const REMEMBERED_SOURCES_MAX_COUNT: usize = 1_024;

const _: () = assert!(WIRE_HANDSHAKES_OF_SOURCE_MAX_COUNT * 2 <= WIRE_HANDSHAKES_MAX_COUNT);
const _: () = assert!(UNAUTHENTICATED_INTERVAL_MS < UNAUTHENTICATED_SOURCE_INTERVAL_MS);
const _: () = assert!(UNAUTHENTICATED_OF_SOURCE_MAX_COUNT < UNAUTHENTICATED_CALLERS_MAX_COUNT);

/// Returns the `Source` under which a connection is rate-limited. All relayed connections count as one
/// source.
pub(crate) fn source_of(addr: &IncomingAddr) -> Source {
    match addr {
        IncomingAddr::Ip(addr) => Source::at(*addr),
        _ => Source::Relay,
    }
}

/// The rate limit's decision on whether an incoming connection may begin its handshake.
#[derive(Debug)]
pub(crate) enum Entry {
    /// The handshake may proceed while this slot is held.
    Granted(Slot),
    /// The caller must first validate its address, by answering a QUIC Retry packet.
    Unproven,
    /// Too many unauthenticated callers came from this source, or from all sources together.
    Refused,
    /// No handshake slot is free.
    Full,
}

/// Decides which callers may begin a handshake.
#[derive(Debug)]
pub(crate) struct RateLimit {
    handshakes: ConnectionLimit,
    /// The slots that are reserved for the addresses of known nodes.
    of_known: ConnectionLimit,
    budgets: Mutex<Budgets>,
}

#[derive(Debug)]
struct Budgets {
    all: Debt,
    sources: HashMap<Source, Debt>,
    /// The sources from which a caller has been admitted. They are exempt from the shared budget that limits
    /// all sources together.
    admitted: HashSet<Source>,
    log_throttle: LogThrottle,
}

/// How much of a rate limit's budget is used, stored as the time at which the budget will be full again. Each
/// rejected caller moves that time later by one interval.
#[derive(Clone, Copy, Debug)]
struct Debt(Instant);

impl Debt {
    fn add(&mut self, now: Instant, each_ms: u64) {
        self.0 = self.0.max(now) + Duration::from_millis(each_ms);
    }

    fn is_above(self, now: Instant, count: u64, each_ms: u64) -> bool {
        self.0.saturating_duration_since(now) >= Duration::from_millis(count * each_ms)
    }
}

impl RateLimit {
    pub(crate) fn new() -> Self {
        let budgets = Budgets {
            all: Debt(Instant::now()),
            sources: HashMap::new(),
            admitted: HashSet::new(),
            log_throttle: LogThrottle::default(),
        };
        let of_known = WIRE_HANDSHAKES_OF_KNOWN_MAX_COUNT;
        Self {
            handshakes: ConnectionLimit::new(WIRE_HANDSHAKES_MAX_COUNT, WIRE_HANDSHAKES_OF_SOURCE_MAX_COUNT),
            // One source may take all reserved slots, because all members may be behind one address.
            of_known: ConnectionLimit::new(of_known, of_known),
            budgets: Mutex::new(budgets),
        }
    }

    /// Decides whether a connection may begin its handshake. `is_proven` says whether its address is
    /// validated. `is_known` returns whether a known node has that address, and is called only if the answer
    /// matters.
    pub(crate) fn knock(
        &self,
        source: Source,
        is_proven: bool,
        now: Instant,
        is_known: impl Fn() -> bool,
    ) -> Entry {
        if self.has_enough_of(source, now) && !is_known() {
            return Entry::Refused;
        }
        if !is_proven && self.handshakes.are_half_taken(source) {
            return Entry::Unproven;
        }
        let slot = self.handshakes.take(source).or_else(|| {
            // Fall back to a slot that is reserved for known nodes. A spoofed address cannot take one: when
            // the regular slots are full, the check above lets only validated addresses through.
            if is_known() { self.of_known.take(source) } else { None }
        });
        slot.map_or(Entry::Full, Entry::Granted)
    }

    fn has_enough_of(&self, source: Source, now: Instant) -> bool {
        let budgets = lock(&self.budgets);
        let of_source = budgets.sources.get(&source).is_some_and(|debt| {
            debt.is_above(now, UNAUTHENTICATED_OF_SOURCE_MAX_COUNT, UNAUTHENTICATED_SOURCE_INTERVAL_MS)
        });
        let of_all =
            budgets.all.is_above(now, UNAUTHENTICATED_CALLERS_MAX_COUNT, UNAUTHENTICATED_INTERVAL_MS);
        of_source || of_all && !budgets.admitted.contains(&source)
    }

    /// Charges one unauthenticated handshake to two rate limit budgets: the one for `source`, and the one
    /// shared by all sources.
    pub(crate) fn note_unauthenticated(&self, source: Source, now: Instant) {
        let mut budgets = lock(&self.budgets);
        budgets.all.add(now, UNAUTHENTICATED_INTERVAL_MS);
        if budgets.sources.len() >= REMEMBERED_SOURCES_MAX_COUNT {
            budgets.sources.retain(|_, debt| debt.0 > now);
        }
        // If the table is still full, a new source is charged only to the budget of all sources.
        if budgets.sources.len() < REMEMBERED_SOURCES_MAX_COUNT || budgets.sources.contains_key(&source) {
            let debt = budgets.sources.entry(source).or_insert(Debt(now));
            debt.add(now, UNAUTHENTICATED_SOURCE_INTERVAL_MS);
        }
    }

    /// Records that a caller from `source` was admitted, which exempts that source from the budget shared by
    /// all sources. Does nothing once `REMEMBERED_SOURCES_MAX_COUNT` sources are exempt.
    pub(crate) fn note_admitted(&self, source: Source) {
        let mut budgets = lock(&self.budgets);
        if budgets.admitted.len() < REMEMBERED_SOURCES_MAX_COUNT {
            budgets.admitted.insert(source);
        }
    }

    /// Counts a connection that the rate limit has refused. If a log line is due, returns the number of
    /// refusals since the last line.
    pub(crate) fn note_refusal(&self, now: Instant) -> Option<u64> {
        lock(&self.budgets).log_throttle.note(now)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use aspen_access::log_throttle::UNAUTHENTICATED_LOG_INTERVAL_MS;

    use super::*;

    const OF_SOURCE: u64 = UNAUTHENTICATED_OF_SOURCE_MAX_COUNT;
    const ALL: u64 = UNAUTHENTICATED_CALLERS_MAX_COUNT;

    fn source(number: u32) -> Source {
        Source::Ip(IpAddr::V4((0x0a00_0000 + number).into()))
    }

    fn is_granted(gate: &RateLimit, source: Source, now: Instant) -> bool {
        matches!(gate.knock(source, true, now, || false), Entry::Granted(_))
    }

    #[test]
    fn a_source_that_used_up_its_budget_is_refused_for_a_time_and_others_are_not() {
        let (gate, now) = (RateLimit::new(), Instant::now());
        for _ in 0..OF_SOURCE {
            assert!(is_granted(&gate, source(1), now));
            gate.note_unauthenticated(source(1), now);
        }
        assert!(matches!(gate.knock(source(1), true, now, || false), Entry::Refused));
        assert!(matches!(gate.knock(source(1), true, now, || true), Entry::Granted(_)), "a known node there");
        assert!(is_granted(&gate, source(2), now));
        assert!(is_granted(&gate, Source::Relay, now));

        let later = now + Duration::from_millis(UNAUTHENTICATED_SOURCE_INTERVAL_MS);
        assert!(is_granted(&gate, source(1), later), "one more has its turn");
        gate.note_unauthenticated(source(1), later);
        assert!(!is_granted(&gate, source(1), later));
    }

    #[test]
    fn the_budget_of_all_sources_does_not_apply_to_a_source_with_an_admitted_caller() {
        let (gate, now) = (RateLimit::new(), Instant::now());
        gate.note_admitted(source(0));
        for number in 1..=u32::try_from(ALL).unwrap() {
            assert!(is_granted(&gate, source(number), now));
            gate.note_unauthenticated(source(number), now);
        }
        assert!(!is_granted(&gate, source(1_000_000), now));
        assert!(is_granted(&gate, source(0), now));
        assert!(is_granted(
            &gate,
            source(1_000_000),
            now + Duration::from_millis(UNAUTHENTICATED_INTERVAL_MS)
        ));
        let sources = lock(&gate.budgets).sources.len();
        assert!(sources <= REMEMBERED_SOURCES_MAX_COUNT, "{sources}");
    }

    /// All handshakes that are granted to callers from these sources, one after the other.
    fn fill(
        gate: &RateLimit,
        sources: impl Iterator<Item = u32>,
        is_proven: bool,
        is_known: bool,
    ) -> Vec<Slot> {
        let granted = sources.map_while(|number| {
            match gate.knock(source(number), is_proven, Instant::now(), || is_known) {
                Entry::Granted(slot) => Some(slot),
                _ => None,
            }
        });
        granted.collect()
    }

    #[test]
    fn callers_validate_their_address_once_many_handshakes_are_in_progress() {
        let (gate, now) = (RateLimit::new(), Instant::now());
        let knock = |is_proven| gate.knock(source(0), is_proven, now, || false);
        let mut in_progress = fill(&gate, 1.., false, false);
        assert_eq!(in_progress.len(), WIRE_HANDSHAKES_MAX_COUNT / 2);
        assert!(matches!(knock(false), Entry::Unproven));
        in_progress.extend(fill(&gate, 1.., true, false));
        assert_eq!(in_progress.len(), WIRE_HANDSHAKES_MAX_COUNT);
        assert!(matches!(knock(true), Entry::Full));
        drop(in_progress);
        assert!(matches!(knock(false), Entry::Granted(_)));
    }

    #[test]
    fn one_source_takes_its_part_of_the_handshakes_and_the_latter_half_of_it_proven() {
        let gate = RateLimit::new();
        let of_one = || std::iter::repeat(1);
        let mut in_progress = fill(&gate, of_one(), false, false);
        assert_eq!(in_progress.len(), WIRE_HANDSHAKES_OF_SOURCE_MAX_COUNT / 2);
        in_progress.extend(fill(&gate, of_one(), true, false));
        assert_eq!(in_progress.len(), WIRE_HANDSHAKES_OF_SOURCE_MAX_COUNT);
        assert!(matches!(gate.knock(source(1), true, Instant::now(), || false), Entry::Full));
        assert!(is_granted(&gate, source(2), Instant::now()));
        assert!(matches!(gate.knock(source(1), true, Instant::now(), || true), Entry::Granted(_)));
    }

    #[test]
    fn known_nodes_get_handshakes_when_unauthenticated_callers_hold_all_others() {
        let (gate, now) = (RateLimit::new(), Instant::now());
        let unauthenticated = fill(&gate, 1.., true, false);
        assert_eq!(unauthenticated.len(), WIRE_HANDSHAKES_MAX_COUNT);
        assert!(matches!(gate.knock(source(0), false, now, || true), Entry::Unproven), "anybody may say so");
        let known = fill(&gate, std::iter::repeat(0), true, true);
        assert_eq!(known.len(), WIRE_HANDSHAKES_OF_KNOWN_MAX_COUNT);
        assert!(matches!(gate.knock(source(0), true, now, || true), Entry::Full));
        drop(known);
        assert!(matches!(gate.knock(source(0), true, now, || false), Entry::Full), "they are left for nodes");
        assert!(matches!(gate.knock(source(0), true, now, || true), Entry::Granted(_)));
    }

    #[test]
    fn refusals_are_logged_once_in_an_interval_with_their_count() {
        let (gate, now) = (RateLimit::new(), Instant::now());
        assert_eq!(gate.note_refusal(now), Some(1));
        for _ in 0..9 {
            assert_eq!(gate.note_refusal(now), None);
        }
        let later = now + Duration::from_millis(UNAUTHENTICATED_LOG_INTERVAL_MS);
        assert_eq!(gate.note_refusal(later), Some(10));
    }

    #[test]
    fn an_address_of_version_6_stands_for_its_network_and_a_mapped_one_for_itself() {
        let of = |addr: &str| source_of(&IncomingAddr::Ip(addr.parse().unwrap()));
        assert_eq!(of("[2001:db8:1:2:3::4]:1"), of("[2001:db8:1:2::9]:2"));
        assert_ne!(of("[2001:db8:1:2::4]:1"), of("[2001:db8:1:3::4]:1"));
        assert_eq!(of("[::ffff:192.0.2.1]:1"), of("192.0.2.1:2"));
    }
}
