//! The messages between nodes. Encoded with postcard; fields and variants are only ever added at the
//! end, and the ALPN's number grows when that is not enough.

use std::net::SocketAddr;

use aspen_membership::bootstrap::founding::{BootstrapRefusal, BootstrapView};
use aspen_membership::lineage::comparison::{Question, Reply};
use aspen_membership::lineage::testimony::Testimony;
use aspen_membership::members::Members;
use aspen_model::{ClusterError, ClusterId, ClusterVersion, Founding, LeaderView, NodeId, NodeInfo, Peer};
use aspen_raft::forward::{ForwardReply, ForwardRequest};
use aspen_store::metadata::rollback::{DurablePosition, Process};
use aspen_store::metadata::vouchers::Voucher;
use aspen_store::types::{SnapshotMeta, Vote};
use bytes::Bytes;
use iroh::endpoint::{ConnectError, ConnectOptions, Connection};
use iroh::{Endpoint, EndpointAddr};
use irpc::channel::{mpsc, oneshot};
use irpc::rpc_requests;
use serde::{Deserialize, Serialize};

use super::mux::Numbered;
pub(crate) use super::protocols::{
    ALPN_ACTOR, ALPN_AGENT, ALPN_APPLY, ALPN_CLIENT, ALPN_JOIN, ALPN_NAME, ALPN_RAFT, ALPN_RECOVERY,
    ALPN_SNAPSHOT, ALPN_VOUCHER,
};
use super::protocols::{PROTOCOLS, Protocol};
use super::raft::{
    AppendReply, AppendRequest, SnapshotReply, TransferReply, TransferRequest, VoteReply, VoteRequest,
};

/// Returns the ALPNs that a node accepts. The handshake picks the first one that the caller offers too.
pub(crate) fn accepted_alpns() -> Vec<Vec<u8>> {
    let aliases = PROTOCOLS.iter().filter_map(|protocol| protocol.alias);
    PROTOCOLS.iter().map(|protocol| protocol.name).chain(aliases).map(<[u8]>::to_vec).collect()
}

/// Returns the current ALPN of a connection's protocol, even if the connection was made with the older ALPN that is its alias.
pub(crate) fn protocol_of(connection: &Connection) -> &[u8] {
    Protocol::named(connection.alpn()).map_or(connection.alpn(), |protocol| protocol.name)
}

/// Whether the connection uses its protocol's alias, which means that the peer knows only version 1 of the protocol.
pub(crate) fn uses_alias(connection: &Connection) -> bool {
    protocol_of(connection) != connection.alpn()
}

/// Connects with the protocol `alpn`. Also offers that protocol's older ALPN, its alias, for a peer that knows only that one.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    addr: EndpointAddr,
    alpn: &[u8],
) -> Result<Connection, ConnectError> {
    connect_with(endpoint, addr, alpn, ConnectOptions::new()).await
}

/// Like `connect`, but with options that replace those of the endpoint.
pub(crate) async fn connect_with(
    endpoint: &Endpoint,
    addr: EndpointAddr,
    alpn: &[u8],
    options: ConnectOptions,
) -> Result<Connection, ConnectError> {
    let alias = Protocol::named(alpn).and_then(|protocol| protocol.alias).map(<[u8]>::to_vec);
    let options = options.with_additional_alpns(Vec::from_iter(alias));
    Ok(endpoint.connect_with_opts(addr, alpn, options).await?.await?)
}

/// The first request on every connection.
#[rpc_requests(message = HelloMessage)]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HelloProtocol {
    /// Introduces the caller.
    #[rpc(tx = oneshot::Sender<Result<Welcome, Refusal>>)]
    Hello(Hello),
}

/// The caller's introduction: which node it is, which node it calls, and in which cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The caller.
    pub node_id: NodeId,
    /// The node that the caller means to reach.
    pub target: NodeId,
    /// The caller's cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The caller's key and current addresses.
    pub info: NodeInfo,
    /// The caller's process, and its data directory.
    pub process: Process,
    /// The boot numbers of the caller's last starts, the newest first.
    #[serde(deserialize_with = "or_empty")]
    pub boots: Vec<u64>,
    /// The caller's report of how far its log goes, whether it votes and serves, and which nodes it knows to have started on a
    /// rolled-back data directory.
    #[serde(deserialize_with = "or_empty")]
    pub testimony: Option<Testimony>,
}

/// The answer of a node that accepts the caller's hello.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The answering node.
    pub node_id: NodeId,
    /// Its cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The answering node's key and current addresses.
    pub info: NodeInfo,
    /// Its process, and its data directory.
    pub process: Process,
    /// The boot numbers of its last starts, the newest first.
    #[serde(deserialize_with = "or_empty")]
    pub boots: Vec<u64>,
    /// The answering node's report of how far its log goes and whether it votes and serves, with its response to the caller's report.
    #[serde(deserialize_with = "or_empty")]
    pub testimony: Option<Testimony>,
}

/// Reads a field at the end of a message, or returns its default, because earlier releases do not send the field.
#[expect(clippy::unnecessary_wraps, reason = "serde asks for a result")]
pub(crate) fn or_empty<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// Why a hello was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum Refusal {
    #[error("this is node {own}, not node {asked}")]
    NotMe { own: NodeId, asked: NodeId },
    #[error("the caller's key belongs to node {known}, but it calls itself node {claimed}")]
    NotYou { known: NodeId, claimed: NodeId },
    #[error("this node belongs to cluster {own}, the caller to cluster {theirs}")]
    OtherCluster { own: ClusterId, theirs: ClusterId },
    #[error("the caller's key is not known here")]
    Unknown,
    #[error("this node could not store the cluster ID: {0}")]
    NotNoted(String),
    #[error("stale connections of the caller were still open, and are closed now")]
    Restarted,
    #[error("this node belongs to no cluster yet, the caller looks for cluster {0}")]
    NoCluster(ClusterId),
    #[error(
        "node {node_id} has a different data directory than the cluster recorded: its votes and acknowledged writes are lost, so it must not return under this ID. Unless it gets a new one by itself, remove it (`aspen member remove {node_id}`), move its data directory aside, and join it again (`aspen ticket new`, then `aspen-node --join TICKET`)"
    )]
    OtherIncarnation { node_id: NodeId },
    #[error(
        "the data directory of node {node_id} was rolled back: to a snapshot of its machine, to an old copy, or to a copy of one that another process runs on. Its later votes and acknowledged writes are lost, so it must not return under this ID. Unless it gets a new one by itself, remove it (`aspen member remove {node_id}`), move its data directory aside, and join it again (`aspen ticket new`, then `aspen-node --join TICKET`)"
    )]
    RolledBack { node_id: NodeId },
    #[error(
        "the cluster has version {version}, and the binary of node {node_id} supports versions up to {supports}: it could not apply all log entries. Install the build that the other members run on node {node_id}, and it continues where it stopped"
    )]
    TooOld { node_id: NodeId, version: ClusterVersion, supports: ClusterVersion },
    /// The histories of the two nodes are incompatible. This is sent only to a node that supports cluster version 5.
    #[error("{0}")]
    Apart(String),
}

/// Raft's messages, and what followers forward.
#[rpc_requests(message = RaftRpcMessage)]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftRpcProtocol {
    /// A stream of append-entries, answered in order.
    #[rpc(tx = mpsc::Sender<AppendReply>, rx = mpsc::Receiver<Append>)]
    Append(AppendStream),
    /// A request for a vote.
    #[rpc(tx = oneshot::Sender<Result<VoteReply, String>>)]
    Vote(CastVote),
    /// Asks whether a vote would be granted.
    #[rpc(tx = oneshot::Sender<Result<VoteReply, String>>)]
    PreVote(CastPreVote),
    /// The leader transfers its leadership.
    #[rpc(tx = oneshot::Sender<Result<TransferReply, String>>)]
    TransferLeader(TransferLeadership),
    /// A request that only the leader can serve. Only members without a control actor send it.
    #[rpc(tx = oneshot::Sender<ForwardAnswer>)]
    Forward(Forwarded),
    /// Asks for the cluster's membership.
    #[rpc(tx = oneshot::Sender<Members>)]
    Members(AskMembers),
    /// A stream of requests that only the leader can serve, each answered when it is served.
    #[rpc(tx = mpsc::Sender<Numbered<ForwardAnswer>>, rx = mpsc::Receiver<Numbered<ForwardRequest>>)]
    ForwardMany(ForwardStream),
    /// Asks for the callee's state in a static bootstrap.
    #[rpc(tx = oneshot::Sender<BootstrapView>)]
    AskBootstrap(AskBootstrap),
    /// Asks the callee to agree to a static bootstrap.
    #[rpc(tx = oneshot::Sender<Result<(), BootstrapRefusal>>)]
    AgreeToBootstrap(AgreeToBootstrap),
    /// Asks the callee to send the membership to a new node. The answer is whether that succeeded.
    #[rpc(tx = oneshot::Sender<bool>)]
    GossipTo(GossipTo),
    /// Sends the membership to a new node.
    #[rpc(tx = oneshot::Sender<()>)]
    ReportMembers(ReportMembers),
    /// Reports the caller's last committed entry and its vote, by which the callee can later detect a rollback of the caller's
    /// data. The answer is the furthest such position that the caller has ever reported.
    #[rpc(tx = oneshot::Sender<DurablePosition>)]
    ReportDurablePosition(ReportDurablePosition),
    /// The address under which the caller sees the callee.
    #[rpc(tx = oneshot::Sender<()>)]
    ReportObservedAddress(ReportObservedAddress),
    /// Asks for vouchers, which are signed memberships: the one that the callee signs for its own membership, and those that it
    /// has stored from other members.
    #[rpc(tx = oneshot::Sender<Vec<Voucher>>)]
    Vouchers(AskVouchers),
    /// Asks whether the callee's log has the caller's entries. It needs cluster version 5.
    #[rpc(tx = oneshot::Sender<Option<Reply>>)]
    Compare(Compare),
}

/// Opens a stream of append-entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendStream;

/// Entries or a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    /// Raft's request.
    pub request: AppendRequest,
    /// Facts about the cluster that only the leader knows, which a heartbeat may carry. Releases up to 0.1.3 ignore this field.
    /// `None` is encoded as no bytes at all.
    #[serde(deserialize_with = "or_empty", skip_serializing_if = "Option::is_none")]
    pub view: Option<Box<LeaderView>>,
}

/// A request for a vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CastVote(pub VoteRequest);

/// Asks whether a vote would be granted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CastPreVote(pub VoteRequest);

/// The leader transfers its leadership.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferLeadership(pub TransferRequest);

/// A request that only the leader can serve.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forwarded(pub ForwardRequest);

/// Opens a stream of forwarded requests.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardStream;

/// The leader's answer to a forwarded request.
pub(crate) type ForwardAnswer = Result<ForwardReply, ClusterError>;

/// Asks for the cluster's membership.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskMembers;

/// A follower's request that its leader check whether the leader's log has these entries of the follower.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Compare(pub Question);

/// A request for vouchers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskVouchers;

/// Asks for a node's state in a static bootstrap.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskBootstrap;

/// Asks a node to agree to a static bootstrap.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AgreeToBootstrap(pub Founding);

/// Asks a member to send the membership to this new node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GossipTo(pub Peer);

/// The cluster's membership, as it is sent to a new node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportMembers(pub Members);

/// A member's report of its durable position.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportDurablePosition {
    /// The boot number of the reporting process.
    pub boot: u64,
    /// Its last committed entry and its vote.
    pub reached: DurablePosition,
}

/// The address under which the caller sees the callee.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportObservedAddress(pub SocketAddr);

/// Snapshots.
#[rpc_requests(message = SnapshotRpcMessage)]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotRpcProtocol {
    /// A complete snapshot, in chunks.
    #[rpc(tx = oneshot::Sender<SnapshotReply>, rx = mpsc::Receiver<Bytes>)]
    Install(InstallSnapshot),
    /// Offers a snapshot, and sends it from the offset that the receiver names. Release 0.1.1 drops this stream without an answer.
    #[rpc(tx = mpsc::Sender<OfferAnswer>, rx = mpsc::Receiver<Bytes>)]
    Offer(OfferSnapshot),
    /// Offers a snapshot that is still being written. An empty chunk marks its end. Release 0.1.3 drops this stream without an
    /// answer. So does a receiver that needs the exact length to know whether it has enough disk space.
    #[rpc(tx = mpsc::Sender<OfferAnswer>, rx = mpsc::Receiver<Bytes>)]
    OfferGrowing(OfferGrowing),
}

/// A snapshot that is being written. Its `len` is an upper limit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OfferGrowing(pub InstallSnapshot);

/// A snapshot of which the receiver may have a part already.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OfferSnapshot {
    /// The snapshot's metadata and total length.
    pub header: InstallSnapshot,
    /// The checksum of its chunks.
    pub checksum: u32,
}

/// The answers of the receiver of an offer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OfferAnswer {
    /// It has the bytes before this offset, and waits for the rest.
    SendFrom(u64),
    /// The final answer: the snapshot is installed, or why it is not.
    Ended(SnapshotReply),
}

/// The header that precedes the chunks of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstallSnapshot {
    /// The leader's vote.
    pub vote: Vote,
    /// What the snapshot holds.
    pub meta: SnapshotMeta,
    /// How many bytes follow.
    pub len: u64,
}

/// The code that a refused connection is closed with.
pub const REFUSED: u32 = 403;

/// The code that closes a connection that the peer should dial again.
pub(crate) const DIAL_AGAIN: u32 = 409;

/// The most addresses of one node that others remember.
pub const PEER_ADDRESSES_MAX_COUNT: usize = 16;
