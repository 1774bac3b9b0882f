//! Changes of the membership.

use std::collections::BTreeSet;

use aspen_model::{JoinRefusal, Joiner, NodeId, PublicKey, SecretHash, TicketId};
use serde::{Deserialize, Serialize};

/// A change of the members and of the voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipChange {
    /// The voters afterwards. If absent, the voters stay, except those that are removed.
    pub voters: Option<BTreeSet<NodeId>>,
    /// Members that leave the cluster.
    pub remove: BTreeSet<NodeId>,
    /// Makes the change even if too few of the new voters respond.
    pub force: bool,
}

impl From<MembershipChange> for aspen_model::MembershipChange {
    fn from(MembershipChange { voters, remove, force }: MembershipChange) -> Self {
        Self { voters, remove, force, ..Self::default() }
    }
}

/// An admission, which only a leader may write. It exists so that a `match` on a command compiles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberOp {
    IssueTicket { hash: SecretHash, now_ms: u64, expires_at_ms: u64, uses: u32 },
    Redeem { hash: SecretHash, now_ms: u64, joiner: Joiner },
    NoteIncarnations { members: Vec<(NodeId, PublicKey, u64)> },
    RevokeTicket { id: TicketId },
}

/// The result of a [`MemberOp`], which no client receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberOpResult {
    Done,
    Admitted { node_id: NodeId },
    Refused(JoinRefusal),
}
