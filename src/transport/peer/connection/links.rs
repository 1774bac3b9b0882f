//! The table of this node's connections to its peers, and what those connections have revealed about each
//! peer.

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
use crate::ticket::node::public_key;
use crate::wire::messages::{ALPN_ACTOR, ALPN_RAFT, ALPN_SNAPSHOT, DIAL_AGAIN, REFUSED};
use crate::wire::phrases::{REMOVED, UNKNOWN_KEY_REASON};

/// Minimum pause between two dials of a peer that keeps refusing this node. The peer rate-limits unknown
/// callers. More frequent dials would use up that limit, and this node could then not apply to the peer for a
/// new node ID.
const REFUSED_DIAL_PAUSE: Duration = Duration::from_secs(2);

/// The purpose of a connection. Each class has its own connection, so that its traffic never waits behind
/// that of another class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ConnectionClass {
    /// Carries the leader's log entries and the notifications that they are flushed. Also carries the writes
    /// that a follower forwards to the leader.
    Data,
    /// Votes, heartbeats, lease renewals and read indexes.
    Control,
    /// Snapshots.
    Snapshot,
    /// The control plane's `ractor_cluster` session between two nodes.
    Actor,
}

impl ConnectionClass {
    pub(super) fn alpn(self) -> &'static [u8] {
        match self {
            Self::Data | Self::Control => ALPN_RAFT,
            Self::Snapshot => ALPN_SNAPSHOT,
            Self::Actor => ALPN_ACTOR,
        }
    }

    /// Whether the cluster cannot work without connections of this class. Only a failed dial of such a class
    /// marks the peer as unreachable. An actor session may be refused just because the peer does not know
    /// yet that this node is a member.
    pub(super) fn is_vital(self) -> bool {
        self != Self::Actor
    }
}

type Slot = Arc<AsyncMutex<Option<Connection>>>;

/// The table of this node's connections, incoming and outgoing, with what is known about each peer.
#[derive(Default)]
pub(crate) struct Links {
    slots: Mutex<HashMap<(NodeId, ConnectionClass), Slot>>,
    pub(crate) failures: Failures,
    /// The number of times that a still open connection was replaced with a new one. Long-lived streams watch
    /// this count to know when to move to the new connection.
    pub(crate) replacements: AtomicU64,
    open: Mutex<HashMap<PublicKey, Vec<WeakConnectionHandle>>>,
    /// The peers that have rejected this node as unknown. The value holds the time of the peer's first
    /// rejection, and the time at which this node last dialed it.
    rejected_by: Mutex<HashMap<NodeId, (Instant, Instant)>>,
    /// The keys of nodes whose connections have timed out. A key is removed once there is a new connection
    /// with its node.
    pub(super) timed_out: Mutex<BTreeSet<PublicKey>>,
    /// The boot number from each node's last hello message. A node picks this random number at each start, so
    /// a different number shows that it has restarted.
    boots: Mutex<HashMap<PublicKey, u64>>,
    /// For each peer, the addresses of this node that were last sent to that peer.
    announced: Mutex<HashMap<PublicKey, NodeInfo>>,
}

impl Links {
    pub(super) fn slot(&self, target: NodeId, class: ConnectionClass) -> Slot {
        lock(&self.slots).entry((target, class)).or_default().clone()
    }

    /// Adds an incoming or outgoing connection to the table of open connections, once its hello exchange has
    /// succeeded.
    pub(crate) fn note(&self, connection: &Connection) {
        let key = public_key(&connection.remote_id());
        lock(&self.timed_out).remove(&key);
        let mut open = lock(&self.open);
        let handles = open.entry(key).or_default();
        handles.retain(|handle| handle.upgrade().is_some_and(|other| other.close_reason().is_none()));
        handles.push(connection.weak_handle());
    }

    /// Records that `peer` rejects this node, if the `reason` for a connection's end says so. It does if the
    /// peer closed the connection because this node was removed, or because it does not know this node's key.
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

    /// Throttles dials of a peer that refuses this node. If the last dial was less than `REFUSED_DIAL_PAUSE`
    /// ago, returns its error in two cases: the error is `LinkError::Unfit` or `LinkError::TooOld`, or the
    /// peer has been rejecting this node for at least `REFUSED_DIAL_PAUSE`. Otherwise lets a new dial begin.
    pub(super) fn begin_dial(&self, peer: NodeId) -> Result<(), LinkError> {
        let mut is_early = false;
        if let Some((since, dialed_at)) = lock(&self.rejected_by).get_mut(&peer) {
            is_early = since.elapsed() >= REFUSED_DIAL_PAUSE && dialed_at.elapsed() < REFUSED_DIAL_PAUSE;
            *dialed_at = if is_early { *dialed_at } else { Instant::now() };
        }
        match self.failures.last(peer) {
            Some((error @ (LinkError::Unfit { .. } | LinkError::TooOld(_)), at))
                if at.elapsed() < REFUSED_DIAL_PAUSE =>
            {
                Err(error)
            }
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

    /// Records that the peer with this key has received `own` as this node's addresses.
    pub(crate) fn note_announced(&self, key: PublicKey, own: NodeInfo) {
        lock(&self.announced).insert(key, own);
    }

    /// Whether the peer with this key has already received `own`, this node's current addresses.
    pub(crate) fn is_announced(&self, key: PublicKey, own: &NodeInfo) -> bool {
        lock(&self.announced).get(&key) == Some(own)
    }

    /// Returns the public keys of the peers that may have open connections. A peer whose connections have all
    /// closed may still be included.
    pub(super) fn peers(&self) -> Vec<PublicKey> {
        lock(&self.open).keys().copied().collect()
    }

    /// Closes an unresponsive connection, and records that its peer has timed out.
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

    /// Records `boot`, the number by which a peer's hello identifies its process. Returns true if a different
    /// number was recorded before, which means that the peer has restarted.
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

    /// Drops the closed connections from `slots`, to free their buffers. A slot that another task is using is
    /// skipped until the next call.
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

/// A description of one open connection to a peer, to be shown to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConnection {
    /// The connection's protocol.
    pub alpn: String,
    /// The round-trip time on the network path that the connection uses.
    pub rtt: Option<Duration>,
    /// The path in use: an address, or a relay.
    pub path: Option<String>,
    /// Whether the path in use is a relay.
    pub is_relayed: bool,
}

impl PeerConnection {
    /// Builds the description of `connection`. If `relay` is given, it is shown as the path of a relayed
    /// connection. The caller passes it if this node sends through the relay multiplexer (`RelayMux`). iroh
    /// then sees only the multiplexer's relay on loopback, and not the real relay.
    pub(super) fn of(connection: &Connection, relay: Option<&RelayUrl>) -> Self {
        let paths = connection.paths();
        // iroh selects one path for all connections to a node. A connection on which that path is not open
        // yet uses another one.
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
