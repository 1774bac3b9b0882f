//! The first exchange on every connection: both sides say who they are and which cluster they belong
//! to, and either may refuse.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use aspen_model::{ClusterId, ClusterVersion, NodeId, Peer, PublicKey};
use aspen_raft::RaftHandle;
use aspen_raft::consensus::observe;
use aspen_store::metadata::rollback::Process;
use aspen_store::metadata::rollback::Reached;
use aspen_store::state::StateReader;
use aspen_store::wal::DiskLogReader;
use iroh::TransportAddr;
use iroh::endpoint::Connection;
use irpc::rpc::RemoteService;

use super::links::Links;
use crate::endpoint::NodeEndpoint;
use crate::legacy::read_opening;
use crate::ticket::node::public_key;
use crate::wire::frame::{StreamError, WIRE_MESSAGE_MAX_BYTES};
use crate::wire::messages::{Hello, HelloMessage, HelloProtocol, Refusal, Welcome};

/// The node's storage, as hellos describe it and check others against it.
pub struct OpenedStorage {
    /// The state, which has the data directories that members are known by.
    pub reader: StateReader,
    /// The durable position when this process started.
    pub found: Reached,
    /// The log, which has the position since.
    pub log: DiskLogReader,
}

/// Writes this node's hellos, and checks those of others.
pub(crate) struct Hellos {
    endpoint: Arc<NodeEndpoint>,
    links: Arc<Links>,
    pub(crate) storage: OpenedStorage,
    /// Knows what members have acknowledged to this leader. Raft dials through these hellos, so it starts after them.
    raft: OnceLock<RaftHandle>,
}

impl Hellos {
    pub(super) fn new(endpoint: Arc<NodeEndpoint>, links: Arc<Links>, storage: OpenedStorage) -> Self {
        Self { endpoint, links, storage, raft: OnceLock::new() }
    }

    /// From now on, what members have acknowledged to this node while it leads counts as well.
    pub(crate) fn listen_to(&self, raft: RaftHandle) {
        self.raft.set(raft).ok();
    }

    /// How this process introduces itself.
    pub(crate) fn process(&self) -> Process {
        Process {
            incarnation: self.endpoint.metadata.incarnation(),
            starts: self.endpoint.metadata.starts(),
            boot: self.endpoint.boot(),
            supports: ClusterVersion::NEWEST,
            reached: self.storage.found.or_further(self.storage.log.end()),
        }
    }

    /// What this node says first on a connection to `target`.
    pub(crate) fn hello(&self, target: NodeId) -> Hello {
        let Peer { node_id, info } = self.endpoint.own_peer();
        Hello {
            node_id,
            target,
            cluster_id: self.endpoint.metadata.cluster_id(),
            info,
            process: self.process(),
            boots: self.endpoint.metadata.boots(),
        }
    }

    /// Reads the hello of a node that has connected.
    pub(crate) async fn read_hello(&self, connection: &Connection) -> Result<HelloMessage, StreamError> {
        let (send, mut recv) = connection.accept_bi().await.map_err(std::io::Error::from)?;
        let hello: HelloProtocol =
            read_opening(&self.endpoint, connection, &mut recv, WIRE_MESSAGE_MAX_BYTES).await?;
        Ok(hello.with_remote_channels(recv, send))
    }

    /// Decides on a hello that came in on a connection which `began` then.
    pub(crate) async fn receive_hello(
        &self,
        connection: &Connection,
        hello: Hello,
        began: Instant,
    ) -> Result<Welcome, Refusal> {
        let key = public_key(&connection.remote_id());
        let known = self.endpoint.book.admitted(&key).ok_or(Refusal::Unknown)?;
        if !self.endpoint.allowed_keys.admits(&key, connection.alpn()) {
            return Err(Refusal::Unknown);
        }
        let own = self.endpoint.node_id();
        if known != hello.node_id {
            // The key may have joined again in an entry that this node lacks.
            self.endpoint.book.have_members_asked();
            return Err(Refusal::NotYou { known, claimed: hello.node_id });
        }
        if hello.target != own {
            return Err(Refusal::NotMe { own, asked: hello.target });
        }
        // The process of a recovered copy must not be noted, or its original would look rolled back.
        if let Some((own, theirs)) = self.endpoint.metadata.cluster_id().zip(hello.cluster_id)
            && own != theirs
            && self.known_incarnation(known, &key).is_none_or(|it| it == hello.process.incarnation)
        {
            return Err(Refusal::OtherCluster { own, theirs });
        }
        self.check_process(known, &key, hello.process, &hello.boots, began)?;
        self.agree_on_cluster(hello.cluster_id).await?;
        let mut left = Vec::new();
        if hello.info.public_key == key {
            left = self.endpoint.book.heard_from(known, hello.info);
        }
        if self.close_former_process(key, hello.process.boot) || self.close_where_it_left(key, &left) {
            return Err(Refusal::Restarted);
        }
        Ok(Welcome {
            node_id: own,
            cluster_id: self.endpoint.metadata.cluster_id(),
            info: self.endpoint.own_peer().info,
            process: self.process(),
            boots: self.endpoint.metadata.boots(),
        })
    }

    /// Closes what another process with this key has left open; true if there was something.
    ///
    /// iroh sends to a peer's one selected path until the last connection to it is closed. Those of a
    /// process that is gone would keep its old address selected, and swallow requests besides.
    fn close_former_process(&self, key: PublicKey, boot: u64) -> bool {
        let left_open = self.links.is_new_boot(key, boot) && !self.links.connections_of(key).is_empty();
        if left_open {
            self.links.close_all_of(key, b"the peer was restarted");
        }
        left_open
    }

    /// Closes the connections of a node that has left the addresses which one of them leads to; true if there
    /// was one. All of them, for the same reason as above: only then does iroh look for another path.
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

    /// Checks the answer to a hello that this node `began` to send then.
    pub(crate) fn receive_welcome(
        &self,
        connection: &Connection,
        target: NodeId,
        welcome: Welcome,
        began: Instant,
    ) -> Result<(), Refusal> {
        let key = public_key(&connection.remote_id());
        if welcome.node_id != target {
            return Err(Refusal::NotMe { own: welcome.node_id, asked: target });
        }
        // A node adopts a cluster when that cluster calls it, not when it calls somebody.
        if let (Some(own), Some(theirs)) = (self.endpoint.metadata.cluster_id(), welcome.cluster_id)
            && own != theirs
        {
            return Err(Refusal::OtherCluster { own: theirs, theirs: own });
        }
        self.check_process(target, &key, welcome.process, &welcome.boots, began)?;
        if welcome.info.public_key == key {
            self.endpoint.book.heard_from(target, welcome.info);
        }
        Ok(())
    }

    /// A node that lost its disk, or was given an old copy of it, has forgotten votes and what it acknowledged: under
    /// its old id it would count for what it no longer has. And one with an older program cannot apply all requests.
    fn check_process(
        &self,
        node_id: NodeId,
        key: &PublicKey,
        process: Process,
        boots: &[u64],
        began: Instant,
    ) -> Result<(), Refusal> {
        let (version, supports) = (self.cluster_version(), process.supports);
        if supports < version {
            return Err(Refusal::TooOld { node_id, version, supports });
        }
        match self.known_incarnation(node_id, key) {
            Some(known) if known != process.incarnation => Err(Refusal::OtherIncarnation { node_id }),
            _ if self.is_up_to_date(node_id, *key, process, boots, began) => Ok(()),
            _ => Err(Refusal::RolledBack { node_id }),
        }
    }

    /// Whether the data directory that a node runs on is not known to have been further.
    fn is_up_to_date(
        &self,
        node_id: NodeId,
        key: PublicKey,
        process: Process,
        boots: &[u64],
        began: Instant,
    ) -> bool {
        if self.endpoint.book.process_of(&key).is_some_and(|known| known.is_forgotten_by(&process, boots)) {
            return false;
        }
        let look = |raft| observe::look(raft, |metrics| observe::acknowledged_by(metrics, node_id));
        self.endpoint.book.met(key, process, self.raft.get().and_then(look), began)
    }

    fn cluster_version(&self) -> ClusterVersion {
        self.storage.reader.cluster_version().unwrap_or_default()
    }

    /// The data directory that a member is known by.
    fn known_incarnation(&self, node_id: NodeId, key: &PublicKey) -> Option<u64> {
        let admitted = self.storage.reader.admitted().unwrap_or_default();
        // Until the state tells of anybody, the founding does.
        if admitted.is_empty() {
            return self.endpoint.metadata.founding()?.incarnation_of(node_id, key);
        }
        let known = admitted.into_iter().find(|(id, known)| (*id, &known.public_key) == (node_id, key));
        known.map(|(_, known)| known.incarnation)
    }

    /// A node without a cluster joins that of the peer which calls it, durably before it answers.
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
