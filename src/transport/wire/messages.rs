//! The messages between nodes, which are encoded with postcard. Add new fields and variants only at the end.
//! Any other change needs a new version number in the protocol's ALPN.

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

use super::callee_hint::CalleeHint;
use super::mux::Numbered;
use super::protocols::PROTOCOLS;
pub(crate) use super::protocols::{
    ALPN_ACTOR, ALPN_APPLY, ALPN_CLIENT, ALPN_JOIN, ALPN_NAME, ALPN_RAFT, ALPN_RECOVERY, ALPN_SNAPSHOT,
    ALPN_VOUCHER,
};
use super::raft::{
    AppendReply, AppendRequest, SnapshotReply, TransferReply, TransferRequest, VoteReply, VoteRequest,
};

/// Returns the ALPNs that a node accepts. The handshake picks the first one that the caller offers too.
pub(crate) fn accepted_alpns() -> Vec<Vec<u8>> {
    PROTOCOLS.iter().map(|protocol| protocol.name.to_vec()).collect()
}

/// Connects with the protocol `alpn`.
///
/// An endpoint that lives long enough to see its peers move must dial through its `DialGate` instead.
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
    let hint = CalleeHint::of(addr.id.as_bytes()).to_alpn();
    let options = options.with_additional_alpns(vec![hint]);
    Ok(endpoint.connect_with_opts(addr, alpn, options).await?.await?)
}

/// The first request on a connection for Raft, snapshots or the control plane.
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
    /// Identifies the caller's current run and its data directory.
    pub process: Process,
    /// The random boot numbers that identify the caller's most recent starts, newest first.
    #[serde(deserialize_with = "or_empty")]
    pub boots: Vec<u64>,
    /// The caller's report on its own state: how far its log goes, and whether it votes and serves requests.
    /// The report also lists the nodes that the caller knows to have started on an older copy of their data
    /// directory.
    #[serde(deserialize_with = "or_empty")]
    pub testimony: Option<Testimony>,
}

/// The answer of a node that accepts the caller's hello.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The answering node.
    pub node_id: NodeId,
    /// The answering node's cluster, if it belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// The answering node's key and current addresses.
    pub info: NodeInfo,
    /// Identifies the answering node's current run and its data directory.
    pub process: Process,
    /// The random boot numbers that identify the answering node's most recent starts, newest first.
    #[serde(deserialize_with = "or_empty")]
    pub boots: Vec<u64>,
    /// The answering node's report on its own state: how far its log goes, and whether it votes and serves
    /// requests. It also has the node's response to the `testimony` in the caller's hello.
    #[serde(deserialize_with = "or_empty")]
    pub testimony: Option<Testimony>,
}

/// Deserializes a field at the end of a message, and returns the field's default if that fails. A heartbeat
/// may end before its last field. So may the hello of a release that is too old, which must be decoded to be
/// refused with the reason.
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
    /// Only releases before 0.1.4 send this, so it shows that the sender is too old. It keeps the numbers of
    /// the later variants.
    #[error("the data directory of node {node_id} was rolled back")]
    RolledBack { node_id: NodeId },
    #[error(
        "the cluster has version {version}, and the binary of node {node_id} supports versions up to {supports}: it could not apply all log entries. Install the build that the other members run on node {node_id}, and it continues where it stopped"
    )]
    TooOld { node_id: NodeId, version: ClusterVersion, supports: ClusterVersion },
    /// The two nodes cannot be in one cluster, for example because their histories conflict. The receiver
    /// shows the text, and concludes nothing about its own data.
    #[error("{0}")]
    Apart(String),
}

/// The RPCs between nodes on `ALPN_RAFT`: Raft's own messages, requests that followers forward to the leader,
/// and calls for bootstrap, discovery and rollback detection.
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
    /// Forwards one request to the leader, on a stream of its own. This is used for reports on disk status,
    /// and for reads that the leader serves.
    #[rpc(tx = oneshot::Sender<ForwardAnswer>)]
    Forward(Forwarded),
    /// Asks for the cluster's membership.
    #[rpc(tx = oneshot::Sender<Members>)]
    Members(AskMembers),
    /// A stream of requests that only the leader can serve. Each answer is sent as soon as it is ready, so
    /// answers may arrive out of order.
    #[rpc(tx = mpsc::Sender<Numbered<ForwardAnswer>>, rx = mpsc::Receiver<Numbered<ForwardRequest>>)]
    ForwardMany(ForwardStream),
    /// Asks for the callee's state in a static bootstrap, which creates a cluster from the initial members in
    /// the settings.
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
    /// Reports the caller's last committed entry and its vote. The callee remembers them, so that it can
    /// later detect a rollback of the caller's data. The answer is the furthest such position that the caller
    /// has ever reported.
    #[rpc(tx = oneshot::Sender<DurablePosition>)]
    ReportDurablePosition(ReportDurablePosition),
    /// Tells the callee from which address its packets reach the caller, for NAT traversal.
    #[rpc(tx = oneshot::Sender<()>)]
    ReportObservedAddress(ReportObservedAddress),
    /// Asks for vouchers, which are signed member lists. The callee returns one that it signs for the
    /// membership in its log, plus those that it has stored from other members.
    #[rpc(tx = oneshot::Sender<Vec<Voucher>>)]
    Vouchers(AskVouchers),
    /// Asks the leader whether its log contains certain entries of the calling follower, to detect diverged
    /// logs. This requires cluster version 5.
    #[rpc(tx = oneshot::Sender<Option<Reply>>)]
    Compare(Compare),
}

/// Opens a stream of append-entries.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendStream;

/// One message on a stream of appends: log entries, or a heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Append {
    /// Raft's request.
    pub request: AppendRequest,
    /// Facts about the cluster that only the leader knows, which a heartbeat may carry. `None` is encoded as
    /// no bytes at all.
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

/// A follower's request to check for diverged logs. It asks the leader whether the leader's log contains
/// certain entries of the follower.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Compare(pub Question);

/// Asks a member for its vouchers, which are member lists that members have signed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskVouchers;

/// Asks for a node's state in a static bootstrap, which creates a cluster from the initial members in the
/// settings.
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

/// A member's report of how far its log and vote are on disk. The receiver uses it to detect a later rollback
/// of that member's data.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportDurablePosition {
    /// The random number that identifies this run of the reporting member's process.
    pub boot: u64,
    /// The reporting member's last committed entry, and its vote.
    pub reached: DurablePosition,
}

/// Tells the callee from which address its packets reach the caller, for NAT traversal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReportObservedAddress(pub SocketAddr);

/// The requests by which a leader transfers a snapshot to another node.
#[rpc_requests(message = SnapshotRpcMessage)]
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotRpcProtocol {
    /// This is never sent or served. It keeps the numbers of the later variants.
    #[rpc(tx = oneshot::Sender<SnapshotReply>, rx = mpsc::Receiver<Bytes>)]
    Install(InstallSnapshot),
    /// Offers a snapshot, and sends it from the offset that the receiver names.
    #[rpc(tx = mpsc::Sender<OfferAnswer>, rx = mpsc::Receiver<Bytes>)]
    Offer(OfferSnapshot),
    /// Offers a snapshot that is still being written. An empty chunk marks its end. The receiver drops this
    /// stream without an answer if the announced upper limit does not fit on its disk, because it then needs
    /// the exact length.
    #[rpc(tx = mpsc::Sender<OfferAnswer>, rx = mpsc::Receiver<Bytes>)]
    OfferGrowing(OfferGrowing),
}

/// The offer of a snapshot that is still being written. The header's `len` is only an upper limit on the
/// snapshot's length.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OfferGrowing(pub InstallSnapshot);

/// The offer of a finished snapshot. The receiver may already have part of it, and answers with the offset to
/// send from.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OfferSnapshot {
    /// The snapshot's metadata and total length.
    pub header: InstallSnapshot,
    /// The checksum of the snapshot's chunks.
    pub checksum: u32,
}

/// A receiver's answer to the offer of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum OfferAnswer {
    /// The receiver already has the snapshot's bytes before this offset, and asks for the rest.
    SendFrom(u64),
    /// The final answer: the snapshot is installed, or why it is not.
    Ended(SnapshotReply),
}

/// The header that precedes the chunks of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct InstallSnapshot {
    /// The leader's vote.
    pub vote: Vote,
    /// Raft's metadata of the snapshot, such as the last log entry that it covers.
    pub meta: SnapshotMeta,
    /// The snapshot's total length in bytes. In an `OfferGrowing`, it is an upper limit.
    pub len: u64,
}

/// The code that a refused connection is closed with.
pub const REFUSED: u32 = 403;

/// The QUIC close code that tells the peer to dial again.
pub(crate) const DIAL_AGAIN: u32 = 409;

/// The most addresses that a node remembers for each peer.
pub const PEER_ADDRESSES_MAX_COUNT: usize = 16;
