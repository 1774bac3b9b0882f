//! Types for admitting nodes to the cluster: join tickets, the requests that issue and redeem them, and the
//! records of admitted nodes. An incarnation, in these types, is the random number that identifies a node's
//! data directory.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::HEXLOWER_PERMISSIVE;
use serde::{Deserialize, Serialize};

use super::{
    Admission, ClusterId, ClusterVersion, DepartureChange, ListedRedemption, MemberRecord, MemberRecords,
    NodeId, NodeInfo, PublicKey, TicketIssue, TicketRedemption, TicketRevocation, VersionRaise, admission,
};

/// The hash of a ticket's secret. The cluster stores only this hash, never the secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SecretHash(pub [u8; 32]);

impl SecretHash {
    /// Converts a bytes field of a request into a hash. The request must have been built by the leader, which
    /// always writes the full hash.
    ///
    /// # Panics
    ///
    /// If the field does not have 32 bytes.
    pub fn of_message(bytes: &[u8]) -> Self {
        Self(bytes.try_into().expect("a leader writes the whole hash"))
    }
}

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash")
    }
}

/// Identifies a ticket by the first bytes of its secret's hash, which do not reveal the secret. Printed as 16
/// hex digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TicketId([u8; 8]);

impl TicketId {
    /// The id of the ticket whose secret has this hash.
    pub fn of(hash: &SecretHash) -> Self {
        Self(*hash.0.first_chunk().expect("a hash has 32 bytes"))
    }

    /// Converts a bytes field of a request into a ticket ID. The request must have been built by the leader,
    /// which always writes the full ID.
    ///
    /// # Panics
    ///
    /// If the field does not have 8 bytes.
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

/// The error for a string that is not a ticket ID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a ticket ID: an ID has 16 hex digits, and `aspen ticket list` shows them")]
pub struct ParseTicketIdError;

impl FromStr for TicketId {
    type Err = ParseTicketIdError;

    // The error does not quote the input, which may be a complete ticket and so a secret.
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

/// A ticket with which nodes can still join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutstandingTicket {
    /// Its id.
    pub id: TicketId,
    /// When it expires, in milliseconds of the Unix epoch.
    pub expires_at_ms: u64,
    /// How many more nodes may join with it.
    pub uses_left: u32,
}

/// A node that joins with a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joiner {
    /// The joining node's public key, with which its connection was authenticated.
    pub public_key: PublicKey,
    /// The random number that identifies the joining node's data directory. It is generated when the
    /// directory is created.
    pub incarnation: u64,
    /// Whether the joining node should be promoted to a voter once it has caught up.
    pub wants_vote: bool,
    /// The newest cluster version that the joining node's build supports.
    pub supports: ClusterVersion,
}

impl Admission {
    /// Builds the request that issues a join ticket, whose secret has the hash `hash`. The ticket admits
    /// `uses` nodes until `expires_at_ms`, in milliseconds of the Unix epoch.
    pub fn issue(hash: &SecretHash, expires_at_ms: u64, uses: u32) -> Self {
        let secret_hash = Bytes::copy_from_slice(&hash.0);
        Self { op: Some(admission::Op::IssueTicket(TicketIssue { secret_hash, expires_at_ms, uses })) }
    }

    /// Builds the request that consumes one use of a join ticket, and assigns `joiner` a node ID.
    pub fn redeem(hash: &SecretHash, joiner: &Joiner) -> Self {
        Self { op: Some(admission::Op::RedeemTicket(Self::redemption(hash, joiner))) }
    }

    /// Builds the request that consumes one use of a join ticket, and assigns `joiner` the given node ID.
    /// That ID must never have been used. If another node has taken it by the time the request is applied,
    /// the joiner instead gets the ID after the highest one so far.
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

    /// Builds the request that revokes the join ticket with this ID.
    pub fn revoke(id: TicketId) -> Self {
        Self { op: Some(admission::Op::RevokeTicket(TicketRevocation { id: Bytes::copy_from_slice(&id.0) })) }
    }

    /// Builds the request that records each member's incarnation (its data directory's random ID), and the
    /// cluster version that its build supports.
    pub fn record(members: Vec<MemberRecord>) -> Self {
        Self { op: Some(admission::Op::RecordMembers(MemberRecords { members })) }
    }

    /// Builds the request that raises the cluster version. The version is not raised if a member does not
    /// support the new one.
    pub fn raise_version(ClusterVersion(version): ClusterVersion) -> Self {
        Self { op: Some(admission::Op::RaiseVersion(VersionRaise { version })) }
    }

    /// Builds the request that records that the member `node_id` is to be removed, or replaced by
    /// `successor`. The successor need not be a member yet. The request overwrites any earlier such record
    /// for the member. It has no effect if `node_id` is not a member.
    pub fn depart(node_id: NodeId, successor: Option<NodeId>) -> Self {
        let change =
            DepartureChange { node_id: node_id.0, successor: successor.map(|id| id.0), stays: false };
        Self { op: Some(admission::Op::ChangeDeparture(change)) }
    }

    /// Builds the request that cancels a member's recorded removal or replacement, if there is one.
    pub fn stay(node_id: NodeId) -> Self {
        let change = DepartureChange { node_id: node_id.0, successor: None, stays: true };
        Self { op: Some(admission::Op::ChangeDeparture(change)) }
    }
}

/// Why the cluster refuses a node that tries to join.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JoinRefusal {
    /// The cluster knows no ticket with this secret.
    #[error("unknown ticket: this cluster never issued it, or it expired long ago")]
    UnknownTicket,
    /// The ticket has expired.
    #[error("the ticket expired {} ago", crate::duration::human_ms(*ago_ms))]
    Expired {
        /// How long ago.
        ago_ms: u64,
    },
    /// Other nodes have consumed all uses of the ticket.
    #[error("the ticket is used up: it has admitted as many nodes as it was issued for")]
    UsedUp,
    /// The joining node's public key already belongs to a member.
    #[error(
        "the node's key already belongs to node {node_id}, which has a different data directory or joined in another way"
    )]
    AlreadyMember {
        /// The member that already has the key.
        node_id: NodeId,
    },
    /// The ticket is for another cluster.
    #[error("the ticket is for cluster {given}, but this node belongs to {}", cluster_name(*.own))]
    OtherCluster {
        /// The cluster that the ticket is for.
        given: ClusterId,
        /// The cluster of the answering node, if it has one.
        own: Option<ClusterId>,
    },
    /// The cluster has reached its limit of unexpired tickets.
    #[error("the cluster has reached its limit of {max} unexpired tickets")]
    TooManyTickets {
        /// The limit.
        max: usize,
    },
    /// No node ID is left to assign, because an operator has already given a node the highest possible ID.
    #[error("no node ID is left: the highest possible ID has already been used")]
    NoIdLeft,
    /// The cluster has reached its limit of admitted nodes.
    #[error("the cluster has reached its limit of {max} admitted nodes")]
    TooManyNodes {
        /// The limit.
        max: usize,
    },
    /// The node's build does not support the cluster's version, or the one that the members require of peers.
    #[error(
        "the cluster needs version {version}, but the new node's build supports only versions up to {supports}"
    )]
    TooOld {
        /// The cluster version that the joining node must support.
        version: ClusterVersion,
        /// The newest cluster version that the joining node supports.
        supports: ClusterVersion,
    },
}

fn cluster_name(id: Option<ClusterId>) -> String {
    id.map_or_else(|| "no cluster".to_owned(), |id| format!("cluster {id}"))
}

impl JoinRefusal {
    /// Returns advice for the operator on how to resolve this refusal.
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

/// The cluster's record of a node that it has admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admitted {
    /// The admitted node's public key.
    pub public_key: PublicKey,
    /// The random number that identifies the admitted node's data directory, in which its Raft vote is
    /// stored.
    pub incarnation: u64,
    /// How many times the node had started on its data directory when it reported the version in `supports`.
    pub starts: u64,
    /// The newest cluster version that the admitted node's build supports.
    pub supports: ClusterVersion,
    /// Whether the admitted node should be promoted to a voter once it has caught up.
    pub wants_vote: bool,
    /// Whether the admitted node has become a member. If it never does, this record expires.
    pub is_member: bool,
    /// The hash of the secret of the join ticket that the node used, if it used one.
    pub ticket: Option<SecretHash>,
    /// When the node redeemed its join ticket, in milliseconds of the Unix epoch.
    pub since_ms: u64,
}

/// A node's request to the leader to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCall {
    /// The hash of the secret in the node's join ticket.
    pub hash: SecretHash,
    /// The joining node's public key, its data directory's ID, whether it wants to vote, and the cluster
    /// version that it supports.
    pub joiner: Joiner,
    /// The joining node's addresses, or `None` while the node cannot be reached yet. If they are present, the
    /// leader adds the node to the membership.
    pub info: Option<NodeInfo>,
}
