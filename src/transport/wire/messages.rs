//! The messages between nodes. Encoded with postcard; fields and variants are only ever added at the
//! end, and the ALPN's number grows when that is not enough.

use std::net::SocketAddr;

use aspen_membership::bootstrap::founding::{FoundingRefusal, FoundingView};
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

/// The names that a node accepts. The handshake picks the first one that the caller offers too.
pub(crate) fn accepted_alpns() -> Vec<Vec<u8>> {
    let aliases = PROTOCOLS.iter().filter_map(|protocol| protocol.alias);
    PROTOCOLS.iter().map(|protocol| protocol.name).chain(aliases).map(<[u8]>::to_vec).collect()
}

/// The name of a connection's protocol, also if the connection uses its alias.
pub(crate) fn protocol_of(connection: &Connection) -> &[u8] {
    Protocol::named(connection.alpn()).map_or(connection.alpn(), |protocol| protocol.name)
}

/// Whether the other side knows the protocol only under the number 1.
pub(crate) fn uses_alias(connection: &Connection) -> bool {
    protocol_of(connection) != connection.alpn()
}

/// Connects for a protocol, and offers its alias too.
pub(crate) async fn connect(
    endpoint: &Endpoint,
    addr: EndpointAddr,
    alpn: &[u8],
) -> Result<Connection, ConnectError> {
    connect_with(endpoint, addr, alpn, ConnectOptions::new()).await
}

/// The same, with other options than the endpoint's.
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
    /// Who calls whom.
    #[rpc(tx = oneshot::Sender<Result<Welcome, Refusal>>)]
    Hello(Hello),
}

/// Who calls whom, in which cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The caller.
    pub node_id: NodeId,
    /// Whom it believes to call.
    pub target: NodeId,
    /// The caller's cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The caller's key and addresses of the moment.
    pub info: NodeInfo,
    /// The caller's process, and its data directory.
    pub process: Process,
    /// The numbers of its last starts, the newest first.
    #[serde(deserialize_with = "or_empty")]
    pub boots: Vec<u64>,
    /// What it holds.
    #[serde(deserialize_with = "or_empty")]
    pub testimony: Option<Testimony>,
}

/// The answer of a node that lets the caller in.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The answering node.
    pub node_id: NodeId,
    /// Its cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// Its key and addresses of the moment.
    pub info: NodeInfo,
    /// Its process, and its data directory.
    pub process: Process,
    /// The numbers of its last starts, the newest first.
    #[serde(deserialize_with = "or_empty")]
    pub boots: Vec<u64>,
    /// What it holds, and what it makes of the caller.
    #[serde(deserialize_with = "or_empty")]
    pub testimony: Option<Testimony>,
}

/// Reads a field at the end of a message, which earlier programs do not send.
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
    /// The histories of the two nodes keep them apart. Only a node that supports cluster version 5 is sent this.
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
    /// A question whether a vote would be granted.
    #[rpc(tx = oneshot::Sender<Result<VoteReply, String>>)]
    PreVote(CastPreVote),
    /// The leader hands over.
    #[rpc(tx = oneshot::Sender<Result<TransferReply, String>>)]
    TransferLeader(HandOver),
    /// A request that only the leader can serve. Only members without a control actor send it.
    #[rpc(tx = oneshot::Sender<ForwardAnswer>)]
    Forward(Forwarded),
    /// Who belongs to the cluster.
    #[rpc(tx = oneshot::Sender<Members>)]
    Members(AskMembers),
    /// A stream of requests that only the leader can serve, each answered when it is served.
    #[rpc(tx = mpsc::Sender<Numbered<ForwardAnswer>>, rx = mpsc::Receiver<Numbered<ForwardRequest>>)]
    ForwardMany(ForwardStream),
    /// How a node stands to founding a cluster.
    #[rpc(tx = oneshot::Sender<FoundingView>)]
    AskFounding(AskFounding),
    /// A founding to agree to.
    #[rpc(tx = oneshot::Sender<Result<(), FoundingRefusal>>)]
    AgreeToFounding(AgreeToFounding),
    /// A new node that is to be told who belongs to the cluster. The answer is whether it was.
    #[rpc(tx = oneshot::Sender<bool>)]
    VouchTo(VouchTo),
    /// Who belongs to the cluster, told to a new node.
    #[rpc(tx = oneshot::Sender<()>)]
    TellMembers(TellMembers),
    /// How far a member has got on disk. The answer is the furthest that it has said.
    #[rpc(tx = oneshot::Sender<DurablePosition>)]
    TellReached(TellReached),
    /// The address under which the caller sees the callee.
    #[rpc(tx = oneshot::Sender<()>)]
    TellObserved(TellObserved),
    /// The callee's voucher for its membership, and those that it keeps.
    #[rpc(tx = oneshot::Sender<Vec<Voucher>>)]
    Vouchers(AskVouchers),
    /// Whether the callee's log has the caller's entries. It needs cluster version 5.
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
    /// The leader's view, with a heartbeat. Releases up to 0.1.3 ignore it. Its absence takes no byte.
    #[serde(deserialize_with = "or_empty", skip_serializing_if = "Option::is_none")]
    pub view: Option<Box<LeaderView>>,
}

/// A request for a vote.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CastVote(pub VoteRequest);

/// A question whether a vote would be granted.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CastPreVote(pub VoteRequest);

/// The leader hands over.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HandOver(pub TransferRequest);

/// A request that only the leader can serve.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forwarded(pub ForwardRequest);

/// Opens a stream of forwarded requests.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForwardStream;

/// What the leader says to a forwarded request.
pub(crate) type ForwardAnswer = Result<ForwardReply, ClusterError>;

/// A question who belongs to the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskMembers;

/// The entries of a follower, for its leader to compare.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Compare(pub Question);

/// A request for vouchers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskVouchers;

/// A question how a node stands to founding a cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskFounding;

/// A founding to agree to.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AgreeToFounding(pub Founding);

/// A new node that is to be told who belongs to the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VouchTo(pub Peer);

/// Who belongs to the cluster, told to a new node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TellMembers(pub Members);

/// How far a member has got on disk.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TellReached {
    /// The process that says so.
    pub boot: u64,
    /// Its last committed entry and its vote.
    pub reached: DurablePosition,
}

/// The address under which the caller sees the callee.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TellObserved(pub SocketAddr);

/// Snapshots.
#[rpc_requests(message = SnapshotRpcMessage)]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotRpcProtocol {
    /// A whole snapshot, in pieces.
    #[rpc(tx = oneshot::Sender<SnapshotReply>, rx = mpsc::Receiver<Bytes>)]
    Install(InstallSnapshot),
    /// A snapshot, from the offset that the receiver names. Release 7a7473f drops this stream.
    #[rpc(tx = mpsc::Sender<OfferAnswer>, rx = mpsc::Receiver<Bytes>)]
    Offer(OfferSnapshot),
    /// The same while the snapshot is being written. An empty piece marks its end. Release d3cc058 drops this stream, and so
    /// does a receiver that needs the exact length to know whether it has the space.
    #[rpc(tx = mpsc::Sender<OfferAnswer>, rx = mpsc::Receiver<Bytes>)]
    OfferGrowing(OfferGrowing),
}

/// A snapshot that is being written. Its `len` is an upper limit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OfferGrowing(pub InstallSnapshot);

/// A snapshot of which the receiver may have a part already.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OfferSnapshot {
    /// What it holds, and its whole length.
    pub header: InstallSnapshot,
    /// The checksum of its chunks.
    pub checksum: u32,
}

/// What the receiver of an offer says.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OfferAnswer {
    /// It has the bytes before this offset, and waits for the rest.
    SendFrom(u64),
    /// Its last word: the snapshot is installed, or why it is not.
    Ended(SnapshotReply),
}

/// What comes before the pieces of a snapshot.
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

/// The code that a connection is closed with which is to be opened again.
pub(crate) const DIAL_AGAIN: u32 = 409;

/// Addresses of one node that others remember.
pub const PEER_ADDRESSES_MAX_COUNT: usize = 16;
