//! Admits nodes to the cluster, on the leader. This module issues, redeems and revokes join tickets. It also
//! records each member's data directory ID, start count and supported cluster version.
//!
//! # Invariants
//!
//! A join with an unknown ticket, or of a build that is too old for the members, is refused without writing a
//! log entry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use aspen_model::reply::Outcome;
use aspen_model::{
    Admission, ClusterError, ClusterVersion, JoinCall, JoinRefusal, KvError, MemberRecord, NodeId, NodeInfo,
    PublicKey, Reply, Request, SecretHash, TicketId, limits,
};
use aspen_raft::consensus::observe;
use aspen_raft::forward::ForwardReply;
use aspen_store::metadata::rollback::Process;
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::mvcc::machine::Machine;
use bytes::Bytes;

use super::changes::Changes;
use crate::replica::Replica;
use crate::retry::Attempt;

pub(super) const JUST_ELECTED: &str =
    "the leader was just elected, and has not applied the earlier entries yet";

/// Proposes the log entries that issue, redeem and revoke join tickets, and that record members and their
/// machines.
pub(crate) struct Admissions {
    pub(crate) replica: Arc<Replica>,
    pub(crate) changes: Arc<Changes>,
    /// The leader's in-memory records of machines, by public key. They are used only below cluster version 4,
    /// where the replicated state cannot store these records.
    pub(super) unlogged: Mutex<BTreeMap<PublicKey, Machine>>,
    /// Serializes raises of the cluster version. It is held from the decision to raise the version until the
    /// log entry that does so is applied.
    pub(super) version_lock: tokio::sync::Mutex<()>,
}

impl Admissions {
    /// Issues a join ticket that admits `uses` nodes and expires after `ttl_ms`. `hash` is the hash of the
    /// ticket's secret.
    pub(crate) async fn issue_ticket(
        &self,
        hash: SecretHash,
        ttl_ms: u64,
        uses: u32,
    ) -> Attempt<ForwardReply> {
        let expires_at_ms = self.replica.reader.clock().now_ms().saturating_add(ttl_ms);
        self.propose(Admission::issue(&hash, expires_at_ms, uses))
            .await
            .map(|_| ForwardReply::TicketIssued { expires_at_ms })
    }

    /// Revokes a ticket. Nodes that joined with it stay members.
    pub(crate) async fn revoke_ticket(&self, id: TicketId) -> Attempt<ForwardReply> {
        self.propose(Admission::revoke(id)).await.map(|_| ForwardReply::TicketRevoked)
    }

    /// Redeems a joining node's ticket, and returns the ID that the node is assigned.
    pub(crate) async fn redeem(&self, call: &JoinCall) -> Attempt<NodeId> {
        let JoinCall { hash, joiner, .. } = call;
        // The state machine cannot make this check, because stored logs have entries that admit older builds.
        let (version, supports) = (ClusterVersion::REQUIRED_OF_PEERS, joiner.supports);
        if supports < version {
            return Attempt::Done(Err(JoinRefusal::TooOld { version, supports }.into()));
        }
        match self.replica.reader.knows_ticket(hash) {
            Ok(true) => {}
            Ok(false) if !self.has_applied_an_own_entry() => {
                return Attempt::NotDelivered(JUST_ELECTED.to_owned());
            }
            Ok(false) => return Attempt::Done(Err(JoinRefusal::UnknownTicket.into())),
            Err(error) => return Attempt::Done(Err(KvError::Storage { reason: error.to_string() }.into())),
        }
        self.propose(Admission::redeem(hash, joiner)).await
    }

    /// Whether this leader has applied an entry of its own term, and therefore everything that was committed
    /// before its election.
    pub(super) fn has_applied_an_own_entry(&self) -> bool {
        observe::with_metrics(&self.replica.raft, |metrics| {
            metrics.last_applied.is_some_and(|applied| applied.leader_id == *metrics.vote.leader_id())
        })
    }

    /// Writes to the Raft log what each member reported when it connected: its data directory's random ID
    /// (incarnation), its start count and its supported cluster version. Facts that the replicated state
    /// already has are skipped.
    pub(crate) async fn note_members(&self) {
        let Ok(known) = self.replica.reader.admitted() else { return };
        let is_unrecorded = |node_id: NodeId, key: &PublicKey, process: &Process| {
            let known = known.iter().find(|(id, known)| (*id, &known.public_key) == (node_id, key));
            // Every start of a member is recorded, even if its build is unchanged, so that the member's
            // reports from before that start can be recognized as outdated.
            known.is_none_or(|(_, known)| {
                known.incarnation == process.incarnation && known.starts < process.starts
            })
        };
        let record = |(node_id, info): (&NodeId, &NodeInfo)| {
            let process = self.replica.peers.process_of(&info.public_key)?;
            is_unrecorded(*node_id, &info.public_key, &process).then(|| MemberRecord {
                node_id: node_id.0,
                public_key: Bytes::copy_from_slice(&info.public_key.0),
                incarnation: process.incarnation,
                starts: process.starts,
                supports: process.supports.0,
            })
        };
        let members: Vec<_> = observe::with_metrics(&self.replica.raft, |metrics| {
            metrics.membership_config.nodes().filter_map(record).collect()
        });
        if members.is_empty() {
            return;
        }
        let noted = self.propose(Admission::record(members)).await;
        if let Err(error) = noted.into_result(limits::REQUEST_TIMEOUT_MS) {
            tracing::debug!("could not record the members' versions and data directories: {error}");
        }
    }

    /// Proposes an `Admission` operation, and waits until it is applied. The returned node ID is meaningful
    /// only if the operation admits a node.
    pub(crate) async fn propose(&self, admission: Admission) -> Attempt<NodeId> {
        let request =
            Request { accepted_at_ms: self.replica.reader.clock().now_ms(), ..Request::new(admission) };
        // A new leader may see an outdated cluster version until it has applied an entry of its own term.
        // Until then, if the version seems too low for this request, have the request retried instead of
        // refusing it.
        let is_current = self.has_applied_an_own_entry();
        let supported = self.replica.ensure_version(request.needs());
        if supported.is_err() && !is_current {
            return Attempt::NotDelivered(JUST_ELECTED.to_owned());
        }
        let proposal = match supported.and_then(|()| encode_request(&request)) {
            Ok(proposal) => proposal,
            Err(error) => return Attempt::Done(Err(error.into())),
        };
        match self.changes.leader.propose(proposal).await {
            Attempt::Done(Ok((_, Reply { outcome: Some(Outcome::Admission(reply)), .. }))) => {
                Attempt::Done(Ok(NodeId(reply.node_id)))
            }
            Attempt::Done(Ok((_, other))) => panic!("an admission was answered with {other:?}"),
            Attempt::Done(Err(ClusterError::Kv(KvError::JoinRefused(refusal)))) => {
                Attempt::Done(Err(refusal.into()))
            }
            Attempt::Done(Err(error)) => Attempt::Done(Err(error)),
            Attempt::NotDelivered(reason) => Attempt::NotDelivered(reason),
            Attempt::Unknown(reason) => Attempt::Unknown(reason),
        }
    }
}
