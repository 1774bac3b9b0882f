//! The guard's checks of each vote request, append and snapshot before it reaches Raft. This module also
//! answers followers that ask to compare their log with this node's.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aspen_membership::lineage::comparison::{self, Checked, Outcome, Question, Reply, is_contradicted};
use aspen_membership::lineage::participation::Event;
use aspen_membership::lineage::testimony::Stage;
use aspen_membership::recovery;
use aspen_model::PublicKey;
use aspen_store::integrity::log_lineage::Relation;
use aspen_store::metadata::rollback::DurablePosition;
use aspen_store::types::{SnapshotMeta, TypeConfig, Vote};
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::alias::LeaderIdOf;
use openraft::raft::{AppendEntriesRequest, VoteRequest};

use super::{Guard, Wire};
use crate::consensus::observe;

/// Caches that a leader's log was found to continue this node's log. Holds that leader's ID, and the number
/// of hellos (peer handshakes) accepted before the comparison. Any further hello invalidates the entry.
pub(super) type Compared = (LeaderIdOf<TypeConfig>, u64);

/// Why the guard blocked an incoming message instead of passing it to Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Withheld {
    /// This node is in a `Stage` that allows neither votes nor replication, for example because its data
    /// directory was rolled back.
    #[error("the node takes no part in elections and replication, because its state is {}", .0.name())]
    Stage(Stage),
    /// This node has stopped serving, because `aspen-node recover` has replaced its cluster with a new one.
    #[error("the node has stopped serving, because `aspen-node recover` replaced its cluster")]
    Replaced,
    /// This node has just started, and withholds its vote because another reachable voter has a longer log
    /// than the candidate.
    #[error("the node has just started, and supports a voter with a longer log")]
    LongerLog,
    /// This node could not confirm that the leader's log continues its own history.
    #[error("the leader's log is not known to continue that of the node")]
    OtherHistory,
}

impl Guard {
    /// Checks that this node may vote for a candidate.
    ///
    /// This node may still be asking its peers whether its data directory was rolled back, or whether
    /// `aspen-node recover` has replaced its cluster. In that case, the call first waits until the peers have
    /// answered or timed out.
    ///
    /// # Errors
    ///
    /// The reason why the request must not reach Raft.
    pub async fn may_vote(&self, request: &VoteRequest<TypeConfig>) -> Result<(), Withheld> {
        self.stages
            .subscribe()
            .wait_for(|(_, recovery)| *recovery != recovery::watch::Stage::Asking)
            .await
            .ok();
        self.takes_part().await?;
        let own = self.own();
        self.lock().supports(&own, request.last_log_id).then_some(()).ok_or(Withheld::LongerLog)
    }

    /// Spawns a task that compares this node's log with the log of the candidate that it has voted for. If
    /// the candidate wins, its first append does not have to wait for that comparison.
    pub fn prepare_for(self: &Arc<Self>, wire: Arc<dyn Wire>, key: PublicKey, vote: Vote) {
        let guard = self.clone();
        tokio::spawn(async move { guard.continues(&*wire, key, &vote).await });
    }

    /// Creates the checker for one stream of messages from the leader with this key. The checker verifies
    /// that the messages continue this node's history.
    pub fn check_leader(self: &Arc<Self>, wire: Arc<dyn Wire>, key: PublicKey) -> LeaderCheck {
        let committed =
            self.history.committed(observe::with_metrics(&self.parts.raft, |metrics| metrics.last_applied));
        // Read the committed entry first and the vote second. The vote is then at least as new as the vote of
        // the leader that committed the entry.
        let own = DurablePosition { log: committed, ..self.parts.storage.log.reached() };
        LeaderCheck { guard: self.clone(), wire, key, own, passed: None }
    }

    /// Compares the log positions that a follower has sent with this node's log. Returns `None` if the log
    /// cannot be read, or if this node's vote changes during the comparison.
    pub fn compare(&self, question: Question) -> BoxFuture<'_, Option<Reply>> {
        Box::pin(async move {
            let leads = |vote: &Vote| {
                observe::with_metrics(&self.parts.raft, |it| {
                    it.state == ServerState::Leader && it.vote == *vote
                })
            };
            let before = self.parts.storage.log.reached().vote?;
            let mut relations = Vec::new();
            let mut shorter = Vec::new();
            for position in [&question.committed].into_iter().chain(&question.tail) {
                relations.push(self.history.relation(position).await.ok()?);
                if relations.last() == Some(&Relation::Lacks)
                    && let Some(last) = self.history.last_up_to(position.log_id).await.ok()?
                {
                    shorter.push(self.history.position(last).await.ok()?);
                }
            }
            let committed = self.committed().await;
            let vote = self.parts.storage.log.reached().vote?;
            let reply = Reply { vote, leads: leads(&before), committed, relations, shorter };
            (vote.leader_id() == before.leader_id()).then_some(reply)
        })
    }

    /// Checks that this node may follow a leader or accept a leadership transfer. Like [`Self::may_vote`],
    /// the call first waits while this node is still asking its peers whether its data directory was rolled
    /// back.
    ///
    /// # Errors
    ///
    /// The reason why the leader's message must not reach Raft.
    pub async fn takes_part(&self) -> Result<(), Withheld> {
        self.stages.subscribe().wait_for(|(stage, _)| *stage != Stage::Asking).await.ok();
        match self.stage() {
            _ if self.is_replaced() => Err(Withheld::Replaced),
            Stage::Member | Stage::Deferring => Ok(()),
            stage => Err(Withheld::Stage(stage)),
        }
    }

    /// Whether the log of the leader or candidate in `vote` continues this node's log. It asks that node to
    /// compare the logs, unless the result is cached.
    async fn continues(&self, wire: &dyn Wire, key: PublicKey, vote: &Vote) -> bool {
        let mut compared = self.compared.lock().await;
        let current = (*vote.leader_id(), self.hellos.load(Ordering::Acquire));
        if *compared == Some(current) {
            return true;
        }
        match self.compare_with(wire, vote).await {
            Ok(Outcome::Same) => *compared = Some(current),
            Ok(outcome) => drop(self.step(Event::Compared(key, vote.leader_id().node_id, outcome)).await),
            Err(error) => tracing::debug!("the log was not compared with the leader's: {error}"),
        }
        *compared == Some(current)
    }

    async fn compare_with(&self, wire: &dyn Wire, vote: &Vote) -> io::Result<Outcome> {
        let history = &self.history;
        let committed =
            history.committed(observe::with_metrics(&self.parts.raft, |metrics| metrics.last_applied));
        let Some(committed) = committed.filter(|_| self.has_lineage()) else { return Ok(Outcome::Same) };
        let question =
            Question { committed: history.position(committed).await?, tail: history.tail(committed).await? };
        // Give up if this node has since voted for or followed a later leader. That leader may have replaced
        // entries in this node's log, and the leader in `vote` need not have the new entries.
        if self.parts.storage.log.reached().vote.is_some_and(|own| own.leader_id() > vote.leader_id()) {
            return Ok(Outcome::Inconclusive);
        }
        let Some(reply) = wire.compare(vote.leader_id().node_id, question.clone()).await else {
            return Ok(Outcome::Inconclusive);
        };
        let mut checked = Checked { twin: None, has_leaders_commits: true };
        for position in &reply.shorter {
            if history.relation(position).await? == Relation::Twin {
                checked.twin = Some(position.log_id);
            }
        }
        if let Some(committed) = &reply.committed {
            checked.has_leaders_commits = history.relation(committed).await? == Relation::Contains;
        }
        Ok(comparison::decide(vote, &question, &reply, checked))
    }

    fn has_lineage(&self) -> bool {
        #[cfg(madsim)]
        if aspen_store::testing::planted::has(aspen_store::testing::planted::Bug::LogIdIsIdentity) {
            return false;
        }
        let version = self.parts.storage.reader.cluster_version();
        version.is_ok_and(|version| version >= aspen_model::ClusterVersion::FIFTH)
    }
}

/// Checks the messages of one stream from a leader. A message that fails the check must not reach Raft, and
/// ends the stream.
pub struct LeaderCheck {
    guard: Arc<Guard>,
    wire: Arc<dyn Wire>,
    key: PublicKey,
    /// This node's last committed entry and its vote, as they were when the stream began.
    own: DurablePosition,
    /// The vote of the leader whose log was already verified on this stream to continue this node's log.
    /// Later messages with this vote skip the log comparison.
    passed: Option<Vote>,
}

impl LeaderCheck {
    /// Checks that a leader's entries or heartbeat continue this node's history, and so may be passed to
    /// Raft.
    ///
    /// # Errors
    ///
    /// The reason why the request must not reach Raft.
    pub async fn append(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), Withheld> {
        let ids = request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id);
        self.check(request.vote, is_contradicted(&self.own, &request.vote, ids)).await
    }

    /// Checks that a leader's snapshot continues this node's history, and so may be passed to Raft.
    /// Installing it would replace all of this node's data.
    ///
    /// # Errors
    ///
    /// The reason why the snapshot must not reach Raft.
    pub async fn snapshot(&mut self, vote: Vote, meta: &SnapshotMeta) -> Result<(), Withheld> {
        self.check(vote, is_contradicted(&self.own, &vote, meta.last_log_id.into_iter())).await
    }

    async fn check(&mut self, vote: Vote, is_contradicted: bool) -> Result<(), Withheld> {
        let is_excluded = self.guard.parts.consensus.gate.is_excluded();
        if self.passed == Some(vote) && !is_contradicted && !is_excluded {
            return Ok(());
        }
        // This future is boxed, because it would otherwise enlarge the future of every append.
        Box::pin(self.check_history(vote, is_contradicted)).await
    }

    async fn check_history(&mut self, vote: Vote, is_contradicted: bool) -> Result<(), Withheld> {
        let Self { guard, wire, key, .. } = &*self;
        guard.takes_part().await?;
        // A deposed leader's message may pass, because Raft rejects it and replies with the newer vote.
        if guard.parts.storage.log.reached().vote.is_some_and(|own| own.leader_id() > vote.leader_id()) {
            return Ok(());
        }
        if !guard.continues(&**wire, *key, &vote).await {
            return Err(Withheld::OtherHistory);
        }
        if is_contradicted {
            guard.step(Event::Compared(*key, vote.leader_id().node_id, Outcome::Diverged)).await;
            return Err(Withheld::OtherHistory);
        }
        self.passed = Some(vote);
        Ok(())
    }
}
