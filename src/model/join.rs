//! Who may come into the cluster: tickets, their redemption, and the data directories that members are
//! known by.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};

use super::{
    Admission, ClusterId, ClusterVersion, DepartureChange, ListedRedemption, MemberRecord, MemberRecords,
    NodeId, NodeInfo, PublicKey, TicketIssue, TicketRedemption, TicketRevocation, VersionRaise, admission,
};

/// Hash of a ticket's secret, all that the cluster keeps of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SecretHash(pub [u8; 32]);

impl SecretHash {
    /// The hash in a request that the leader made.
    ///
    /// # Panics
    /// If it has not 32 bytes.
    pub fn of_message(bytes: &[u8]) -> Self {
        Self(bytes.try_into().expect("a leader writes the whole hash"))
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash")
    }
}

/// Names a ticket: the first bytes of its secret's hash, from which nobody can tell the secret. Printed as 16
/// hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TicketId([u8; 8]);

impl TicketId {
    /// The id of the ticket whose secret has this hash.
    pub fn of(hash: &SecretHash) -> Self {
        Self(*hash.0.first_chunk().expect("a hash has 32 bytes"))
    }

    /// The id in a request that the leader made.
    ///
    /// # Panics
    /// If it has not 8 bytes.
    pub fn of_message(bytes: &[u8]) -> Self {
        Self(bytes.try_into().expect("a leader writes the whole id"))
    }
}

impl fmt::Display for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER_PERMISSIVE.encode(&self.0))
    }
}

impl fmt::Debug for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A string that is no ticket's id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a ticket ID: an ID has 16 hex digits, and `aspen ticket list` shows them")]
pub struct ParseTicketIdError;

impl FromStr for TicketId {
    type Err = ParseTicketIdError;

    // What was given instead is not repeated: it may be a ticket, which is a secret.
    fn from_str(s: &str) -> Result<Self, Self::Err> {
        let bytes = HEXLOWER_PERMISSIVE.decode(s.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or(ParseTicketIdError)
    }
}

impl Serialize for TicketId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for TicketId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
        } else {
            <[u8; 8]>::deserialize(deserializer).map(Self)
        }
    }
}

/// A ticket that nodes can still come in with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutstandingTicket {
    /// Its id.
    pub id: TicketId,
    /// When it expires, in milliseconds of the Unix epoch.
    pub expires_at_ms: u64,
    /// How many more nodes may come in with it.
    pub uses_left: u32,
}

/// A node that comes in with a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joiner {
    /// Its key, which its connection proves.
    pub public_key: PublicKey,
    /// Drawn when its data directory was made.
    pub incarnation: u64,
    /// Whether it is to get a vote once it has caught up.
    pub wants_vote: bool,
    /// The newest cluster version that its program supports.
    pub supports: ClusterVersion,
}

impl Admission {
    /// Takes tickets with this secret until a time, in milliseconds of the Unix epoch, from so many nodes.
    pub fn issue(hash: &SecretHash, expires_at_ms: u64, uses: u32) -> Self {
        let secret_hash = Bytes::copy_from_slice(&hash.0);
        Self { op: Some(admission::Op::IssueTicket(TicketIssue { secret_hash, expires_at_ms, uses })) }
    }

    /// Takes one use of a ticket, and allots a node id.
    pub fn redeem(hash: &SecretHash, joiner: &Joiner) -> Self {
        Self { op: Some(admission::Op::RedeemTicket(Self::redemption(hash, joiner))) }
    }

    /// The same under an ID that was never used. If another node has got it meanwhile, the next ID is assigned.
    pub fn redeem_listed(hash: &SecretHash, joiner: &Joiner, NodeId(node_id): NodeId) -> Self {
        let redemption = Some(Self::redemption(hash, joiner));
        Self { op: Some(admission::Op::RedeemListed(ListedRedemption { redemption, node_id })) }
    }

    fn redemption(hash: &SecretHash, joiner: &Joiner) -> TicketRedemption {
        let Joiner { public_key, incarnation, wants_vote, supports: ClusterVersion(supports) } = *joiner;
        let secret_hash = Bytes::copy_from_slice(&hash.0);
        let public_key = Bytes::copy_from_slice(&public_key.0);
        TicketRedemption { secret_hash, public_key, incarnation, wants_vote, supports }
    }

    /// Takes a ticket no more.
    pub fn revoke(id: TicketId) -> Self {
        Self { op: Some(admission::Op::RevokeTicket(TicketRevocation { id: Bytes::copy_from_slice(&id.0) })) }
    }

    /// Records which data directories members have, and what their programs support.
    pub fn record(members: Vec<MemberRecord>) -> Self {
        Self { op: Some(admission::Op::RecordMembers(MemberRecords { members })) }
    }

    /// Raises the cluster's version, unless a member does not support it.
    pub fn raise_version(ClusterVersion(version): ClusterVersion) -> Self {
        Self { op: Some(admission::Op::RaiseVersion(VersionRaise { version })) }
    }

    /// Records that a member is to be removed, or replaced by a `successor`, which need not be a member yet. It overwrites
    /// the member's earlier departure, and has no effect on a node that is not a member.
    pub fn depart(node_id: NodeId, successor: Option<NodeId>) -> Self {
        let change =
            DepartureChange { node_id: node_id.0, successor: successor.map(|id| id.0), stays: false };
        Self { op: Some(admission::Op::ChangeDeparture(change)) }
    }

    /// Deletes a member's departure, if it has one.
    pub fn stay(node_id: NodeId) -> Self {
        let change = DepartureChange { node_id: node_id.0, successor: None, stays: true };
        Self { op: Some(admission::Op::ChangeDeparture(change)) }
    }
}

/// Why a node does not come in.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum JoinRefusal {
    /// No such secret.
    #[error("unknown ticket: this cluster never issued it, or it expired long ago")]
    UnknownTicket,
    /// Its time is up.
    #[error("the ticket expired {} ago", crate::duration::human_ms(*ago_ms))]
    Expired {
        /// How long ago.
        ago_ms: u64,
    },
    /// It was taken by others.
    #[error("the ticket is used up: it has admitted as many nodes as it was issued for")]
    UsedUp,
    /// A member that comes in again.
    #[error(
        "the node's key already belongs to node {node_id}, which has a different data directory or joined in another way"
    )]
    AlreadyMember {
        /// The member.
        node_id: NodeId,
    },
    /// Another cluster's ticket.
    #[error("the ticket is for cluster {given}, but this node belongs to {}", cluster_name(*.own))]
    OtherCluster {
        /// The ticket's.
        given: ClusterId,
        /// The answering node's.
        own: Option<ClusterId>,
    },
    /// Too many of them.
    #[error("the cluster has reached its limit of {max} unexpired tickets")]
    TooManyTickets {
        /// The bound.
        max: usize,
    },
    /// The highest id that there is was given to a node by hand.
    #[error("no node ID is left: the highest possible ID has already been used")]
    NoIdLeft,
    /// Too many nodes.
    #[error("the cluster has reached its limit of {max} admitted nodes")]
    TooManyNodes {
        /// The bound.
        max: usize,
    },
    /// It would not understand what the cluster logs.
    #[error(
        "the cluster is at version {version}, but the new node's build supports only versions up to {supports}"
    )]
    TooOld {
        /// The cluster's.
        version: ClusterVersion,
        /// The newest that the node supports.
        supports: ClusterVersion,
    },
}

fn cluster_name(id: Option<ClusterId>) -> String {
    id.map_or_else(|| "no cluster".to_owned(), |id| format!("cluster {id}"))
}

impl JoinRefusal {
    /// What can be done about it.
    pub fn action(&self) -> &'static str {
        match self {
            Self::UnknownTicket | Self::Expired { .. } | Self::UsedUp => {
                "create a new ticket on a member: `aspen ticket new`"
            }
            Self::AlreadyMember { .. } => {
                "remove that member first (`aspen member remove ID`), then join with an empty data directory"
            }
            Self::OtherCluster { .. } => {
                "create a ticket on a member of the intended cluster: `aspen ticket new`"
            }
            Self::TooManyTickets { .. } => "wait until some expire, or create tickets with more uses",
            Self::NoIdLeft => {
                "start the node with a lower --node-id that no member has ever had, and add it with `aspen member add-learner TICKET`"
            }
            Self::TooManyNodes { .. } => {
                "remove members that no longer exist, or wait a day until admitted nodes that never joined expire"
            }
            Self::TooOld { .. } => "install the members' version of Aspen on the new node",
        }
    }
}

/// What the cluster knows of a node that it let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admitted {
    /// Its key.
    pub public_key: PublicKey,
    /// The data directory that its vote hangs on.
    pub incarnation: u64,
    /// How often it was started there when it said what it supports.
    pub starts: u64,
    /// The newest cluster version that its program supports.
    pub supports: ClusterVersion,
    /// Whether it is to get a vote once it has caught up.
    pub wants_vote: bool,
    /// Whether it has been a member. Until then it is remembered for a while only.
    pub is_member: bool,
    /// The ticket that it came in with, if it did.
    pub ticket: Option<SecretHash>,
    /// When it came in with it, in milliseconds of the Unix epoch.
    pub since_ms: u64,
}

/// A node that asks the leader to be let in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCall {
    /// The hash of its ticket's secret.
    pub hash: SecretHash,
    /// Who it is.
    pub joiner: Joiner,
    /// Where it is, once it can be reached: then it is made a member.
    pub info: Option<NodeInfo>,
}
