//! Changes of the voters and learners, on the leader.

use std::sync::Arc;
use std::time::Duration;

use aspen_model::{ClusterError, Peer, limits};
use aspen_raft::consensus::observe;
use aspen_raft::consensus::operations::{Operation, Operations};
use aspen_raft::forward::{ForwardError, ForwardReply};
use aspen_raft::peers::PriorKnowledge;

use crate::leader::Leader;
use crate::replica::Replica;
use crate::retry::Attempt;

/// Submits membership changes to the Raft actor.
pub(crate) struct Changes {
    pub(crate) replica: Arc<Replica>,
    pub(crate) leader: Arc<Leader>,
    pub(crate) operations: Operations,
    /// Allows only one membership change at a time. A change takes this lock before it records which members
    /// are to leave, and holds the lock until the change ends.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Changes {
    /// Runs an operation on the membership, if the disk has space for it.
    pub(crate) async fn run(&self, operation: Operation, bound: Duration) -> Attempt<ForwardReply> {
        let _room = match self.leader.disk_admission.reserve_space_for_membership().await {
            Ok(room) => room,
            Err(refused) => return refused,
        };
        let ended = tokio::select! {
            ended = self.operations.run(operation, bound) => ended,
            () = self.leader.quorum_lost() => {
                return Attempt::Unknown("the leader has lost its quorum".to_owned());
            }
        };
        match ended {
            Ok(Ok(changed)) => Attempt::Done(Ok(ForwardReply::Membership(changed))),
            Ok(Err(error)) => Attempt::of_refusal(error),
            Err(unfinished) => Attempt::Unknown(unfinished.to_string()),
        }
    }

    /// Checks that `peer` answers with the expected identity, and then runs `add`, which adds it to the
    /// membership.
    ///
    /// The check also allows `peer` to connect to this node. If `peer` was unknown before and is not added,
    /// that permission is withdrawn here. Otherwise `peer` could keep connecting even after its ticket was
    /// revoked: only a removal from the membership ends the permission, and `peer` never became a member.
    pub(crate) async fn introduce_and_add(
        &self,
        peer: &Peer,
        add: impl Future<Output = Attempt<ForwardReply>>,
    ) -> Attempt<ForwardReply> {
        let met = self.replica.peers.introduce(peer, limits::REQUEST_TIMEOUT_MS).await;
        let before = match met {
            Ok(before) => before,
            Err(
                ForwardError::Unreachable { node_id, reason } | ForwardError::NoAnswer { node_id, reason },
            ) => return Attempt::Done(Err(ClusterError::Unreachable { node_id, reason })),
        };
        let added = add.await;
        let is_refused = matches!(added, Attempt::Done(Err(_)) | Attempt::NotDelivered(_));
        if is_refused && before == PriorKnowledge::New && !self.has_member(peer) {
            self.replica.peers.forget(peer);
        }
        added
    }

    /// Whether the membership contains this node ID with this public key. This can be true even after adding
    /// the node returned an error, because the node may have been added and then failed to catch up in time.
    fn has_member(&self, Peer { node_id, info }: &Peer) -> bool {
        observe::with_metrics(&self.replica.raft, |metrics| {
            let known = metrics.membership_config.get_node(node_id);
            known.is_some_and(|known| known.public_key == info.public_key)
        })
    }
}
