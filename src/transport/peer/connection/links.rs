//! The table of a node's connections, and what it has learned from them about each peer.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::{NodeId, NodeInfo, PublicKey};
use aspen_store::mutex::lock;
use iroh::endpoint::{Connection, ConnectionError, VarInt, WeakConnectionHandle};
use iroh::{RelayUrl, TransportAddr};
use tokio::sync::Mutex as AsyncMutex;

use super::errors::{Failures, LinkError};
use crate::network::endpoint::allowlist::UNKNOWN_KEY_REASON;
use crate::ticket::node::public_key;
use crate::wire::messages::{ALPN_ACTOR, ALPN_AGENT, ALPN_RAFT, ALPN_SNAPSHOT, DIAL_AGAIN, REFUSED};

/// The reason with which the connections of a removed node are closed.
pub(super) const REMOVED: &[u8] = b"removed from the cluster";

/// Pause between two dials of a peer that keeps refusing this node. More frequent dials would use up the peer's rate limit for
/// unknown callers, so that this node could not apply there for a new node ID.
const REFUSED_DIAL_PAUSE: Duration = Duration::from_secs(2);

/// The purpose of a connection. Each class has its own connection, so that its traffic never waits behind that of
/// another class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ConnectionClass {
    /// A leader's log entries and the notifications that they are flushed, or the writes that a follower forwards.
    Data,
    /// Votes, heartbeats, lease renewals and read indexes.
    Control,
    /// Snapshots.
    Snapshot,
    /// The control plane's `ractor_cluster` session between two nodes.
    Actor,
    /// The control plane's calls to the agent of a member that has no control actor.
    Agent,
}

impl ConnectionClass {
    pub(super) fn alpn(self) -> &'static [u8] {
        match self {
            Self::Data | Self::Control => ALPN_RAFT,
            Self::Snapshot => ALPN_SNAPSHOT,
            Self::Actor => ALPN_ACTOR,
            Self::Agent => ALPN_AGENT,
        }
    }

    /// Whether the cluster needs this class in order to work. A failed dial of another class, for example to an older
    /// release, does not make the node count as unreachable.
    pub(super) fn is_vital(self) -> bool {
        !matches!(self, Self::Actor | Self::Agent)
    }
}

type Slot = Arc<AsyncMutex<Option<Connection>>>;

/// All connections of a node.
#[derive(Default)]
pub(crate) struct Links {
    slots: Mutex<HashMap<(NodeId, ConnectionClass), Slot>>,
    pub(crate) failures: Failures,
    /// How often a connection was replaced while it was still open.
    pub(crate) replacements: AtomicU64,
    open: Mutex<HashMap<PublicKey, Vec<WeakConnectionHandle>>>,
    /// The nodes that have answered that they do not know this node. Each has the time of its first such answer, and
    /// the time of the last dial.
    rejected_by: Mutex<HashMap<NodeId, (Instant, Instant)>>,
    /// The keys of nodes whose connections have timed out. A key is removed once there is a new connection with its node.
    pub(super) timed_out: Mutex<BTreeSet<PublicKey>>,
    /// The boot number in each node's last hello, which identifies its process.
    boots: Mutex<HashMap<PublicKey, u64>>,
    /// The addresses of this node that each peer last received from it.
    announced: Mutex<HashMap<PublicKey, NodeInfo>>,
    /// The nodes that were found to run release 0.1.1. They need no second probe, because a node cannot downgrade from
    /// 0.1.1 to 0.1.0.
    pub(super) compatible: Mutex<BTreeSet<PublicKey>>,
}

impl Links {
    pub(super) fn slot(&self, target: NodeId, class: ConnectionClass) -> Slot {
        lock(&self.slots).entry((target, class)).or_default().clone()
    }

    /// Notes a connection, of either direction, whose hello was accepted.
    pub(crate) fn note(&self, connection: &Connection) {
        let key = public_key(&connection.remote_id());
        lock(&self.timed_out).remove(&key);
        let mut open = lock(&self.open);
        let handles = open.entry(key).or_default();
        handles.retain(|handle| handle.upgrade().is_some_and(|other| other.close_reason().is_none()));
        handles.push(connection.weak_handle());
    }

    /// Records a rejection if the peer closed a connection because this node was removed or is unknown to it.
    pub(crate) fn note_end(&self, peer: NodeId, reason: Option<ConnectionError>) {
        let Some(ConnectionError::ApplicationClosed(close)) = reason else { return };
        let is_refusal = close.error_code == VarInt::from_u32(REFUSED);
        if is_refusal && (*close.reason == *REMOVED || *close.reason == *UNKNOWN_KEY_REASON.as_bytes()) {
            self.note_rejected_by(peer);
        }
    }

    pub(super) fn note_rejected_by(&self, peer: NodeId) {
        lock(&self.rejected_by).entry(peer).or_insert_with(|| (Instant::now(), Instant::now()));
    }

    /// Records the start of a dial. If the peer has refused this node and was dialed too recently, it returns the last dial's
    /// error instead.
    pub(super) fn begin_dial(&self, peer: NodeId) -> Result<(), LinkError> {
        let mut is_early = false;
        if let Some((since, dialed_at)) = lock(&self.rejected_by).get_mut(&peer) {
            is_early = since.elapsed() >= REFUSED_DIAL_PAUSE && dialed_at.elapsed() < REFUSED_DIAL_PAUSE;
            *dialed_at = if is_early { *dialed_at } else { Instant::now() };
        }
        match self.failures.last(peer) {
            Some((error @ LinkError::Unfit { .. }, at)) if at.elapsed() < REFUSED_DIAL_PAUSE => Err(error),
            Some((error, _)) if is_early => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn note_admitted_by(&self, peer: NodeId) {
        lock(&self.rejected_by).remove(&peer);
        self.failures.note_met(peer);
    }

    pub(crate) fn rejected_by(&self) -> BTreeSet<NodeId> {
        lock(&self.rejected_by).keys().copied().collect()
    }

    /// Records that the owner of a key has received these addresses of this node.
    pub(crate) fn note_announced(&self, key: PublicKey, own: NodeInfo) {
        lock(&self.announced).insert(key, own);
    }

    /// Whether the owner of a key has received `own`, the current addresses of this node.
    pub(crate) fn is_announced(&self, key: PublicKey, own: &NodeInfo) -> bool {
        lock(&self.announced).get(&key) == Some(own)
    }

    /// The nodes that may have open connections.
    pub(super) fn peers(&self) -> Vec<PublicKey> {
        lock(&self.open).keys().copied().collect()
    }

    /// Closes a connection on which nothing arrives.
    pub(super) fn time_out(&self, connection: &Connection) {
        lock(&self.timed_out).insert(public_key(&connection.remote_id()));
        connection.close(VarInt::from_u32(DIAL_AGAIN), b"timed out");
    }

    pub(crate) fn connections_of(&self, key: PublicKey) -> Vec<Connection> {
        let open = lock(&self.open);
        let handles = open.get(&key).into_iter().flatten();
        handles
            .filter_map(WeakConnectionHandle::upgrade)
            .filter(|other| other.close_reason().is_none())
            .collect()
    }

    /// Records the boot number in a node's hello, and returns whether it differs from an earlier one.
    pub(crate) fn is_new_boot(&self, key: PublicKey, boot: u64) -> bool {
        lock(&self.boots).insert(key, boot).is_some_and(|before| before != boot)
    }

    /// Closes all connections of a node, and sends it the reason. The node may dial again.
    pub(crate) fn close_all_of(&self, key: PublicKey, reason: &[u8]) {
        close(&self.connections_of(key), DIAL_AGAIN, reason);
        lock(&self.open).remove(&key);
    }

    /// Closes all connections of a node that was removed.
    pub(crate) fn disconnect_removed(&self, key: PublicKey) {
        close(&self.connections_of(key), REFUSED, REMOVED);
        lock(&self.open).remove(&key);
        // If the node is admitted again, it must be sent this node's addresses again.
        lock(&self.announced).remove(&key);
        lock(&self.timed_out).remove(&key);
        self.drop_closed();
    }

    /// Drops the closed connections, because they still hold their buffers. A slot that another task is using is skipped until
    /// the next call.
    fn drop_closed(&self) {
        let is_open =
            |slot: &Option<Connection>| slot.as_ref().is_some_and(|used| used.close_reason().is_none());
        lock(&self.slots).retain(|_, slot| Arc::get_mut(slot).is_none_or(|slot| is_open(slot.get_mut())));
    }
}

pub(super) fn close(connections: &[Connection], code: u32, reason: &[u8]) {
    for connection in connections {
        connection.close(VarInt::from_u32(code), reason);
    }
}

/// One open connection, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConnection {
    /// The connection's protocol.
    pub alpn: String,
    /// Round trip on the path in use.
    pub rtt: Option<Duration>,
    /// The path in use: an address, or a relay.
    pub path: Option<String>,
    /// Whether the path in use is a relay.
    pub is_relayed: bool,
}

impl PeerConnection {
    /// Describes a connection. With the relay multiplexer, iroh sees only a relay on loopback, so `relay` names the real one.
    pub(super) fn of(connection: &Connection, relay: Option<&RelayUrl>) -> Self {
        let paths = connection.paths();
        // iroh selects one path for all connections to a node. A connection on which that path is not open yet uses
        // another one.
        let used = paths.iter().find(|path| path.is_selected()).or_else(|| paths.iter().next());
        Self {
            alpn: String::from_utf8_lossy(connection.alpn()).into_owned(),
            rtt: used.as_ref().map(|path| path.rtt()),
            is_relayed: used.as_ref().is_some_and(|path| path.is_relay()),
            path: used.map(|path| match path.remote_addr() {
                TransportAddr::Ip(addr) => addr.to_string(),
                TransportAddr::Relay(url) => relay.unwrap_or(url).to_string(),
                other => format!("{other:?}"),
            }),
        }
    }
}
