//! Decides which connections are admitted, and holds the state that the requests of a connection share.
//!
//! Each admitted connection takes a slot, which counts it against the connection limit. A connection from
//! another machine counts as unauthenticated until one of its requests is authorized. Unauthenticated
//! connections must not use up the slots, because health probes and clients with a token need them.
//!
//! # Invariants
//! - The number of slots is derived from the limits on open files and memory. One source address may take all
//!   but a sixteenth of the slots. All loopback addresses together count as one source.
//! - A stream in memory has no file descriptor, so it takes no slot. Only its memory is limited.
//! - Unauthenticated connections may take `HTTP_UNAUTHENTICATED_MAX_COUNT` slots, but at most half of all
//!   slots. One source may have `HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT` such connections, and its further
//!   ones are closed.
//! - [Known addresses](super::known_sources) are those from which a client has authenticated before. Their
//!   unauthenticated connections have a separate quota: half of the remaining slots. Once it is used up, the
//!   limits above apply to them too.
//! - If no slot is left, a new connection is still served briefly: for one request, or for two seconds of
//!   HTTP/2. A health probe thus gets its answer, and any other client gets an error that names the limit.
//! - Only the newest `HTTP_PROBES_MAX_COUNT` of these brief connections stay open, because a probe sends its
//!   request at once. A few more may stay open until an operator's request on them, such as a backup, is
//!   answered.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use aspen_model::PublicKey;
use aspen_store::mutex::lock_anyway;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::inflow::Inflow;
use super::known_sources::{KnownSources, Origin};
use super::peer_uid::SocketOwner;
use super::tls::ClientCertificate;
use aspen_access::connection_limit::{ConnectionLimit, Slot, Source};
use aspen_access::open_files::HTTP_PROBES_MAX_COUNT;

/// Maximum number of unauthenticated connections: those from other machines that have not sent an authorized
/// request yet. It keeps the rest of the connection limit free for clients that have a token.
const HTTP_UNAUTHENTICATED_MAX_COUNT: usize = 2_048;

/// Maximum number of unauthenticated connections from one address. It is far more than a client opens at
/// once, yet it takes eight addresses to reach `HTTP_UNAUTHENTICATED_MAX_COUNT`.
pub(crate) const HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT: usize = 256;

const _: () = assert!(HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT * 8 <= HTTP_UNAUTHENTICATED_MAX_COUNT);

/// Number of concurrent gRPC health calls that are reserved for each connection: enough for one watch and one
/// check.
const OWN_HEALTH_CALLS_MAX_COUNT: usize = 2;

/// A limit is logged again if no connection has hit it for this long. gRPC clients retry about every two
/// minutes.
const LIMIT_LOG_QUIET_MS: u64 = 300_000;

const THIS_MACHINE: Source = Source::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

/// Counts the node's client connections against their limits. Each admitted connection holds a slot until it
/// closes.
pub(crate) struct ConnectionSlots {
    pub(crate) max_count: usize,
    all: ConnectionLimit,
    unauthenticated: ConnectionLimit,
    known: Arc<KnownSources>,
    /// The cancellation tokens of the connections that got no slot and are served only briefly, the oldest
    /// first. Cancelling a token closes its connection, and a connection that ends cancels its token.
    probes: Mutex<VecDeque<CancellationToken>>,
}

/// Whether a new connection gets a slot within the connection limit, or is served only briefly.
pub(crate) enum ConnectionSlot {
    /// The connection is within the limit, and holds `slot` unless it is a stream in memory. If it comes from
    /// another machine, it also holds a slot of the separate limit on unauthenticated connections, until one
    /// of its requests is authorized.
    Granted { slot: Option<Slot>, unauthenticated: Option<Slot> },
    /// The connection limit is reached. The connection is served only briefly, which is enough for a health
    /// probe. Cancelling this token closes it.
    ForProbe(CancellationToken),
}

/// When each of the few connection limits was last hit. The log names a limit once, however long clients
/// retry.
#[derive(Default)]
pub(super) struct LimitsHit(HashMap<String, Instant>);

impl LimitsHit {
    /// Logs that the connection from `addr` is closed, because its address has too many unauthenticated ones.
    pub(super) fn warn_of_closed(&mut self, addr: SocketAddr) {
        let limit = format!(
            "{HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT} unauthenticated connections from one address"
        );
        if self.is_new(&limit) {
            tracing::warn!(
                "connection limit reached ({limit}): new connections from such an address are closed, the first one from {addr}"
            );
        }
    }

    /// Logs that the connection from `addr` is served only briefly, because it exceeds `limit`.
    pub(super) fn warn_of_brief(&mut self, limit: &str, addr: SocketAddr) {
        if self.is_new(limit) {
            tracing::warn!(
                "connection limit reached ({limit}): new connections are refused or served only briefly, the first one from {addr}. Connect fewer clients, or give the node more memory or open files"
            );
        }
    }

    /// Records that a connection has hit `limit`, and returns whether to log that.
    fn is_new(&mut self, limit: &str) -> bool {
        let previous = self.0.insert(limit.to_owned(), Instant::now());
        previous.is_none_or(|at| at.elapsed() >= Duration::from_millis(LIMIT_LOG_QUIET_MS))
    }
}

/// How a connection reaches the node.
#[derive(Debug)]
pub(crate) enum Channel {
    Plain,
    /// A Unix socket. The permissions of the socket's file decide who may connect, so the client needs no
    /// token to read and write keys.
    Unix,
    /// The Unix socket of the commands that a host lends out. Only the node's user and root can connect, so a
    /// request without credentials has the permissions of the node's token.
    Private,
    /// A stream in memory from the program that embeds the node. It has the permissions of the node's token.
    InProcess,
    /// TCP with TLS. The client's certificate is present if the node requires client certificates.
    Tls(Option<ClientCertificate>),
    /// A tunnel from the command `aspen connect`. `key` is that command's public key, and `listen` is the
    /// address on which it accepts local clients.
    Tunnel {
        key: PublicKey,
        listen: SocketAddr,
    },
}

impl Channel {
    /// Whether anyone who reaches the port can open such a connection.
    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self, Self::Plain | Self::Tls(None))
    }
}

/// The state that all requests on one client connection share.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    /// Whether the node serves TLS on its main client address, `http_addr`. This connection may have arrived
    /// another way, without TLS.
    pub(crate) node_has_tls: bool,
    pub(crate) caller: SocketOwner,
    /// The client's address, or `None` if the connection comes from this machine or through a tunnel.
    pub(crate) origin: Option<Origin>,
    /// Counts this connection against the limit on unauthenticated connections. It is `Some` only for a
    /// connection from another machine, and only until one of its requests is authorized.
    unauthenticated: Mutex<Option<Slot>>,
    /// Signals that this connection is authenticated. It is cancelled once a request on it was authorized, or
    /// the client has presented a certificate.
    pub(crate) authenticated: CancellationToken,
    /// Whether the connection exceeds the node's connection limit. It is then served only briefly, which is
    /// enough for a health probe.
    pub(crate) is_for_probe: bool,
    /// Set if this connection exceeds the connection limit, but has taken one of the extra slots that are
    /// reserved for operators' requests.
    pub(crate) operator_slot: Arc<OnceLock<OwnedSemaphorePermit>>,
    /// A semaphore with one permit, which lets this connection run one login even if the node's login limit
    /// is reached. While a login holds the permit, an unauthenticated HTTP/2 connection is not closed at its
    /// timeout.
    pub(crate) login: Arc<Semaphore>,
    /// A MAC of this connection's last login, if that login failed while the member was cut off.
    pub(crate) failed_login: Mutex<Option<blake3::Hash>>,
    pub(crate) health_calls: Arc<Semaphore>,
    /// How many bytes of this connection's allowance its calls are using. The allowance is the memory that
    /// was reserved for those calls when the connection was accepted.
    pub(crate) used_allowance_bytes: Arc<AtomicUsize>,
    /// Once cancelled, makes the node read this connection's large request bodies even while they wait for
    /// memory. It is cancelled when one body stalls while another waits for memory, because the waiting
    /// body's unread frames may be blocking the stalled one.
    pub(crate) needs_read_ahead: CancellationToken,
    pub(crate) inflow: Arc<Inflow>,
    /// Set once the client has begun to download a backup or a snapshot on this connection. The connection
    /// then has a longer write timeout.
    pub(crate) has_backup: AtomicBool,
    /// Cancelling this token closes the connection gracefully, as a shutdown of the node does. It is set
    /// before the first request is served.
    pub(super) ending: OnceLock<CancellationToken>,
}

/// The most connections that one address may have, out of `max_count`. One address may have nearly all, as a
/// proxy needs, but a sixteenth remains for other clients.
fn of_source_max_count(max_count: usize) -> usize {
    max_count - max_count / 16
}

fn unauthenticated_max_count(max_count: usize) -> usize {
    HTTP_UNAUTHENTICATED_MAX_COUNT.min(max_count / 2)
}

fn is_of_this_machine(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

impl ConnectionSlots {
    pub(crate) fn new(max_count: usize) -> Self {
        let all = ConnectionLimit::new(max_count, of_source_max_count(max_count));
        let unauthenticated = ConnectionLimit::new(
            unauthenticated_max_count(max_count),
            HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT,
        );
        let known = Arc::new(KnownSources::new((max_count - unauthenticated_max_count(max_count)) / 2));
        Self { max_count, all, unauthenticated, known, probes: Mutex::default() }
    }

    pub(crate) fn taken_count(&self) -> usize {
        self.all.taken_count()
    }

    pub(crate) fn origin(&self, addr: SocketAddr) -> Option<Origin> {
        (!is_of_this_machine(addr)).then(|| Origin { source: Source::at(addr), known: self.known.clone() })
    }

    /// Describes, for a log message, which connection limit a new connection from `addr` has hit.
    pub(crate) fn limit_reached(&self, addr: SocketAddr) -> String {
        if !is_of_this_machine(addr) && self.unauthenticated.try_permit().is_none() {
            format!("{} unauthenticated connections", unauthenticated_max_count(self.max_count))
        } else if self.all.try_permit().is_some() {
            format!("{} connections from one address", of_source_max_count(self.max_count))
        } else {
            format!("{} connections", self.max_count)
        }
    }

    /// Admits a new connection from `addr`, either within the connection limit or only briefly. Returns
    /// `None` if it must be closed, because that address has too many unauthenticated connections.
    pub(crate) fn admit(&self, addr: SocketAddr) -> Option<ConnectionSlot> {
        let is_own = is_of_this_machine(addr);
        let source = if is_own { THIS_MACHINE } else { Source::at(addr) };
        let spare = self.origin(addr).and_then(|origin| origin.take_spare());
        let unauthenticated = match self.unauthenticated.try_permit() {
            _ if is_own => None,
            _ if spare.is_some() => spare,
            Some(room) => Some(self.unauthenticated.take_with_permit(room, source)?),
            None => return Some(self.admit_for_probe()),
        };
        match self.all.take(source) {
            slot @ Some(_) => Some(ConnectionSlot::Granted { slot, unauthenticated }),
            None => Some(self.admit_for_probe()),
        }
    }

    /// Counts a connection from an `aspen connect` tunnel against the connection limit. `key` is the public
    /// key of the tunnel's client. Returns `None` if the limit is reached.
    pub(crate) fn admit_client(&self, key: PublicKey) -> Option<Slot> {
        self.all.take(Source::Client(key))
    }

    pub(crate) fn admit_for_probe(&self) -> ConnectionSlot {
        let mut probes = lock_anyway(&self.probes);
        probes.retain(|probe| !probe.is_cancelled());
        if probes.len() == HTTP_PROBES_MAX_COUNT
            && let Some(oldest) = probes.pop_front()
        {
            oldest.cancel();
        }
        let given_up = CancellationToken::new();
        probes.push_back(given_up.clone());
        ConnectionSlot::ForProbe(given_up)
    }
}

impl Connection {
    pub(crate) fn new(caller: SocketOwner, unauthenticated: Option<Slot>, is_for_probe: bool) -> Self {
        Self {
            channel: Channel::Plain,
            node_has_tls: false,
            caller,
            origin: None,
            unauthenticated: Mutex::new(unauthenticated),
            authenticated: CancellationToken::new(),
            is_for_probe,
            operator_slot: Arc::default(),
            login: Arc::new(Semaphore::new(1)),
            failed_login: Mutex::default(),
            health_calls: Arc::new(Semaphore::new(OWN_HEALTH_CALLS_MAX_COUNT)),
            used_allowance_bytes: Arc::default(),
            needs_read_ahead: CancellationToken::new(),
            inflow: Arc::default(),
            has_backup: AtomicBool::default(),
            ending: OnceLock::new(),
        }
    }

    /// Sets how the connection reaches the node. If `channel` has a client certificate, also marks the
    /// connection as authenticated.
    pub(crate) fn over(self, channel: Channel) -> Self {
        if matches!(channel, Channel::Tls(Some(_))) {
            self.note_authenticated();
        }
        Self { channel, ..self }
    }

    /// Whether the connection comes from another machine, and none of its requests was authorized yet.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        lock_anyway(&self.unauthenticated).is_some()
    }

    /// Returns the address under which the limits count this connection's socket.
    pub(super) fn source(&self) -> Source {
        self.origin.as_ref().map_or(THIS_MACHINE, |origin| origin.source)
    }

    pub(crate) fn has_health_call(&self) -> bool {
        self.health_calls.available_permits() < OWN_HEALTH_CALLS_MAX_COUNT
    }

    /// Returns whether the connection may stay open while it is idle. An authenticated or local connection
    /// always may. Any other connection needs one of the slots that are reserved for addresses from which a
    /// client has authenticated before. This call tries to take such a slot.
    pub(crate) fn try_keep(&self) -> bool {
        let mut unauthenticated = lock_anyway(&self.unauthenticated);
        let Some(slot) = unauthenticated.as_mut() else { return true };
        self.origin.as_ref().is_some_and(|origin| origin.try_make_spare(slot))
    }

    /// Makes an HTTP/2 client open a new connection for its next calls. Those in flight get as long as at a
    /// shutdown of the node.
    pub(crate) fn end_gracefully(&self) {
        self.ending.get().into_iter().for_each(CancellationToken::cancel);
    }

    /// Marks the connection as authenticated, because one of its requests was authorized. The limits on
    /// unauthenticated connections then no longer count it or apply to it.
    pub(crate) fn note_authenticated(&self) {
        if !self.authenticated.is_cancelled() {
            lock_anyway(&self.unauthenticated).take();
            self.authenticated.cancel();
            if let Some(origin) = &self.origin {
                origin.note_authenticated();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_COUNT: usize = 5_000;

    fn admit(slots: &ConnectionSlots, from: &str) -> Option<ConnectionSlot> {
        slots.admit(format!("{from}:50000").parse().unwrap())
    }

    fn is_granted(slot: Option<&ConnectionSlot>) -> bool {
        matches!(slot.expect("it is not closed"), ConnectionSlot::Granted { .. })
    }

    #[test]
    fn one_address_takes_its_part_of_the_unauthenticated_slots_until_it_shows_the_token() {
        let slots = ConnectionSlots::new(MAX_COUNT);
        let of_source = HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT;
        let mut silent: Vec<_> = (0..of_source).map(|_| admit(&slots, "192.0.2.1")).collect();
        assert!(silent.iter().all(|slot| is_granted(slot.as_ref())));
        assert!(admit(&slots, "192.0.2.1").is_none());
        for other in ["192.0.2.2", "127.0.0.1"] {
            assert!(is_granted(admit(&slots, other).as_ref()), "{other}");
        }
        let Some(Some(ConnectionSlot::Granted { unauthenticated, .. })) = silent.first_mut() else {
            panic!("it has a slot")
        };
        *unauthenticated = None;
        assert!(is_granted(admit(&slots, "192.0.2.1").as_ref()));
    }

    #[test]
    fn unauthenticated_clients_leave_room_for_this_machine_and_for_probes() {
        let slots = ConnectionSlots::new(MAX_COUNT);
        let addresses =
            (0..HTTP_UNAUTHENTICATED_MAX_COUNT).map(|number| format!("198.51.100.{}", number % 200));
        let unauthenticated: Vec<_> = addresses.map(|from| admit(&slots, &from)).collect();
        assert!(unauthenticated.iter().all(|slot| is_granted(slot.as_ref())));
        assert!(!is_granted(admit(&slots, "192.0.2.1").as_ref()));
        assert_eq!(slots.limit_reached("192.0.2.1:1".parse().unwrap()), "2048 unauthenticated connections");
        assert!(is_granted(admit(&slots, "127.0.0.1").as_ref()));
    }

    #[test]
    fn known_address_gets_a_limited_number_of_spare_connections() {
        let slots = ConnectionSlots::new(MAX_COUNT);
        slots.origin("192.0.2.1:1".parse().unwrap()).unwrap().note_authenticated();
        let open: Vec<_> = (0..MAX_COUNT).map_while(|_| admit(&slots, "192.0.2.1")).collect();
        let spares = (MAX_COUNT - HTTP_UNAUTHENTICATED_MAX_COUNT) / 4;
        assert_eq!(open.len(), spares + HTTP_UNAUTHENTICATED_OF_SOURCE_MAX_COUNT);
    }

    #[test]
    fn spare_connections_are_kept_at_their_limit_and_others_once_one_has_closed() {
        let slots = ConnectionSlots::new(16);
        let addr = "192.0.2.1:1".parse().unwrap();
        slots.origin(addr).unwrap().note_authenticated();
        let [first, second, third] = std::array::from_fn(|_| {
            let Some(ConnectionSlot::Granted { unauthenticated, .. }) = slots.admit(addr) else {
                panic!("it has a slot")
            };
            Connection {
                origin: slots.origin(addr),
                ..Connection::new(SocketOwner::default(), unauthenticated, false)
            }
        });
        assert_eq!([&first, &second, &third].map(Connection::try_keep), [true, true, false]);
        drop(first);
        assert!(third.try_keep());
    }

    #[test]
    fn all_addresses_of_this_machine_are_one_source() {
        let slots = ConnectionSlots::new(MAX_COUNT);
        let addresses = (0..of_source_max_count(MAX_COUNT)).map(|n| format!("127.0.0.{}", n % 200));
        let own: Vec<_> = addresses.map(|from| admit(&slots, &from)).collect();
        assert!(own.iter().all(|slot| is_granted(slot.as_ref())));
        assert!(!is_granted(admit(&slots, "127.0.0.1").as_ref()));
        assert!(is_granted(admit(&slots, "192.0.2.1").as_ref()));
    }

    #[test]
    fn of_connections_without_a_slot_the_newest_are_kept() {
        let slots = ConnectionSlots::new(MAX_COUNT);
        let probe = || match slots.admit_for_probe() {
            ConnectionSlot::ForProbe(given_up) => given_up,
            ConnectionSlot::Granted { .. } => panic!("there is no slot"),
        };
        let first = probe();
        let others: Vec<_> = (1..HTTP_PROBES_MAX_COUNT).map(|_| probe()).collect();
        assert!(!first.is_cancelled());
        let newest = probe();
        assert!(first.is_cancelled() && !newest.is_cancelled());
        assert!(others.iter().all(|other| !other.is_cancelled()));
        newest.cancel();
        probe();
        assert!(!others[0].is_cancelled(), "a connection that has ended leaves its slot to the next");
    }
}
