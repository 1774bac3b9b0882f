//! The guard's periodic tasks. They send this node's durable position (its log position and vote on disk) to
//! the other members, and store the positions that those members send. They also publish findings about
//! rollbacks in the node's status report.
//!
//! # Invariants
//!
//! - Each member gets at most one message per `REACHED_TELL_INTERVAL_MS`. Once it has answered, it gets none
//!   until the position changes or the member restarts. Reads and writes never wait for these messages.
//! - The members' positions are written at most once per `REACHED_SAVE_INTERVAL_MS`, unless a member has
//!   restarted, joined or left.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use aspen_membership::lineage::findings::Setting;
use aspen_membership::lineage::participation::Event;
use aspen_membership::lineage::testimony::Stage;
use aspen_model::status::Finding;
use aspen_model::{NodeId, PublicKey};
use aspen_store::metadata::PEERS_MAX_COUNT;
use aspen_store::metadata::rollback::{DurablePosition, Process};
use aspen_store::runtime;
use futures::future::{BoxFuture, join_all};

use super::{Guard, Wire};

/// How often this node reports its on-disk log position to each member.
///
/// If the leader is lost, these reports are the evidence that a node's data directory was rolled back. In
/// that case, a rollback by less than this interval cannot be proven.
pub const REACHED_TELL_INTERVAL_MS: u64 = 1_000;

/// The interval at which the other members' log positions are saved to disk. It is long because the positions
/// change with every client write, and the saved copy is needed only after a restart.
const REACHED_SAVE_INTERVAL_MS: u64 = 60_000;

/// The node's status report, in which the guard publishes its findings about rollbacks.
pub trait Report: Send + Sync {
    /// Whether this node's settings contain a list of the cluster's members.
    fn has_list(&self) -> bool;

    /// Replaces the guard's findings in the status report with `findings`. Returns the findings that are new.
    fn show(&self, findings: Vec<Finding>) -> Vec<Finding>;
}

impl Guard {
    /// Runs the guard's periodic tasks until this future is dropped. They send this node's log position to
    /// the members, store the members' positions, and publish findings to `report`. `dir` is the data
    /// directory, used in the text of findings.
    pub fn run<'a>(&'a self, wire: &'a dyn Wire, report: &'a dyn Report, dir: &'a Path) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            futures::join!(self.keep_time(report, dir), self.keep_telling(wire), self.keep_stored(wire));
        })
    }

    /// Puts the guard's findings, the problems that an operator must know of, into this node's status report.
    /// Logs those that are new.
    pub fn publish(&self, report: &dyn Report, dir: &Path) {
        let own = self.own();
        let has_list = report.has_list();
        let findings = self.lock().findings(&own, Setting { dir, has_list });
        for Finding { message, action, .. } in report.show(findings) {
            tracing::error!("{message}; {action}");
        }
    }

    async fn keep_time(&self, report: &dyn Report, dir: &Path) {
        let began = Instant::now();
        let mut stages = self.stages.subscribe();
        let mut before = Stage::Asking;
        loop {
            self.step(Event::Tick).await;
            let stage = stages.borrow_and_update().0;
            self.publish(report, dir);
            if stage == Stage::Deferring && before != stage {
                tracing::info!(
                    "another voter has a longer log, so this node supports no candidate with a shorter one until it has caught up"
                );
            }
            if std::mem::replace(&mut before, stage) != stage && self.parts.consensus.gate.may_campaign() {
                self.campaign_if_overdue(began.elapsed()).await;
            }
            let is_starting = self.lock().asks_all() && !stage.is_excluded();
            let pause_ms =
                if is_starting { self.parts.timings.heartbeat_interval_ms } else { REACHED_TELL_INTERVAL_MS };
            tokio::select! {
                biased;
                _ = stages.changed() => {}
                () = crate::ticks::pause(Duration::from_millis(pause_ms)) => {}
            }
        }
    }

    /// Starts an election at once if this node has no leader and has been running long enough. `waited` is
    /// the time since its start, and must be at least as long as a leader's lease, unless this node is the
    /// sole voter. openraft by itself would wait for a whole lease plus an election timeout.
    async fn campaign_if_overdue(&self, waited: Duration) {
        let own = self.own();
        let node_id = own.introduction.node_id;
        let lease = self.parts.timings.election_timeout_max_ms;
        let is_alone = own.membership.voter_ids().eq([node_id]);
        let is_overdue = is_alone || waited >= Duration::from_millis(lease);
        let follows = move |state: &openraft::RaftState<aspen_store::types::TypeConfig>| {
            // openraft elects a sole voter at once if its last vote was for itself. A second campaign would
            // abort that election.
            let elects_itself = is_alone && state.vote_ref().leader_id().node_id == node_id;
            state.server_state == openraft::ServerState::Follower && !elects_itself
        };
        if is_overdue && !own.has_leader && self.parts.raft.with_raft_state(follows).await.unwrap_or(false) {
            // A sole voter skips the pre-vote, because openraft would not start a pre-vote until the previous
            // leader's lease has expired.
            let with_pre_vote = !is_alone;
            // An error is ignored. It means that Raft has stopped, which the Raft actor reports.
            self.parts.raft.trigger().elect(with_pre_vote).await.ok();
        }
    }

    async fn keep_telling(&self, wire: &dyn Wire) {
        // For each member: its boot ID, and the position that was last sent to it. A member that restarts may
        // forget the position, so a new boot ID makes this node send it again.
        let mut told: BTreeMap<PublicKey, (NodeId, u64, DurablePosition)> = BTreeMap::new();
        loop {
            // Send no positions while this node still waits to be cleared of a possible rollback. This
            // process may be a copy of the real node, and a member treats whichever process sends a position
            // as the node's current process.
            self.stages.subscribe().wait_for(|(stage, _)| !stage.waits()).await.ok();
            let reached = self.parts.storage.log.reached();
            told.retain(|key, _| wire.admits(key));
            let members = wire
                .connected()
                .into_iter()
                .filter_map(|(id, key)| Some((id, key, self.process_of(&key)?.boot)));
            let due = members.filter(|(id, key, boot)| told.get(key) != Some(&(*id, *boot, reached)));
            let answers = due.map(|(id, key, boot)| async move {
                Some((id, key, boot, wire.tell(id, self.parts.boot, reached).await?))
            });
            for (member, key, boot, furthest) in join_all(answers).await.into_iter().flatten() {
                self.step(Event::Reminded(member, furthest)).await;
                told.insert(key, (member, boot, reached));
            }
            crate::ticks::pause(Duration::from_millis(REACHED_TELL_INTERVAL_MS)).await;
        }
    }

    /// Periodically writes the proofs of rollbacks and the members' log positions to disk. If the disk fails,
    /// the node keeps running and tries again, but loses the unsaved proofs and positions at a restart.
    async fn keep_stored(&self, wire: &dyn Wire) {
        let metadata = &self.parts.metadata;
        let mut tried = metadata.processes();
        let mut tried_at = Instant::now();
        let boots =
            |all: &[(PublicKey, Process)]| Vec::from_iter(all.iter().map(|(key, it)| (*key, it.boot)));
        loop {
            crate::ticks::pause(Duration::from_millis(REACHED_TELL_INTERVAL_MS)).await;
            let proofs = self.lock().to_store();
            if proofs.owner.is_some() && proofs != metadata.proofs() {
                self.store().await.ok();
            }
            let mut known: Vec<_> = self.lock().processes().collect();
            known.retain(|(key, _)| wire.admits(key));
            known.truncate(PEERS_MAX_COUNT);
            let is_old = tried_at.elapsed() >= Duration::from_millis(REACHED_SAVE_INTERVAL_MS);
            if known != metadata.processes() && (is_old || boots(&known) != boots(&tried)) {
                let metadata = metadata.clone();
                let processes = known.clone();
                if let Ok(Err(error)) = runtime::blocking(move || metadata.save_processes(&processes)).await {
                    tracing::warn!(
                        "could not store the log positions of the other members, retrying: {error}"
                    );
                }
                (tried, tried_at) = (known, Instant::now());
            }
        }
    }
}
