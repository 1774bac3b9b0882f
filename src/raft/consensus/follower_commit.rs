//! Lets a follower in a cluster of three voters commit an entry by itself, one round trip before the leader's
//! notification could arrive.
//!
//! The leader announces how far it has flushed its log. If a follower has flushed an announced entry too,
//! that entry is on two of the three disks. The follower then raises its commit index as if the leader had
//! told it to. See ADR 0051.
//!
//! # Invariants
//!
//! - A follower commits only an entry of the leader's term, which both nodes have flushed under that leader's
//!   vote.
//! - The leader announces nothing while the membership changes.
//! - The leader records an entry before it announces it. Its reads can then wait for every write that a
//!   follower may have acknowledged.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use aspen_model::NodeId;
use aspen_store::mutex::lock;
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};
use aspen_store::types::{LogId, StoredMembership, TypeConfig, Vote};
use openraft::alias::LeaderIdOf;
use openraft::raft::{AppendEntriesRequest, FlushPoint};
use openraft::{RaftState, ServerState};
use tokio::sync::mpsc;

use super::observe::Metrics;
use crate::RaftHandle;

/// The number of voters at which followers can commit entries by themselves. With three voters, the leader
/// and any one follower form a majority.
const VOTER_COUNT: usize = 3;

/// While a leader's proposed but unapplied writes exceed this size, it stops telling followers how far it has
/// flushed its log. Followers may commit such entries by themselves, so reads must wait for all of them, and
/// would then wait for the whole backlog.
const BACKLOG_MAX_BYTES: usize = 512 * 1024;

/// Tracks the last entry that this leader has announced to its followers as flushed. Followers may commit
/// announced entries by themselves. Also tracks the size of the leader's unapplied writes.
#[derive(Debug, Default)]
pub struct Announced {
    last: Mutex<Option<LogId>>,
    /// The total size of the writes that this leader has proposed and not applied yet.
    backlog_bytes: AtomicUsize,
}

/// Counts a write's bytes as proposed but not yet applied, until this value is dropped.
pub struct InBacklog<'a>(&'a Announced, usize);

impl Drop for InBacklog<'_> {
    fn drop(&mut self) {
        self.0.backlog_bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Announced {
    /// Returns the index of the last entry that this node has announced to followers as flushed, or `None`
    /// unless `leader` proposed that entry. Followers may have committed up to that index by themselves.
    pub fn index_under(&self, leader: &LeaderIdOf<TypeConfig>) -> Option<u64> {
        lock(&self.last).filter(|announced| announced.leader_id == *leader).map(|announced| announced.index)
    }

    pub fn propose(&self, bytes: usize) -> InBacklog<'_> {
        self.backlog_bytes.fetch_add(bytes, Ordering::Relaxed);
        InBacklog(self, bytes)
    }

    /// Whether the leader's whole log is likely to be committed within a round trip. That is assumed if its
    /// unapplied writes take at most `BACKLOG_MAX_BYTES`, and one of `voters` has all committed entries.
    pub fn commits_soon(&self, metrics: &Metrics, voters: &[NodeId]) -> bool {
        let matched = |voter| *metrics.replication.as_ref()?.get(voter)?;
        self.backlog_bytes.load(Ordering::Relaxed) <= BACKLOG_MAX_BYTES
            && voters.iter().any(|voter| matched(voter) >= metrics.local_committed)
    }

    pub fn record(&self, flushed: LogId) {
        #[cfg(madsim)]
        if planted::has(Bug::AnnouncementForgotten) {
            return;
        }
        let mut announced = lock(&self.last);
        *announced = announced.max(Some(flushed));
    }
}

/// Whether followers can commit by themselves under this membership: it has three voters, and is not joint.
pub fn is_possible(membership: &StoredMembership) -> bool {
    matches!(&membership.membership().get_joint_config()[..], [voters] if voters.len() == VOTER_COUNT)
}

/// Returns the last flushed entry, which this leader may announce so that followers can commit it by
/// themselves, and the voters to notify. Returns `None` unless this node leads a committed membership of
/// three voters, and proposed that entry in its current term.
///
/// Read `state` after `flush`, so that the membership in `state` is at least as new as the flushed entry.
pub fn announcement(
    state: &RaftState<TypeConfig>,
    flush: &FlushPoint<TypeConfig>,
) -> Option<(LogId, Vec<NodeId>)> {
    let flushed = own_entry(flush)?;
    let memberships = &state.membership_state;
    if state.server_state != ServerState::Leader || *state.vote_ref() != flush.vote {
        return None;
    }
    let membership = memberships.effective();
    let leader = flushed.leader_id.node_id;
    let is_settled = membership.log_id() == memberships.committed().log_id();
    #[cfg(madsim)]
    let (membership, is_settled) = match planted::has(Bug::CommitByOldVoters) {
        true => (memberships.committed(), true),
        false => (membership, is_settled),
    };
    #[cfg(madsim)]
    let flushed =
        state.log_ids.last().copied().filter(|_| planted::has(Bug::LeaderNotFlushed)).unwrap_or(flushed);
    let others: Vec<NodeId> = membership.voter_ids().filter(|voter| *voter != leader).collect();
    let leader_votes = others.len() < VOTER_COUNT;
    if !(is_settled && is_possible(membership) && leader_votes) {
        return None;
    }
    #[cfg(madsim)]
    if planted::skips_assertions() {
        return Some((flushed, others));
    }
    assert!(Some(flushed) <= flush.last_log_id, "a leader announces only what it has flushed");
    assert_eq!(
        memberships.effective().log_id(),
        memberships.committed().log_id(),
        "a leader announces nothing while the membership changes"
    );
    Some((flushed, others))
}

/// The last flushed entry, but only if the leader in `flush.vote` proposed it. An entry of an earlier leader
/// gives `None`.
fn own_entry(flush: &FlushPoint<TypeConfig>) -> Option<LogId> {
    flush.last_log_id.filter(|last| flush.vote == vote_of(*last))
}

fn vote_of(entry: LogId) -> Vote {
    Vote::new_committed(entry.leader_id.term, entry.leader_id.node_id)
}

/// The last entry that both the leader and this follower have flushed.
fn flushed_on_both(announced: LogId, flush: &FlushPoint<TypeConfig>) -> Option<LogId> {
    let own = own_entry(flush).filter(|own| own.leader_id == announced.leader_id)?;
    #[cfg(madsim)]
    if planted::has(Bug::FollowerNotFlushed) {
        return Some(announced);
    }
    Some(own.min(announced))
}

/// The follower's loop for committing entries by itself. `announcements` says how far the leader has flushed
/// its log, and an entry is committed once this follower has flushed it too. Returns when the channel closes
/// or Raft stops.
pub async fn follow(raft: RaftHandle, mut announcements: mpsc::Receiver<LogId>) {
    let mut flushes = raft.watch_log_progress();
    let mut announced = None;
    let mut committed = None;
    loop {
        let is_behind = announced > committed;
        tokio::select! {
            biased;
            next = announcements.recv() => match next {
                Some(next) => announced = announced.max(Some(next)),
                None => return,
            },
            changed = flushes.changed(), if is_behind => if changed.is_err() {
                return;
            },
        }
        let (Some(entry), Some(flush)) = (announced, flushes.get()) else { continue };
        if flush.vote > vote_of(entry) {
            announced = None;
        } else if let Some(both) = flushed_on_both(entry, &flush).filter(|both| Some(*both) > committed) {
            check_commit(both, entry, &flush);
            committed = Some(both);
            let request = AppendEntriesRequest {
                vote: vote_of(both),
                prev_log_id: None,
                leader_commit: committed,
                entries: Vec::new(),
            };
            // An error is ignored. It means that Raft has stopped, which the Raft actor reports.
            raft.append_entries(request).await.ok();
        }
    }
}

/// Checks the result of `flushed_on_both`. The checks hold whatever a peer announces, so only a bug fails
/// them.
fn check_commit(committed: LogId, announced: LogId, flush: &FlushPoint<TypeConfig>) {
    #[cfg(madsim)]
    if planted::skips_assertions() {
        return;
    }
    assert!(committed <= announced, "a follower commits only what the leader has flushed");
    assert!(Some(committed) <= flush.last_log_id, "a follower commits only what it has flushed");
    assert_eq!(vote_of(committed), flush.vote, "a follower commits only entries of its leader's term");
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;

    use super::*;

    fn entry(term: u64, index: u64) -> LogId {
        log_id::<TypeConfig>(term, NodeId(1), index)
    }

    #[test]
    fn a_follower_commits_only_what_both_have_flushed_in_the_term_of_the_entry() {
        let commits = |vote_term, last| {
            let flush = FlushPoint::new(Vote::new_committed(vote_term, NodeId(1)), Some(last));
            flushed_on_both(entry(3, 10), &flush)
        };
        assert_eq!(commits(3, entry(3, 12)), Some(entry(3, 10)));
        assert_eq!(commits(3, entry(3, 8)), Some(entry(3, 8)));
        assert_eq!(commits(3, entry(2, 7)), None, "a majority does not commit an entry of an earlier term");
        assert_eq!(commits(5, entry(3, 10)), None, "a later leader brought it, and another may replace it");
        assert_eq!(commits(5, entry(5, 12)), None);
    }

    #[test]
    fn no_announcement_fails_the_checks_of_a_commit() {
        let leaders = || (1..=3).flat_map(|term| [1, 2].map(|node| (term, NodeId(node))));
        let entries = || {
            leaders().flat_map(|(term, node)| [0, 5, u64::MAX].map(|at| log_id::<TypeConfig>(term, node, at)))
        };
        let votes =
            leaders().flat_map(|(term, node)| [Vote::new(term, node), Vote::new_committed(term, node)]);
        let mut commits = 0;
        for flush in votes.flat_map(|vote| entries().map(move |last| FlushPoint::new(vote, Some(last)))) {
            for announced in entries() {
                if let Some(both) = flushed_on_both(announced, &flush) {
                    check_commit(both, announced, &flush);
                    commits += 1;
                }
            }
        }
        assert_eq!(commits, 6 * 3 * 3, "each leader's entries are committed under its own vote");
    }

    #[test]
    #[should_panic = "a follower commits only what it has flushed"]
    fn a_commit_beyond_the_flushed_log_fails_its_check() {
        let flush = FlushPoint::new(Vote::new_committed(3, NodeId(1)), Some(entry(3, 8)));
        check_commit(entry(3, 10), entry(3, 10), &flush);
    }

    #[test]
    fn nothing_is_announced_that_reads_would_wait_long_for() {
        let (announced, mut metrics) = (Announced::default(), Metrics::new_initial(NodeId(1)));
        metrics.local_committed = Some(entry(3, 10));
        metrics.replication = Some([(NodeId(2), Some(entry(3, 10))), (NodeId(3), Some(entry(3, 4)))].into());
        assert!(!announced.commits_soon(&metrics, &[NodeId(3)]), "the only voter that answers lags");
        let large = announced.propose(BACKLOG_MAX_BYTES + 1);
        assert!(!announced.commits_soon(&metrics, &[NodeId(2), NodeId(3)]));
        drop(large);
        assert!(announced.commits_soon(&metrics, &[NodeId(2), NodeId(3)]));
    }

    #[test]
    fn an_announcement_counts_only_in_its_own_term() {
        let announced = Announced::default();
        [entry(3, 10), entry(3, 9)].into_iter().for_each(|flushed| announced.record(flushed));
        assert_eq!(announced.index_under(&entry(3, 0).leader_id), Some(10));
        assert_eq!(announced.index_under(&entry(5, 0).leader_id), None, "the log may be shorter by now");
    }
}
