//! How a machine asks its cluster for a new node ID, and what the leader answers (ADR 0056).
//!
//! These types travel between nodes: fields and variants are only added at the end, and their names must stay stable.

use std::fmt;

use aspen_model::{ClusterError, ClusterId, Joiner, NodeId, Peer, SecretHash};
use aspen_store::integrity::log_lineage::Position;
use aspen_store::mvcc::machine::Machine;
use aspen_store::types::{LogId, TypeConfig};
use openraft::alias::LeaderIdOf;
use serde::{Deserialize, Serialize};

/// How long a machine may take to join. The time starts when the leader assigns it a node ID, or removes its old ID at its
/// request. The permission to join must expire, because an operator has no command to ban a machine's key while the machine is
/// not a member.
pub const RETURNS_WITHIN_MS: u64 = 24 * 60 * 60 * 1_000;

/// For a machine that has had its old ID removed in order to rejoin under a new one, returns whether it rejoins as a voter.
/// Returns `None` if it has not asked for that removal within the last `RETURNS_WITHIN_MS`.
pub fn returns_to_vote(machine: &Machine, now_ms: u64) -> Option<bool> {
    let is_recent = now_ms.saturating_sub(*machine.healed_at_ms.last()?) < RETURNS_WITHIN_MS;
    machine.returns_to_vote.filter(|_| is_recent)
}

/// Why a machine asks its cluster for a new node ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// It has no log: it is new, or was wiped.
    Empty,
    /// Its files are corrupt.
    Corrupt,
    /// Its data directory is outdated: it has no record of a process start, a vote or a committed entry that members have seen.
    RolledBack,
    /// Its data directory was written by a node with a different node key.
    NewKey,
    /// It receives no messages from a leader, so its ID may have been removed from the cluster.
    NoLeader,
    /// A member is still in contact with another process that uses this machine's node ID. The machine needs no new ID, and only
    /// asks whether it runs on a copy of that process's data directory. Releases before 0.1.5 cannot decode this variant, and do
    /// not answer.
    Disputed,
}

impl Cause {
    /// Whether a machine with this cause could be a copy of another node. That requires a data directory that was written under
    /// the machine's own key. Only such a machine is ever refused as a copy.
    pub(crate) fn may_be_copy(self) -> bool {
        matches!(self, Self::Corrupt | Self::RolledBack | Self::NoLeader | Self::Disputed)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "its data directory is empty",
            Self::Corrupt => "its data is corrupt",
            Self::RolledBack => "its data directory was rolled back",
            Self::NewKey => "it has a new key",
            Self::NoLeader => "its data directory is that of an earlier member",
            Self::Disputed => "another process may run under its ID",
        })
    }
}

/// What a machine can still read in its data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The data directory's node ID, and its incarnation: the random number that was generated with the directory.
    pub owner: Option<(NodeId, u64)>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogId>,
}

impl Held {
    /// Marks the machine as diverged: it holds writes that its cluster lacks. To signal that, the committed index is set to
    /// `u64::MAX`, so that a leader of any release finds the entry missing from its own log.
    #[must_use]
    pub fn diverged(self) -> Self {
        let unknown = LeaderIdOf::<TypeConfig> { term: 0, node_id: NodeId(0) };
        let leader_id = self.committed.map_or(unknown, |committed| committed.leader_id);
        Self { committed: Some(LogId { leader_id, index: u64::MAX }), ..self }
    }
}

/// A machine's request for a new node ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    /// The machine's key, and the incarnation (random ID) of the data directory that it will have under the new node ID.
    pub joiner: Joiner,
    /// Why the machine needs a new node ID.
    pub cause: Cause,
    /// What the machine can still read in its data directory.
    pub held: Held,
    /// The random ID of the process that sends this request. It is set only if the process still runs under the old node ID, and
    /// a member refuses it because its data directory was rolled back or copied.
    pub refused_boot: Option<u64>,
    /// Whether the machine's setting `healing` is off, so that it must not rejoin automatically after it has lost its data.
    pub forbids_healing: bool,
}

/// A request for a new node ID, as a member forwards it to the leader after checking the machine's key and hashing its secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyCall {
    /// The machine's request for a new node ID.
    pub application: Application,
    /// The hash of a random secret that the machine has generated. If the cluster admits the machine because of its key, the
    /// machine then uses that secret as its join ticket.
    pub own_secret: SecretHash,
    /// The hash of the secret of the machine's join ticket, if it has one.
    pub ticket: Option<SecretHash>,
    /// The machine's last committed entry, with the hash of its log up to that entry. It is `None` if the machine cannot read
    /// its state, or runs release 0.1.3.
    ///
    /// A running node that reports writes which its cluster lacks sends the last entry of its log instead. Release 0.1.4 ignores
    /// that entry.
    #[serde(default)]
    pub position: Option<Position>,
}

impl ApplyCall {
    /// The machine's last committed entry, which the leader's history must contain. It includes the hash if one was sent for that entry.
    pub fn committed(&self) -> Option<Position> {
        let log_id = self.application.held.committed?;
        Some(self.position.filter(|position| position.log_id == log_id).unwrap_or(log_id.into()))
    }

    /// If a running node reports writes that its cluster may lack, returns its last log entry, with the hash of the log up to
    /// that entry. Returns `None` for a machine that cannot start Raft, because such a machine may not know all its entries.
    pub fn whole_history(&self) -> Option<Position> {
        let Application { cause, held, .. } = self.application;
        let runs = matches!(cause, Cause::NoLeader | Cause::RolledBack | Cause::Disputed);
        self.position.filter(|end| runs && held == held.diverged() && end.lineage.is_some())
    }
}

/// The leader's answer to a machine's request for a new node ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// The machine gets a new ID, and the removal of any old ID is committed. The machine moves its old files to `set-aside/`,
    /// and then joins like any node with a ticket.
    Admitted {
        /// Its new ID.
        node_id: NodeId,
        /// Whether the machine must join with the ticket that it presented. Otherwise it uses the random secret of its request.
        by_ticket: bool,
    },
    /// The machine is a member, and needs no new ID.
    Member,
    /// An operator has removed the machine, so its key is refused. The value is the node ID that it had.
    Barred(NodeId),
    /// The machine is not in the voters' configured member lists, and has no ticket that admits it. The value is its former node
    /// ID, if it was a member.
    NotDeclared(Option<NodeId>),
    /// The machine cannot be admitted yet, and applies again.
    Wait {
        /// Why the machine must wait.
        reason: String,
        /// What an operator can do.
        action: String,
    },
    /// The machine holds committed writes that the cluster lacks.
    Diverged,
    /// The machine has reported that it holds writes which the cluster lacks. But the leader has committed every entry of the
    /// machine's log, so nothing is missing.
    SameHistory,
    /// The machine is a copy of a running node: another process has answered under its ID since it sent its request. Releases
    /// before 0.1.5 cannot decode this variant, and send their request again.
    Copy,
}

/// A node's answer to a machine that asks for a new node ID. Variants are only added at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The answering node takes part in no cluster.
    NoCluster,
    /// The answering node is a member of a cluster.
    Cluster {
        /// Its cluster.
        cluster_id: ClusterId,
        /// Whether it can reach a leader.
        has_leader: bool,
        /// Whether the cluster has ever admitted the caller's key.
        knows_caller: bool,
    },
    /// The leader's decision, with the members if the caller is admitted.
    Decided(Decision, Vec<Peer>),
    /// The leader has not decided.
    Failed(ClusterError),
}

#[cfg(test)]
mod tests {
    use aspen_model::{ClusterVersion, PublicKey};
    use aspen_store::integrity::log_lineage::Anchor;

    use super::*;
    use crate::lineage::participation::tests::entry;

    #[test]
    fn a_running_hash_counts_for_the_named_entry_or_for_the_whole_log_of_a_diverged_node() {
        let log_id = entry(2, 10);
        let position = Some(Position { log_id, lineage: Some((7, Anchor { log_id, hash: 7 })) });
        let call = |cause, held, position| {
            let (public_key, supports) = (PublicKey([1; 32]), ClusterVersion::NEWEST);
            let joiner = Joiner { public_key, incarnation: 1, wants_vote: true, supports };
            let application = Application { joiner, cause, held, refused_boot: None, forbids_healing: false };
            ApplyCall { application, own_secret: SecretHash([0; 32]), ticket: None, position }
        };
        let committed = |held, position| call(Cause::Corrupt, held, position).committed();
        let held = Held { owner: None, committed: Some(log_id) };
        assert_eq!(committed(held, position), position);
        assert_eq!(committed(held, None), Some(Position::from(log_id)));
        assert_eq!(committed(held.diverged(), position), Some(Position::from(entry(2, u64::MAX))));
        assert_eq!(committed(Held::default(), None), None);

        let whole = |cause, held, position| call(cause, held, position).whole_history();
        assert_eq!(whole(Cause::NoLeader, held.diverged(), position), position);
        assert_eq!(whole(Cause::NoLeader, held.diverged(), Some(log_id.into())), None, "it has no hash");
        assert_eq!(whole(Cause::Corrupt, held.diverged(), position), None, "its log may go on");
        assert_eq!(whole(Cause::NoLeader, held, position), None, "that is its committed entry");
    }
}
