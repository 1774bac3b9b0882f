//! The leader's side: requests that only it serves, from its own clients and from other members.

use std::sync::Weak;
use std::time::Duration;

use aspen_model::{ClusterError, JoinCall, KvError, LeaderHint, MembershipChanged, NodeId, Reply, limits};
use aspen_store::mvcc::encoding::decode_request;
use aspen_store::types::{Applied, Proposal, Vote};
use async_trait::async_trait;
use openraft::LinearizerOption;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::Instant;

use super::leader_view::millis;
use super::retry::Attempt;
use super::{
    Inner, KvService, REQUEST_RETRY_INTERVAL_MS, ServiceParts, deadline_of, kv_error, left, stopping,
};
use crate::consensus::observe::{self, Route};
use crate::consensus::operations::{Operation, Unfinished};
use crate::forward::{ForwardHandler, ForwardReply, ForwardRequest};

impl KvService {
    /// Serves a request on this node, which leads as far as it knows.
    pub(super) async fn serve_here(&self, request: ForwardRequest, bound_ms: u64) -> Attempt<ForwardReply> {
        let bound = Duration::from_millis(bound_ms);
        let served = async {
            match request {
                ForwardRequest::Propose(proposal) => {
                    let proposed = match bound_ms > limits::REQUEST_TIMEOUT_MS {
                        true => Box::pin(self.propose_long(proposal)).await,
                        false => self.propose(proposal).await,
                    };
                    proposed.map(|(index, reply)| ForwardReply::Proposed { index, reply })
                }
                ForwardRequest::ReadIndex(asker) => {
                    self.read_index_here(asker).await.map(ForwardReply::ReadIndex)
                }
                ForwardRequest::RenewLeases(ids) => self.renew_here(&ids).await,
                ForwardRequest::LeaseTime(id) => self.lease_time_here(id).await,
                // Boxed, so that no read or write carries the room for them.
                seldom => Box::pin(self.administer(seldom, bound)).await,
            }
        };
        match tokio::time::timeout(bound, served).await {
            Ok(attempt) => attempt,
            Err(_) => Attempt::Unknown("the leader did not finish in time".to_owned()),
        }
    }

    /// Serves all requests but those of reads, writes and leases.
    async fn administer(&self, request: ForwardRequest, bound: Duration) -> Attempt<ForwardReply> {
        match request {
            ForwardRequest::LeaderView => {
                let view = self.leader_view().map(ForwardReply::LeaderView);
                Attempt::Done(view.map_err(ClusterError::from))
            }
            ForwardRequest::ReportDisk { node_id, status } => {
                self.0.disk_reports.note(node_id, status, std::time::Instant::now());
                Attempt::Done(Ok(ForwardReply::Noted))
            }
            ForwardRequest::AddLearner(peer) => self.meet_and_add(peer, bound).await,
            ForwardRequest::IssueTicket { hash, ttl_ms, uses } => self.issue_ticket(hash, ttl_ms, uses).await,
            ForwardRequest::Join(call) => self.let_node_in(call, bound).await,
            ForwardRequest::RevokeTicket { id } => self.revoke_ticket(id).await,
            ForwardRequest::TransferLeader(to) => {
                Attempt::Done(self.hand_over(to).await.map(|node_id| ForwardReply::Leads { node_id }))
            }
            ForwardRequest::ChangeMembership(change) => match self.leave_the_lead(&change).await {
                Err(refusal) => Attempt::of_refusal(refusal),
                Ok(true) => {
                    Attempt::NotDelivered("the leader hands over, as it is to lose its vote".to_owned())
                }
                Ok(false) => {
                    // A vote hangs on a data directory, which must be known before.
                    self.note_members().await;
                    self.change(self.0.parts.operations.run(Operation::Change(change), bound)).await
                }
            },
            ForwardRequest::Propose(_)
            | ForwardRequest::ReadIndex(_)
            | ForwardRequest::RenewLeases(_)
            | ForwardRequest::LeaseTime(_) => panic!("{request:?} administers nothing"),
        }
    }

    /// Checks a write that another member has encoded, which may run another version. A log entry that cannot be
    /// applied would stop every member, again after each start. Returns the write's deadline.
    async fn check_request(&self, proposal: &Proposal, until: Instant) -> Result<Instant, KvError> {
        let refusal = |reason: String| KvError::LeaderVersion { node_id: self.node_id(), reason };
        let (bytes, max_bytes) = (proposal.0.len(), limits::ENTRY_MAX_BYTES);
        if bytes > max_bytes {
            return Err(refusal(KvError::RequestTooLarge { bytes, max_bytes }.to_string()));
        }
        let request = decode_request(proposal).map_err(|error| refusal(error.to_string()))?;
        request.validate().map_err(|error| refusal(error.to_string()))?;
        self.ensure_supported(&request, until).await?;
        Ok(if request.may_delete_many() { deadline_of(&request) } else { until })
    }

    /// Has a request applied. The answer is its log index and the reply.
    pub(super) async fn propose(&self, proposal: Proposal) -> Attempt<(u64, Reply)> {
        // Held until the write is applied, or nobody waits for it any more.
        let _room = match self.reserve_room(&proposal).await {
            Ok(room) => room,
            Err(refused) => return refused,
        };
        match self.0.proposals.write(proposal).await {
            Some(Ok(written)) => match written.data {
                Applied::Request(result) => {
                    let index = written.log_id.index();
                    Attempt::Done(result.map(|reply| (index, reply)).map_err(ClusterError::from))
                }
                Applied::Nothing => {
                    panic!("applying a request gave no reply; its log id is {}", written.log_id)
                }
            },
            Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                Attempt::NotDelivered("the leadership changed".to_owned())
            }
            Some(Err(error)) => Attempt::Unknown(error.to_string()),
            None => Attempt::Unknown("Raft has stopped".to_owned()),
        }
    }

    /// The same for a request that may take long to apply. Without a majority it ends as soon as any other.
    async fn propose_long(&self, proposal: Proposal) -> Attempt<(u64, Reply)> {
        let deserted = async {
            let usual = tokio::time::sleep(Duration::from_millis(limits::REQUEST_TIMEOUT_MS));
            tokio::join!(usual, self.deserted());
        };
        tokio::select! {
            biased;
            proposed = self.propose(proposal) => proposed,
            () = deserted => Attempt::Unknown("no majority of the voters answers the leader any more".to_owned()),
        }
    }

    /// Confirms with a majority that this node leads, and returns the log index that a read must wait for. `asker` is the
    /// node that forwarded the read, with its vote.
    pub(super) async fn read_index_here(&self, asker: Option<(NodeId, Vote)>) -> Attempt<u64> {
        let ServiceParts { raft, voters, timings, .. } = &self.0.parts;
        // Raft checks that this node leads and that a majority answered within the lease. The voters then confirm it for
        // this read.
        let within_lease = LinearizerOption::new(None, false);
        let read_log_id = match raft.get_read_linearizer(within_lease).await {
            Ok(linearizer) => *linearizer.read_log_id(),
            Err(RaftError::APIError(error)) => return Attempt::NotDelivered(error.to_string()),
            Err(RaftError::Fatal(fatal)) => return Attempt::Done(Err(stopping(&fatal.to_string()).into())),
        };
        let leader = *read_log_id.committed_leader_id();
        let vote = Vote::new_committed(leader.term, leader.node_id);
        let follows = asker.filter(|(_, vote)| *vote.leader_id() == leader).map(|(asker, _)| asker);
        let followers = follows.into_iter().chain([leader.node_id]).collect();
        let membership = observe::look(raft, |metrics| metrics.membership_config.clone());
        let bound = Duration::from_millis(timings.election_timeout_max_ms);
        match tokio::time::timeout(bound, voters.follow(vote, &membership, followers)).await {
            Ok(true) => Attempt::Done(Ok(read_log_id.index())),
            Ok(false) | Err(_) => {
                Attempt::NotDelivered("no majority of the voters confirmed the leader in time".to_owned())
            }
        }
    }

    /// Runs an operation on the membership, if the disk has room for it.
    pub(super) async fn change(
        &self,
        operation: impl Future<Output = Result<Result<MembershipChanged, ClusterError>, Unfinished>>,
    ) -> Attempt<ForwardReply> {
        let _room = match self.reserve_room_for_membership().await {
            Ok(room) => room,
            Err(refused) => return refused,
        };
        let ended = tokio::select! {
            ended = operation => ended,
            () = self.deserted() => {
                return Attempt::Unknown("no majority of the voters answers the leader any more".to_owned());
            }
        };
        match ended {
            Ok(Ok(changed)) => Attempt::Done(Ok(ForwardReply::Membership(changed))),
            Ok(Err(error)) => Attempt::of_refusal(error),
            Err(unfinished) => Attempt::Unknown(unfinished.to_string()),
        }
    }

    /// Returns once this node has led no majority for twice `quorum_lost_after_ms`: `route` needs that long to notice, and
    /// the majority gets as long again to come back.
    async fn deserted(&self) {
        let patience = Duration::from_millis(self.0.parts.timings.quorum_lost_after_ms());
        let mut since = None;
        loop {
            match self.route() {
                Route::Local => since = None,
                _ if since.get_or_insert_with(Instant::now).elapsed() >= patience => return,
                _ => {}
            }
            tokio::time::sleep(Duration::from_millis(REQUEST_RETRY_INTERVAL_MS)).await;
        }
    }
}

#[async_trait]
impl ForwardHandler for KvService {
    async fn handle(&self, request: ForwardRequest) -> Result<ForwardReply, ClusterError> {
        let bound_ms = match &request {
            ForwardRequest::Propose(_)
            | ForwardRequest::ReadIndex(_)
            | ForwardRequest::RenewLeases(_)
            | ForwardRequest::LeaseTime(_)
            | ForwardRequest::LeaderView
            | ForwardRequest::ReportDisk { .. }
            | ForwardRequest::IssueTicket { .. }
            | ForwardRequest::RevokeTicket { .. } => limits::REQUEST_TIMEOUT_MS,
            ForwardRequest::AddLearner(_)
            | ForwardRequest::ChangeMembership(_)
            | ForwardRequest::Join(_)
            | ForwardRequest::TransferLeader(_) => limits::MEMBERSHIP_TIMEOUT_MS,
        };
        let mut until = Instant::now() + Duration::from_millis(bound_ms);
        match self.route() {
            Route::Local => {
                if let ForwardRequest::Propose(proposal) = &request {
                    until = self.check_request(proposal, until).await?;
                    // The follower answers its client once it has applied the write itself.
                    self.0.parts.freshness.commit_news.expect_reader();
                }
                let is_for_a_read = matches!(request, ForwardRequest::ReadIndex(_));
                let served = self.serve_here(request, millis(left(until))).await;
                if is_for_a_read {
                    self.0.parts.freshness.commit_news.send();
                }
                served.into_result(bound_ms)
            }
            Route::Remote(node_id) => {
                let metrics = observe::metrics(&self.0.parts.raft);
                let http_addr = metrics.membership_config.get_node(&node_id).and_then(|node| node.http_addr);
                let leader = LeaderHint { node_id, http_addr };
                Err(KvError::NotLeader { leader, reason: "another node leads".to_owned() }.into())
            }
            Route::NoLeader(reason) => Err(KvError::NoQuorum { waited_ms: 0, reason }.into()),
            Route::NotInitialized => Err(KvError::NotInitialized.into()),
            Route::Stopped(reason) => Err(KvError::Stopping { reason }.into()),
        }
    }

    async fn join(&self, call: JoinCall) -> Result<NodeId, ClusterError> {
        // To come in again with the same ticket changes nothing.
        let repeatable = true;
        // An id is one write; to be made a member includes catching up.
        let bound_ms = match call.info {
            None => limits::REQUEST_TIMEOUT_MS,
            Some(_) => limits::MEMBERSHIP_TIMEOUT_MS,
        };
        match self.lead_or_forward(ForwardRequest::Join(call), repeatable, bound_ms).await? {
            ForwardReply::Joined { node_id } => Ok(node_id),
            other => panic!("a node that comes in was answered with {other:?}"),
        }
    }
}

/// One confirmation for all who wait for one.
pub(super) async fn confirm(service: Weak<Inner>, asked: Vec<()>) -> Result<Vec<()>, KvError> {
    let Some(inner) = service.upgrade() else { return Err(stopping("the service has ended")) };
    match KvService(inner).read_index_here(None).await {
        Attempt::Done(Ok(_)) => Ok(asked),
        Attempt::Done(Err(error)) => Err(kv_error(error)),
        Attempt::NotDelivered(reason) | Attempt::Unknown(reason) => {
            Err(KvError::NoQuorum { waited_ms: 0, reason })
        }
    }
}
