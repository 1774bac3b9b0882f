//! The hello exchange that opens each connection between nodes. Both sides state their node ID and cluster,
//! and either side may refuse the connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aspen_membership::lineage::findings::rolled_back;
use aspen_membership::lineage::participation::Refusal as Reason;
use aspen_membership::lineage::testimony::Introduction;
use aspen_model::{ClusterId, ClusterVersion, NodeId, PublicKey};
use aspen_raft::consensus::start::Started;
use aspen_raft::consensus::timings::RaftTimings;
use aspen_raft::guard::{Caller, Guard, GuardParts, OpenedStorage};
use iroh::TransportAddr;
use iroh::endpoint::Connection;
use irpc::rpc::RemoteService;
use tokio::sync::SetOnce;

use super::errors::LinkError;
use super::links::Links;
use crate::network::endpoint::NodeEndpoint;
use crate::ticket::node::public_key;
use crate::wire::frame::{StreamError, read_first};
use crate::wire::messages::{Hello, HelloMessage, HelloProtocol, Refusal, Welcome};
use crate::wire::phrases::{COPY, DIFFERS, DIVERGED};

/// How long a node waits for answers when it asks the other nodes about their logs and about runs of
/// `aspen-node recover`. The time allows for a lost packet or a handshake with a relay. A starting node waits
/// for these answers before it votes, so a member that is down delays the first election by this much.
pub(crate) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Builds the hello messages by which this node introduces itself on a new connection, and checks the hellos
/// of other nodes.
pub(crate) struct Hellos {
    endpoint: Arc<NodeEndpoint>,
    links: Arc<Links>,
    pub(crate) storage: OpenedStorage,
    /// The rollback guard, which decides which peers this node accepts. It is set only after Raft has
    /// started: the guard needs Raft, and Raft needs this struct in order to dial.
    pub(super) guard: SetOnce<Arc<Guard>>,
}

impl Hellos {
    pub(super) fn new(endpoint: Arc<NodeEndpoint>, links: Arc<Links>, storage: OpenedStorage) -> Self {
        Self { endpoint, links, storage, guard: SetOnce::new() }
    }

    pub(crate) fn start_guard(&self, Started { raft, consensus, .. }: &Started, timings: RaftTimings) {
        let links = self.links.clone();
        let guard = Guard::new(GuardParts {
            metadata: self.endpoint.metadata.clone(),
            storage: self.storage.clone(),
            boot: self.endpoint.boot(),
            supports: ClusterVersion::NEWEST,
            raft: raft.clone(),
            consensus: consensus.clone(),
            timings,
            ask_timeout: ASK_TIMEOUT,
            disconnect: Box::new(move |key| links.close_all_of(key, b"one of the two nodes takes no part")),
        });
        assert!(self.guard.set(guard).is_ok(), "Raft starts once");
    }

    /// Describes the node with this key for the rollback guard, which checks that node's messages. The result
    /// has the node's ID if its key is admitted, and says whether it is connected. `began` must be a time
    /// before the node created the message to be checked.
    pub(super) fn caller(&self, key: PublicKey, began: Instant) -> Caller {
        let admitted = self.endpoint.book.admitted(&key);
        let is_connected = !self.links.connections_of(key).is_empty();
        Caller { key, admitted, is_connected, began }
    }

    /// Builds the hello that this node sends on a new connection to `target`.
    pub(crate) async fn hello(&self, target: NodeId) -> Hello {
        let Introduction { node_id, cluster_id, process, boots, testimony } =
            self.guard.wait().await.introduce(None).await;
        Hello { node_id, target, cluster_id, info: self.endpoint.own_peer().info, process, boots, testimony }
    }

    /// Reads the hello of a node that has connected.
    pub(crate) async fn read_hello(connection: &Connection) -> Result<HelloMessage, StreamError> {
        let (send, mut recv) = connection.accept_bi().await.map_err(std::io::Error::from)?;
        let hello: HelloProtocol = read_first(&mut recv).await?;
        Ok(hello.with_remote_channels(recv, send))
    }

    /// Checks the hello of a node that has connected, and returns this node's answer or a refusal. `began` is
    /// the time at which the connection began.
    pub(crate) async fn receive_hello(
        &self,
        connection: &Connection,
        hello: Hello,
        began: Instant,
    ) -> Result<Welcome, Refusal> {
        let key = public_key(&connection.remote_id());
        if !self.endpoint.allowed_keys.admits(&key, connection.alpn()) {
            return Err(Refusal::Unknown);
        }
        let Hello { node_id, target, cluster_id, info, process, boots, testimony } = hello;
        if process.supports < ClusterVersion::REQUIRED_OF_PEERS {
            // `Refusal::TooOld` would harm the caller. It would apply for a new ID as if it were rolled back,
            // and a leader of its own release could then remove it.
            return Err(Refusal::Apart(LinkError::TooOld(node_id).to_string()));
        }
        self.endpoint.book.note_running(node_id, &key);
        let guard = self.guard.wait().await;
        let other = Introduction { node_id, cluster_id, process, boots, testimony };
        let response = guard
            .greet(self.caller(key, began), &other)
            .await
            .map_err(|reason| self.refusal(reason, &other))?;
        let own = self.endpoint.node_id();
        if target != own {
            return Err(Refusal::NotMe { own, asked: target });
        }
        self.agree_on_cluster(cluster_id).await?;
        let mut left = Vec::new();
        if info.public_key == key {
            left = self.endpoint.book.heard_from(node_id, info);
        }
        if self.close_former_process(key, process.boot) || self.close_where_it_left(key, &left) {
            return Err(Refusal::Restarted);
        }
        let Introduction { node_id, cluster_id, process, boots, testimony } =
            guard.introduce(Some(response)).await;
        Ok(Welcome { node_id, cluster_id, info: self.endpoint.own_peer().info, process, boots, testimony })
    }

    /// Converts `reason`, the rollback guard's reason for refusing the node `other`, into the `Refusal` to
    /// send to that node.
    fn refusal(&self, reason: Reason, other: &Introduction) -> Refusal {
        let own = self.endpoint.node_id();
        let node_id = other.node_id;
        match reason {
            Reason::OtherCluster { own, theirs } => Refusal::OtherCluster { own, theirs },
            Reason::OtherId(None) => Refusal::Unknown,
            Reason::OtherId(Some(known)) => {
                // Ask the members for the current member list. The other node may have rejoined under a new
                // ID, in a log entry that this node lacks.
                self.endpoint.book.have_members_asked();
                Refusal::NotYou { known, claimed: node_id }
            }
            Reason::TooOld => Refusal::TooOld {
                node_id,
                version: self.storage.reader.cluster_version().unwrap_or_default(),
                supports: other.process.supports,
            },
            Reason::OtherIncarnation => Refusal::OtherIncarnation { node_id },
            Reason::RolledBack(node_id) => Refusal::Apart(format!(
                "{}, so it no longer votes under this ID. `aspen status` on it says what to do",
                rolled_back(node_id)
            )),
            Reason::Diverged(node_id) => Refusal::Apart(format!(
                "node {node_id} {DIVERGED} that its cluster lacks. `aspen status` on it says what to do"
            )),
            Reason::Differs => Refusal::Apart(format!("nodes {own} and {node_id} {DIFFERS}")),
            Reason::Copy => {
                Refusal::Apart(format!("another process of node {node_id} still runs, so {COPY}"))
            }
            Reason::Again => Refusal::Restarted,
        }
    }

    /// Closes all connections to the peer with this key if the peer has restarted. A restart shows as a new
    /// `boot` number, which identifies the peer's process. Returns whether any connections were closed.
    ///
    /// iroh sends to a peer over one selected path until the last connection to the peer is closed.
    /// Connections to the exited process would keep its old address selected, and requests sent on them would
    /// be lost.
    fn close_former_process(&self, key: PublicKey, boot: u64) -> bool {
        let left_open = self.links.is_new_boot(key, boot) && !self.links.connections_of(key).is_empty();
        if left_open {
            self.links.close_all_of(key, b"the peer was restarted");
        }
        left_open
    }

    /// Closes all connections to a peer if any of them leads to one of the addresses in `left`, which the
    /// peer no longer has. Returns whether it closed them. All must be closed, because only then does iroh
    /// look for another path.
    fn close_where_it_left(&self, key: PublicKey, left: &[SocketAddr]) -> bool {
        if left.is_empty() {
            return false;
        }
        let leads_there = |connection: &Connection| {
            let paths = connection.paths();
            paths.iter().any(|path| matches!(path.remote_addr(), TransportAddr::Ip(ip) if left.contains(ip)))
        };
        let is_in_the_way = self.links.connections_of(key).iter().any(leads_there);
        if is_in_the_way {
            self.links.close_all_of(key, b"the peer has changed its address");
        }
        is_in_the_way
    }

    /// Checks `welcome`, the answer of `target` to this node's hello, and records the addresses in it.
    /// `began` is the time at which this node began to send the hello.
    pub(crate) async fn receive_welcome(
        &self,
        connection: &Connection,
        target: NodeId,
        welcome: Welcome,
        began: Instant,
    ) -> Result<(), Refusal> {
        let key = public_key(&connection.remote_id());
        let Welcome { node_id, cluster_id, info, process, boots, testimony } = welcome;
        if node_id != target {
            return Err(Refusal::NotMe { own: node_id, asked: target });
        }
        // Treat the dialed node as admitted, because this node also dials nodes that are about to be added
        // and are not admitted yet. The dialed node's cluster ID is not adopted: a node adopts a cluster ID
        // only from an incoming connection.
        let caller = Caller { admitted: Some(target), ..self.caller(key, began) };
        let other = Introduction { node_id, cluster_id, process, boots, testimony };
        match self.guard.wait().await.greet(caller, &other).await {
            Err(Reason::OtherCluster { own, theirs }) => {
                return Err(Refusal::OtherCluster { own: theirs, theirs: own });
            }
            Err(reason) => return Err(self.refusal(reason, &other)),
            Ok(_) => {}
        }
        if info.public_key == key {
            self.endpoint.book.heard_from(target, info);
        }
        Ok(())
    }

    /// Refuses a caller whose cluster ID differs from this node's. If this node has no cluster ID yet, it
    /// adopts the caller's, and stores it durably before returning.
    async fn agree_on_cluster(&self, theirs: Option<ClusterId>) -> Result<(), Refusal> {
        match (self.endpoint.metadata.cluster_id(), theirs) {
            (_, None) => Ok(()),
            (Some(own), Some(theirs)) if own == theirs => Ok(()),
            (Some(own), Some(theirs)) => Err(Refusal::OtherCluster { own, theirs }),
            (None, Some(theirs)) => {
                let metadata = self.endpoint.metadata.clone();
                let adopted = tokio::task::spawn_blocking(move || metadata.adopt_cluster_id(theirs)).await;
                let not_noted = |reason: String| Refusal::NotNoted(reason);
                adopted
                    .map_err(|error| not_noted(error.to_string()))?
                    .map_err(|error| not_noted(error.to_string()))?;
                tracing::info!(cluster_id = %theirs, "this node now belongs to cluster {theirs}");
                Ok(())
            }
        }
    }
}
