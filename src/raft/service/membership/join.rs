//! Letting new nodes in, on the leader: tickets, their redemption, and the votes of those who have caught up. And what
//! members say of themselves, which votes and the cluster's version depend on.
//!
//! # Invariants
//! - A secret that the state does not know costs no entry in the log.
//! - A node gets its vote only after it has been caught up and reachable for `PROMOTION_AFTER_MS`
//!   without a break, and its data directory is noted before.

use std::collections::BTreeMap;
use std::time::Duration;

use aspen_model::clock::now_ms;
use aspen_model::reply::Outcome;
use aspen_model::{
    Admission, ClusterError, JoinCall, JoinRefusal, KvError, MemberRecord, MembershipChange, NodeId,
    NodeInfo, Peer, PublicKey, Reply, Request, SecretHash, TicketId, limits,
};
use aspen_store::metadata::rollback::Process;
use aspen_store::mvcc::encoding::encode_request;
use bytes::Bytes;
use tokio::time::{Instant, MissedTickBehavior};

use super::version::Starts;
use crate::consensus::membership::{PROMOTION_LAG_MAX_ENTRIES, matched_index};
use crate::consensus::observe::{self, Metrics, Route};
use crate::consensus::operations::Operation;
use crate::forward::{Acquaintance, ForwardError, ForwardReply, ForwardRequest};
use crate::service::retry::Attempt;
use crate::service::{KvService, deadline};

/// Pause between two checks for learners that wait for a vote.
const PROMOTION_CHECK_INTERVAL_MS: u64 = 500;

/// Time for which a learner must have been caught up and reachable without a break before it becomes a voter.
/// A voter that comes and goes would weaken the quorum.
const PROMOTION_AFTER_MS: u64 = 3_000;

impl KvService {
    /// Has tickets with this secret taken.
    pub(crate) async fn issue_ticket(
        &self,
        hash: SecretHash,
        ttl_ms: u64,
        uses: u32,
    ) -> Attempt<ForwardReply> {
        let expires_at_ms = now_ms().saturating_add(ttl_ms);
        self.admit(Admission::issue(&hash, expires_at_ms, uses))
            .await
            .map(|_| ForwardReply::TicketIssued { expires_at_ms })
    }

    /// Revokes a ticket. Nodes that joined with it stay members.
    pub(crate) async fn revoke_ticket(&self, id: TicketId) -> Attempt<ForwardReply> {
        self.admit(Admission::revoke(id)).await.map(|_| ForwardReply::TicketRevoked)
    }

    /// Gives a node that comes with a ticket its id, and makes it a member once it can be reached.
    pub(crate) async fn let_node_in(&self, call: JoinCall, bound: Duration) -> Attempt<ForwardReply> {
        let JoinCall { hash, joiner, info } = call;
        match self.0.parts.reader.knows_ticket(&hash) {
            Ok(true) => {}
            Ok(false) if !self.has_applied_an_own_entry() => {
                let reason = "the leader was just elected, and has yet to apply what was committed before";
                return Attempt::NotDelivered(reason.to_owned());
            }
            Ok(false) => return Attempt::Done(Err(JoinRefusal::UnknownTicket.into())),
            Err(error) => return Attempt::Done(Err(KvError::Storage { reason: error.to_string() }.into())),
        }
        let node_id = match self.admit(Admission::redeem(&hash, &joiner)).await {
            Attempt::Done(Ok(node_id)) => node_id,
            Attempt::Done(Err(error)) => return Attempt::Done(Err(error)),
            Attempt::NotDelivered(reason) => return Attempt::NotDelivered(reason),
            Attempt::Unknown(reason) => return Attempt::Unknown(reason),
        };
        let joined = ForwardReply::Joined { node_id };
        match info {
            None => Attempt::Done(Ok(joined)),
            Some(info) => self.meet_and_add(Peer { node_id, info }, bound).await.map(|_| {
                let detail = format!("node {node_id} with key {}", joiner.public_key.short());
                self.audit(&format!("ticket {}", TicketId::of(&hash)), "member join", &detail);
                joined
            }),
        }
    }

    /// Whether this leader has applied all that was committed before it was elected.
    fn has_applied_an_own_entry(&self) -> bool {
        observe::look(&self.0.parts.raft, |metrics| {
            metrics.last_applied.is_some_and(|applied| applied.leader_id == *metrics.vote.leader_id())
        })
    }

    /// Adds a node without a vote, once it has answered as itself. One that nobody knew and that is not added is
    /// let in no more: its ticket may be revoked, and no membership that could tell of its removal has it.
    pub(crate) async fn meet_and_add(&self, peer: Peer, bound: Duration) -> Attempt<ForwardReply> {
        let met = self.0.parts.forwarder.introduce(&peer, limits::REQUEST_TIMEOUT_MS).await;
        let before = match met {
            Ok(before) => before,
            Err(
                ForwardError::Unreachable { node_id, reason } | ForwardError::NoAnswer { node_id, reason },
            ) => return Attempt::Done(Err(ClusterError::Unreachable { node_id, reason })),
        };
        let added =
            self.change(self.0.parts.operations.run(Operation::AddLearner(peer.clone()), bound)).await;
        let is_refused = matches!(added, Attempt::Done(Err(_)) | Attempt::NotDelivered(_));
        if is_refused && before == Acquaintance::New && !self.has_member(&peer) {
            self.0.parts.forwarder.forget(&peer);
        }
        added
    }

    /// Whether a node is a member with its key: one that was added may still fail to catch up in time.
    fn has_member(&self, Peer { node_id, info }: &Peer) -> bool {
        observe::look(&self.0.parts.raft, |metrics| {
            let known = metrics.membership_config.get_node(node_id);
            known.is_some_and(|known| known.public_key == info.public_key)
        })
    }

    /// Notes the data directories of members that have said hello, and what their programs support, as far as that is
    /// not known yet.
    pub(crate) async fn note_members(&self) {
        let Ok(known) = self.0.parts.reader.admitted() else { return };
        let is_news = |node_id: NodeId, key: &PublicKey, process: &Process| {
            let known = known.iter().find(|(id, known)| (*id, &known.public_key) == (node_id, key));
            // Every start is recorded, also of the same program: what a member said before it is then known to be old.
            known.is_none_or(|(_, known)| {
                known.incarnation == process.incarnation && known.starts < process.starts
            })
        };
        let record = |(node_id, info): (&NodeId, &NodeInfo)| {
            let process = self.0.parts.forwarder.process_of(&info.public_key)?;
            is_news(*node_id, &info.public_key, &process).then(|| MemberRecord {
                node_id: node_id.0,
                public_key: Bytes::copy_from_slice(&info.public_key.0),
                incarnation: process.incarnation,
                starts: process.starts,
                supports: process.supports.0,
            })
        };
        let members: Vec<_> = observe::look(&self.0.parts.raft, |metrics| {
            metrics.membership_config.nodes().filter_map(record).collect()
        });
        if members.is_empty() {
            return;
        }
        let noted = self.admit(Admission::record(members)).await;
        if let Err(error) = noted.into_result(limits::REQUEST_TIMEOUT_MS) {
            tracing::debug!("what members said of themselves was not noted: {error}");
        }
    }

    /// Has the cluster decide who may join. The answer is the id of the node that joins, if one does.
    pub(crate) async fn admit(&self, admission: Admission) -> Attempt<NodeId> {
        let request = Request { accepted_at_ms: now_ms(), ..Request::new(admission) };
        let supported = self.ensure_supported(&request, deadline()).await;
        let proposal = match supported.and_then(|()| encode_request(&request)) {
            Ok(proposal) => proposal,
            Err(error) => return Attempt::Done(Err(error.into())),
        };
        match self.propose(proposal).await {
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

/// Gives nodes that wait for a vote theirs, while this node leads. Runs until it is dropped.
pub async fn promote(service: KvService) {
    let (mut steady, mut starts) = (Steady::default(), Starts::default());
    let mut ticks = tokio::time::interval(Duration::from_millis(PROMOTION_CHECK_INTERVAL_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if service.route() != Route::Local {
            (steady, starts) = (Steady::default(), Starts::default());
            continue;
        }
        service.note_members().await;
        service.raise_version(&mut starts).await;
        let Some(node_id) = steady.next(&service, Instant::now()) else { continue };
        let change = MembershipChange { promote: [node_id].into(), ..MembershipChange::default() };
        let request = ForwardRequest::ChangeMembership(change);
        match service.lead(&request, limits::MEMBERSHIP_TIMEOUT_MS).await.into_result(0) {
            Ok(_) => {
                tracing::info!("node {node_id} has caught up and got its vote");
                service.audit("leader", "member change", &format!("promote {node_id}"));
            }
            Err(error) => tracing::warn!("node {node_id} has caught up and got no vote yet: {error}"),
        }
    }
}

/// Since when those that wait for a vote have been caught up and reachable.
#[derive(Default)]
struct Steady(BTreeMap<NodeId, Instant>);

impl Steady {
    /// One that has been for long enough, if there is one.
    fn next(&mut self, service: &KvService, now: Instant) -> Option<NodeId> {
        let admitted = service.0.parts.reader.admitted().ok()?;
        let answered_within = Duration::from_millis(service.0.parts.timings.election_timeout_max_ms);
        observe::look(&service.0.parts.raft, |metrics| {
            let membership = &metrics.membership_config;
            let waits = admitted.iter().filter(|(node_id, admitted)| {
                let key = membership.get_node(node_id).map(|info| info.public_key);
                admitted.wants_vote
                    && key == Some(admitted.public_key)
                    && !membership.voter_ids().any(|voter| voter == *node_id)
            });
            let steady =
                waits.map(|(node_id, _)| *node_id).filter(|id| is_steady(metrics, *id, answered_within));
            let before = std::mem::take(&mut self.0);
            self.0 = steady.map(|id| (id, before.get(&id).copied().unwrap_or(now))).collect();
        });
        let long_enough = Duration::from_millis(PROMOTION_AFTER_MS);
        self.0.iter().find(|(_, since)| now - **since >= long_enough).map(|(node_id, _)| *node_id)
    }
}

fn is_steady(metrics: &Metrics, node_id: NodeId, answered_within: Duration) -> bool {
    let is_reachable = observe::answers(metrics, node_id, answered_within);
    let close = metrics.last_log_index.unwrap_or(0).saturating_sub(PROMOTION_LAG_MAX_ENTRIES);
    is_reachable && matched_index(metrics, node_id) >= Some(close)
}
