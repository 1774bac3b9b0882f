//! What only a leader knows, for all nodes: how old their states may be, and how far the members have got.
//!
//! A follower asks its leader again and again. It counts the age of its state from the moment before it asked, so
//! that an answer which is held up on its way makes the state look older, and never younger.
//!
//! # Invariants
//! One question is under way at a time, and after each there is a pause of about one heartbeat interval, or longer on an
//! idle follower (`poll_pace.rs`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use aspen_model::{KvError, LeaderView, MemberProgress, NodeId};
use aspen_store::types::Vote;
use openraft::ServerState;

use super::millis;
use super::replica::Replica;
use crate::consensus::membership;
use crate::consensus::observe::{self, Metrics};

/// Least time between two confirmations that a leader notes for itself, so that few of its stale reads ask Raft.
const OWN_CONFIRMATION_INTERVAL_MS: u64 = 5;

/// Time that a stale read on the leader waits for the commit index. Raft does not answer while it waits for a disk.
const OWN_CONFIRMATION_TIMEOUT_MS: u64 = 50;

/// This node's own view while it leads, and otherwise the last one that it got from a leader.
pub(super) struct LeaderViews {
    replica: Arc<Replica>,
    /// The leader's last answer, and when it was asked for.
    heard: Mutex<Option<(Instant, LeaderView)>>,
    stale_read_count: AtomicU64,
}

impl LeaderViews {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, heard: Mutex::default(), stale_read_count: AtomicU64::new(0) }
    }

    /// Notes that a client is told the age of the state.
    pub(super) fn note_stale_read(&self) {
        self.stale_read_count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn stale_read_count(&self) -> u64 {
        self.stale_read_count.load(Ordering::Relaxed)
    }

    /// What this node knows as the leader.
    pub(super) async fn leader_view(&self) -> Result<LeaderView, KvError> {
        let unconfirmed = || KvError::NoQuorum {
            waited_ms: 0,
            reason: "no majority of the voters has confirmed the leader yet".to_owned(),
        };
        let (vote, confirmed_at) = self.confirmation().ok_or_else(unconfirmed)?;
        let applied_index = self.visible_index(vote).await.ok_or_else(unconfirmed)?;
        let members = observe::look(&self.replica.raft, |metrics| {
            metrics.membership_config.nodes().map(|(node_id, _)| progress(metrics, *node_id)).collect()
        });
        Ok(LeaderView { applied_index, confirmed_ago: confirmed_at.elapsed(), members })
    }

    /// The moment from before which this node's state holds every acknowledged write; absent if it does not know.
    pub(super) fn fresh_at(&self) -> Option<Instant> {
        let replica = &self.replica;
        replica.freshness.fresh_at(replica.reader.applied_index())
    }

    /// How far a member has got, by the newest word of a leader.
    pub(super) fn progress_of(&self, metrics: &Metrics, node_id: NodeId) -> MemberProgress {
        if metrics.state == ServerState::Leader {
            return progress(metrics, node_id);
        }
        let unknown = MemberProgress { node_id, matched_index: None, last_heard_ms: None };
        let heard = self.heard.lock().expect("no code panics while it holds this lock");
        let Some((asked_at, view)) = &*heard else { return unknown };
        let ago_ms = millis(asked_at.elapsed());
        if ago_ms > self.replica.timings.quorum_lost_after_ms() {
            return unknown;
        }
        let known = view.members.iter().find(|member| member.node_id == node_id);
        known.map_or(unknown, |known| MemberProgress {
            last_heard_ms: known.last_heard_ms.map(|ms| ms.saturating_add(ago_ms)),
            ..known.clone()
        })
    }

    /// Takes the leader's answer to a query that was sent at `asked_at`.
    pub(super) fn note(&self, asked_at: Instant, view: LeaderView) {
        let Replica { freshness, reader, .. } = &*self.replica;
        if let Some(moment) = asked_at.checked_sub(view.confirmed_ago) {
            freshness.confirmed(view.applied_index, moment, reader.applied_index());
        }
        *self.heard.lock().expect("no code panics while it holds this lock") = Some((asked_at, view));
    }

    /// Brings [`Self::fresh_at`] up to date if this node leads.
    pub(super) async fn note_own_confirmation(&self) {
        let Replica { freshness, reader, .. } = &*self.replica;
        let Some((vote, moment)) = self.confirmation() else { return };
        let interval = Duration::from_millis(OWN_CONFIRMATION_INTERVAL_MS);
        if freshness.last_confirmed().is_some_and(|noted_ago| noted_ago < moment.elapsed() + interval) {
            return;
        }
        let timeout = Duration::from_millis(OWN_CONFIRMATION_TIMEOUT_MS);
        if let Ok(Some(index)) = Box::pin(tokio::time::timeout(timeout, self.visible_index(vote))).await {
            freshness.confirmed(index, moment, reader.applied_index());
        }
    }

    /// If this node leads: its vote, and the last moment at which a majority followed it.
    fn confirmation(&self) -> Option<(Vote, Instant)> {
        let replica = &self.replica;
        let (confirmed_at, vote) = observe::look(&replica.raft, |metrics| {
            // What earlier leaders have committed is applied once an entry of this leader is.
            let is_caught_up =
                metrics.last_applied.is_some_and(|applied| applied.leader_id == *metrics.vote.leader_id());
            if metrics.state != ServerState::Leader || !is_caught_up {
                return None;
            }
            Some((replica.freshness.quorum.confirmed_at(metrics)?, metrics.vote))
        })?;
        #[cfg(madsim)]
        if aspen_store::testing::planted::has(aspen_store::testing::planted::Bug::UnconfirmedTakenForFresh) {
            return Some((vote, Instant::now()));
        }
        Some((vote, confirmed_at))
    }

    /// The last log index that any member may have applied under this node's vote; absent if the vote has changed. A
    /// follower can apply an entry, and answer its clients, before the leader does.
    async fn visible_index(&self, vote: Vote) -> Option<u64> {
        // Followers learn of a commit before Raft's metrics show it.
        let committed = self.replica.raft.with_raft_state(move |state| {
            state.local_committed().filter(|_| *state.vote_ref() == vote).map(|committed| committed.index)
        });
        let committed = committed.await.ok()??;
        Some(committed).max(self.replica.freshness.announced.index_under(vote.leader_id()))
    }
}

/// How far a member has got, as this node knows while it leads.
fn progress(metrics: &Metrics, node_id: NodeId) -> MemberProgress {
    // A leader does not hear from itself.
    let heard = metrics.heartbeat.as_ref().filter(|_| node_id != metrics.id);
    let heard = heard.and_then(|heard| heard.get(&node_id)?.as_ref());
    MemberProgress {
        node_id,
        matched_index: membership::matched_index(metrics, node_id),
        last_heard_ms: heard.map(|heard| millis(openraft::Instant::elapsed(&**heard))),
    }
}
