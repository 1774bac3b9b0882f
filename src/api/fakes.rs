//! Fakes of the components that the API's router uses, for its tests and for the fuzzer.

#![allow(clippy::unwrap_used, reason = "this is no part of a node")]
#![cfg_attr(not(test), allow(dead_code, reason = "the fuzzer needs some of it"))]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::json::{Connection, FinalizedForm, KnownPeer};
use aspen_model::status::{AgentReply, Explanation, MemberView};
use aspen_model::{
    AgentError, AgentRequest, BackupOrigin, ClusterError, ClusterId, ClusterStatus, ClusterVersion, KeyValue,
    KvError, Member, MembershipChange, MembershipChanged, NodeId, NodeInfo, NodeState, OutstandingTicket,
    Peer, PublicKey, PutResponse, RangeRequest, RangeResponse, ReadReply, Reply, Request, Revision, Role,
    SecretHash, TicketId, WriteReply, reply,
};
use aspen_raft::backend::{BackupStream, ClusterController, KeyValueStore, NodeAgents};
use aspen_store::mvcc::logged::LoggedRequest;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use tokio::sync::{Notify, OnceCell};

use crate::server::connection;
use crate::server::peer_uid::SocketOwner;
use crate::{PeerError, PeerExchange};

type OnWrite = Box<dyn Fn(Request) -> Result<Reply, KvError> + Send + Sync>;

enum Reads {
    Find(KeyValue),
    Fail(KvError),
}

/// A fake local connection from the Unix user with the ID `user`.
pub(crate) fn connection_of(user: u32) -> Arc<connection::Connection> {
    let caller = SocketOwner { user: Arc::new(OnceCell::new_with(Some(user))), ends: None };
    Arc::new(connection::Connection::new(caller, None, false))
}

/// A fake key-value store that returns the replies which a test has configured.
pub(crate) struct FakeStore {
    on_write: OnWrite,
    reads: Reads,
    hangs: bool,
    yields: bool,
    /// Notified when a call to the store begins, even if that call then hangs.
    pub(crate) started: Arc<Notify>,
}

pub(crate) fn any_kv(key: &[u8], value: &[u8]) -> KeyValue {
    KeyValue {
        key: Bytes::from(key.to_vec()),
        value: Bytes::from(value.to_vec()),
        create_revision: 1,
        mod_revision: 2,
        version: 2,
        lease: 0,
    }
}

impl Default for FakeStore {
    fn default() -> Self {
        Self::writing(|_| {
            let outcome = Some(reply::Outcome::Put(PutResponse::default()));
            Ok(Reply { revision: 7, replayed: false, outcome })
        })
    }
}

impl FakeStore {
    pub(crate) fn writing(
        on_write: impl Fn(Request) -> Result<Reply, KvError> + Send + Sync + 'static,
    ) -> Self {
        let reads = Reads::Find(any_kv(b"a", b"1"));
        Self { on_write: Box::new(on_write), reads, hangs: false, yields: false, started: Arc::default() }
    }

    pub(crate) fn reading(kv: KeyValue) -> Self {
        Self { reads: Reads::Find(kv), ..Self::default() }
    }

    pub(crate) fn failing(error: KvError) -> Self {
        let reads = Reads::Fail(error.clone());
        Self { reads, ..Self::writing(move |_| Err(error.clone())) }
    }

    pub(crate) fn panicking() -> Self {
        Self::writing(|_| panic!("the store panics for a test"))
    }

    pub(crate) fn hanging() -> Self {
        Self { hangs: true, ..Self::default() }
    }

    /// A store whose calls yield once, and so complete only when they are polled a second time.
    pub(crate) fn yielding() -> Self {
        Self { yields: true, ..Self::default() }
    }

    async fn begin(&self) {
        self.started.notify_one();
        if self.hangs {
            std::future::pending::<()>().await;
        }
        if self.yields {
            tokio::task::yield_now().await;
        }
    }
}

impl KeyValueStore for FakeStore {
    fn write(&self, logged: LoggedRequest) -> BoxFuture<'_, Result<WriteReply, KvError>> {
        Box::pin(async move {
            self.begin().await;
            (self.on_write)(logged.request).map(WriteReply::from)
        })
    }

    fn read(&self, _: RangeRequest) -> BoxFuture<'_, Result<ReadReply, KvError>> {
        Box::pin(async move {
            self.begin().await;
            match &self.reads {
                Reads::Find(kv) => {
                    let range = RangeResponse { kvs: vec![kv.clone()], ..RangeResponse::default() };
                    Ok(ReadReply::new(Revision(7), range, None, Default::default()))
                }
                Reads::Fail(error) => Err(error.clone()),
            }
        })
    }

    fn backup(&self, origin: BackupOrigin, _: u32) -> BoxFuture<'_, Result<BackupStream, KvError>> {
        Box::pin(async move {
            self.begin().await;
            match &self.reads {
                Reads::Find(kv) => {
                    let text = format!("{} of node {}", kv.mod_revision, origin.node_id);
                    let pieces = [Ok(Bytes::from(text)), Err(std::io::Error::other("the disk is gone"))];
                    Ok(futures::stream::iter(pieces).boxed())
                }
                Reads::Fail(error) => Err(error.clone()),
            }
        })
    }
}

/// A fake cluster as seen from node 1. `serving` creates one in which node 1 is the leader and node 2 is a
/// learner.
pub(crate) struct FakeCluster(pub(crate) Mutex<ClusterStatus>);

pub(crate) fn status(state: NodeState) -> ClusterStatus {
    let member = |node_id, role, address: &str| {
        let mut member = Member::default();
        member.node_id = NodeId(node_id);
        member.role = role;
        member.public_key = Some(PublicKey::default());
        member.addresses = vec![address.parse().unwrap()];
        member.supports_version = Some(ClusterVersion::FIRST);
        member
    };
    let mut status = ClusterStatus::default();
    status.node_id = NodeId(1);
    status.cluster_id = Some(ClusterId::random());
    status.cluster_version = Some(ClusterVersion::FIRST);
    status.state = state;
    status.set_explanation(Explanation::new("a sentence".to_owned()));
    status.role = Role::Leader;
    status.term = 1;
    status.leader = Some(NodeId(1));
    status.revision = Revision(7);
    status.last_log_index = Some(9);
    status.committed_index = Some(9);
    status.applied_index = Some(9);
    status.members =
        vec![member(1, Role::Leader, "127.0.0.1:4701"), member(2, Role::Learner, "127.0.0.1:4702")];
    status
}

impl FakeCluster {
    pub(crate) fn serving() -> Self {
        Self(status(NodeState::Serving).into())
    }
}

impl ClusterController for FakeCluster {
    fn init(&self) -> BoxFuture<'_, Result<ClusterStatus, ClusterError>> {
        Box::pin(async move { Err(ClusterError::AlreadyInitialized { node_id: NodeId(1) }) })
    }

    fn add_learner(&self, peer: Peer) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>> {
        Box::pin(async move {
            let learners = BTreeSet::from([peer.node_id]);
            Ok(MembershipChanged { voters: BTreeSet::from([NodeId(1)]), learners, log_index: 11 })
        })
    }

    fn issue_ticket(&self, _: SecretHash, ttl_ms: u64, _: u32) -> BoxFuture<'_, Result<u64, ClusterError>> {
        Box::pin(async move { Ok(ttl_ms) })
    }

    fn tickets(&self) -> BoxFuture<'_, Result<Vec<OutstandingTicket>, ClusterError>> {
        Box::pin(
            async move { Ok(vec![OutstandingTicket { id: ticket_id(), expires_at_ms: 7, uses_left: 2 }]) },
        )
    }

    fn revoke_ticket(&self, id: TicketId) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(
            async move { if id == ticket_id() { Ok(()) } else { Err(ClusterError::UnknownTicket { id }) } },
        )
    }

    fn replace(&self, old: NodeId, _: Peer) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>> {
        Box::pin(async move { Err(ClusterError::UnknownNode { node_id: old }) })
    }

    fn finalize_upgrade(&self) -> BoxFuture<'_, Result<FinalizedForm, ClusterError>> {
        Box::pin(async move { Ok(FinalizedForm { cluster_version: ClusterVersion::FIRST, raised: false }) })
    }

    fn transfer_leader(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, ClusterError>> {
        Box::pin(async move { Ok(to.unwrap_or(NodeId(1))) })
    }

    fn change_membership(
        &self,
        change: MembershipChange,
    ) -> BoxFuture<'_, Result<MembershipChanged, ClusterError>> {
        Box::pin(async move {
            let voters = change.voters.unwrap_or_default();
            match voters.iter().find(|node_id| node_id.0 > 2) {
                Some(&node_id) => Err(ClusterError::UnknownNode { node_id }),
                None => Ok(MembershipChanged { voters, learners: BTreeSet::new(), log_index: 12 }),
            }
        })
    }

    fn status(&self) -> ClusterStatus {
        self.0.lock().unwrap().clone()
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.status().cluster_id
    }
}

/// The ID of the only join ticket that `FakeCluster` lists and can revoke.
fn ticket_id() -> TicketId {
    TicketId::of(&SecretHash([0xab; 32]))
}

/// A fake list of peers, whose tickets have the form `node-N`.
#[derive(Default)]
pub(crate) struct FakePeers(Mutex<Vec<Peer>>);

impl PeerExchange for FakePeers {
    fn ticket(&self) -> String {
        "node-1".to_owned()
    }

    fn known_peers(&self) -> Vec<KnownPeer> {
        let peers = self.0.lock().unwrap();
        let known = |peer: &Peer| KnownPeer {
            node_id: peer.node_id,
            public_key: peer.info.public_key,
            addresses: peer.info.addresses.clone(),
            relay_url: None,
            http_addr: None,
            connection: Connection::None,
            last_error: None,
        };
        peers.iter().map(known).collect()
    }

    fn parse_ticket(&self, ticket: &str) -> Result<Peer, PeerError> {
        let node_id = ticket.strip_prefix("node-").and_then(|id| id.parse().ok());
        node_id
            .map(|node_id| Peer { node_id, info: NodeInfo::default() })
            .ok_or_else(|| PeerError::BadTicket { reason: "it has no node id".to_owned() })
    }

    fn draw_join_ticket(&self) -> Option<(String, SecretHash)> {
        Some(("join-1".to_owned(), SecretHash([1; 32])))
    }

    fn add_peers(&self, peers: Vec<Peer>) -> BoxFuture<'_, Result<(), PeerError>> {
        Box::pin(async move {
            self.0.lock().unwrap().extend(peers);
            Ok(())
        })
    }
}

/// A fake of the members' agents, which answer administrative requests. `ask` on node 2 returns the result
/// stored in this struct, if there is one. Every other `ask` fails with `NotAMember`.
#[derive(Default)]
pub(crate) struct FakeAgents(pub(crate) Mutex<Option<Result<AgentReply, AgentError>>>);

impl NodeAgents for FakeAgents {
    fn overview(&self) -> BoxFuture<'_, Vec<MemberView>> {
        Box::pin(async move { vec![MemberView::without_report(NodeId(2), Some(7), "it is gone".to_owned())] })
    }

    fn diagnose(&self, _: Duration) -> BoxFuture<'_, Result<aspen_model::status::Diagnosis, AgentError>> {
        Box::pin(async move { Err(AgentError::UnsupportedByBackend { backend: "fake".to_owned() }) })
    }

    fn ask(&self, node_id: NodeId, _: AgentRequest) -> BoxFuture<'_, Result<AgentReply, AgentError>> {
        Box::pin(async move {
            let answer = self.0.lock().unwrap().clone().filter(|_| node_id == NodeId(2));
            answer.unwrap_or(Err(AgentError::NotAMember { node_id }))
        })
    }
}

/// A router that passes each request to `api` as if it had arrived on `connection`.
pub(crate) fn over(api: super::Api, connection: Arc<connection::Connection>) -> axum::Router {
    axum::Router::new().fallback(move |request: axum::extract::Request| api.answer(connection, request))
}
