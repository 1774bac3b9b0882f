//! Tracks whether this member is cut off, which means that it has had no leader for longer than an election
//! takes.
//!
//! A member cannot tell whether it has lost its peers or the cluster has lost its quorum, so both count. One
//! task polls Raft, so that a request to a healthy member only reads a flag.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use aspen_raft::consensus::observe::{self, Route};
use tokio::sync::watch;

use crate::replica::Replica;

/// Time without a leader after which a member counts as cut off, unless its election timeouts need more.
/// Kubernetes' controllers make two attempts of 5 s to renew their leadership, and the second one must not be
/// held.
const CUT_OFF_AFTER_MS: u64 = 3_000;

/// Reports whether this member is cut off from the leader.
pub struct LeaderContact {
    replica: Arc<Replica>,
    /// Whether the last poll found the member cut off. Every such poll notifies the receivers.
    was_cut_off: watch::Receiver<bool>,
}

impl LeaderContact {
    pub(super) fn start(replica: Arc<Replica>) -> Self {
        let (sender, was_cut_off) = watch::channel(false);
        replica.consensus.alarm.spawn(publish(Arc::downgrade(&replica), sender));
        Self { replica, was_cut_off }
    }

    /// Whether this member has had no leader for some seconds, and still has none.
    pub fn is_cut_off(&self) -> bool {
        let was_cut_off = *self.was_cut_off.borrow();
        was_cut_off && !self.replica.has_leader()
    }

    /// Waits, without a timeout, until this member is cut off.
    pub async fn await_cut_off(&self) {
        let mut polls = self.was_cut_off.clone();
        while !self.is_cut_off() {
            if polls.changed().await.is_err() {
                // The polling task has ended because the runtime is shutting down.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Checks in each heartbeat interval whether the member is cut off. Runs until the replica is dropped.
async fn publish(replica: Weak<Replica>, sender: watch::Sender<bool>) {
    // Keep the latest contact here, because Raft forgets a leader's last confirmation when that leader steps
    // down.
    let mut contact_at = Instant::now();
    while let Some(replica) = replica.upgrade() {
        contact_at = last_contact(&replica).map_or(contact_at, |at| at.max(contact_at));
        let limit_ms = CUT_OFF_AFTER_MS.max(replica.timings.quorum_lost_after_ms());
        let is_cut_off = contact_at.elapsed() >= Duration::from_millis(limit_ms);
        sender.send_if_modified(|was_cut_off| {
            *was_cut_off = is_cut_off;
            is_cut_off
        });
        let pause = Duration::from_millis(replica.timings.heartbeat_interval_ms);
        drop(replica);
        aspen_raft::ticks::pause(pause).await;
    }
}

/// Returns when this node last heard a leader, or was confirmed as the leader by a majority.
fn last_contact(replica: &Replica) -> Option<Instant> {
    let Replica { consensus, raft, .. } = replica;
    match replica.route() {
        // A node that is no running member never counts as cut off, because it has more precise errors for
        // its clients.
        Route::NotInitialized | Route::Stopped(_) => Some(Instant::now()),
        _ if replica.is_removed() => Some(Instant::now()),
        Route::Local => observe::with_metrics(raft, |metrics| consensus.quorum.confirmed_at(metrics)),
        Route::Remote(_) | Route::NoLeader(_) => consensus.heard_at(),
    }
}
