//! Checks the replies of followers before openraft sees them.
//!
//! openraft panics if a reply does not fit its request, or if a follower has lost entries that it has
//! acknowledged. This module turns such a reply into a network error. The leader then continues without that
//! follower, and does not send it the lost entries again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use aspen_model::NodeId;
use aspen_store::mutex::lock;
use aspen_store::types::{LogId, TypeConfig, Vote};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Unreachable;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::observe::Metrics;

/// The least time between two logged errors about the same follower.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Replies with this term or a higher one are rejected. No cluster gets that far, and a term near `u64::MAX`
/// would overflow.
const TERM_MAX: u64 = u64::MAX / 2;

/// A record of an append request that was sent to a follower, kept to check and time the reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) vote: Vote,
    pub(super) at: Instant,
    prev: Option<LogId>,
    last: Option<LogId>,
}

impl Sent {
    pub(super) fn now(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let (prev, last) = (request.prev_log_id, request.entries.last().map(|entry| entry.log_id));
        Self { vote: request.vote, at: Instant::now(), prev, last: last.or(prev) }
    }

    fn covers(&self, matched: Option<LogId>) -> bool {
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let is_before = |one, other| one == other || (one < other && index(one) < index(other));
        is_before(self.prev, matched) && is_before(matched, self.last)
    }
}

/// Why a follower's reply is invalid, and must not be passed to openraft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadReply {
    #[error("has lost log entry {0}, which it had acknowledged")]
    LostEntry(u64),
    #[error("sent a reply that does not fit the request")]
    Mismatch,
    #[error("reports the impossible vote {0}")]
    Vote(Vote),
    #[error("has a later vote for this node")]
    OwnVote,
}

/// The state that all `ReplyCheck`s share: the snapshots sent to each follower, when an error about it was
/// last logged, and Raft's metrics.
#[derive(Default)]
pub(super) struct Followers {
    known: Mutex<BTreeMap<NodeId, Follower>>,
    /// Raft's metrics, once Raft has started.
    pub(super) metrics: OnceLock<WatchReceiverOf<TypeConfig, Metrics>>,
}

#[derive(Debug, Default)]
struct Follower {
    snapshots_count: u64,
    last_snapshot: Option<LogId>,
    logged_at: Option<Instant>,
}

impl Followers {
    /// Forgets the nodes that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        lock(&self.known).retain(|node_id, _| is_member(*node_id));
    }
}

/// Checks the replies that one network client receives from its follower.
pub(super) struct ReplyCheck {
    followers: Arc<Followers>,
    node_id: NodeId,
    acknowledged: Option<LogId>,
    /// How many snapshots had been sent to this node ID when this `ReplyCheck` was created. The follower is
    /// not required to have the entries of those snapshots, because they may have gone to an earlier node
    /// with the same ID.
    earlier_snapshots_count: u64,
}

impl ReplyCheck {
    pub(super) fn new(followers: Arc<Followers>, node_id: NodeId) -> Self {
        let earlier_snapshots_count =
            lock(&followers.known).get(&node_id).map_or(0, |known| known.snapshots_count);
        Self { followers, node_id, acknowledged: None, earlier_snapshots_count }
    }

    /// Records that openraft considers the follower's log to match up to `matched`.
    pub(super) fn note_matched(&mut self, matched: Option<LogId>) {
        self.acknowledged = self.acknowledged.max(matched);
    }

    pub(super) fn append(&mut self, sent: &Sent, reply: &AppendResult<TypeConfig>) -> Result<(), BadReply> {
        match reply.clone() {
            Ok(matched) if sent.covers(matched) => {
                self.note_matched(matched);
                Ok(())
            }
            Err(AppendError::HigherVote(higher)) => higher_vote(&sent.vote, higher),
            Err(AppendError::Conflict { log_id: at, .. }) if sent.prev == Some(at) => {
                let had = self.acknowledged.max(self.snapshot_sent()).max(self.recorded_under(&sent.vote));
                let is_lost = had.is_some_and(|had| at.index <= had.index);
                if is_lost { Err(BadReply::LostEntry(at.index)) } else { Ok(()) }
            }
            _ => Err(BadReply::Mismatch),
        }
    }

    pub(super) fn snapshot(&self, sent: &Vote, last: Option<LogId>, replied: Vote) -> Result<(), BadReply> {
        if replied > *sent {
            return higher_vote(sent, replied);
        }
        let mut followers = lock(&self.followers.known);
        let follower = followers.entry(self.node_id).or_default();
        follower.snapshots_count += 1;
        follower.last_snapshot = last;
        Ok(())
    }

    /// The last entry that the follower has acknowledged, according to openraft's metrics. Returns `None` if
    /// this node's vote is no longer `vote`.
    ///
    /// `self.acknowledged` is not enough. When the follower's address changes, openraft remembers the
    /// follower's progress, but creates a new client with an empty `ReplyCheck`.
    fn recorded_under(&self, vote: &Vote) -> Option<LogId> {
        let metrics = self.followers.metrics.get()?.borrow_watched();
        *metrics.replication.as_ref().filter(|_| metrics.vote == *vote)?.get(&self.node_id)?
    }

    fn snapshot_sent(&self) -> Option<LogId> {
        let followers = lock(&self.followers.known);
        followers
            .get(&self.node_id)
            .filter(|known| known.snapshots_count > self.earlier_snapshots_count)?
            .last_snapshot
    }

    /// Returns the network error that openraft gets in place of a bad reply. Also logs the reply, at most
    /// once per `LOG_INTERVAL` for each follower.
    pub(super) fn reject(&self, reply: BadReply) -> Unreachable<TypeConfig> {
        let node_id = self.node_id;
        // Do not log an error if the follower reports a higher vote for this node. This node may have been
        // elected again since it sent the request.
        if reply == BadReply::OwnVote {
            return Unreachable::new(&reply);
        }
        // No simulated fault can cause such a reply, so in the simulation it proves a bug.
        if cfg!(madsim) {
            panic!("node {node_id} {reply}");
        }
        let mut followers = lock(&self.followers.known);
        let logged_at = &mut followers.entry(node_id).or_default().logged_at;
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::error!(
                peer = %node_id,
                "node {node_id} {reply}, so the leader continues without it. If its data directory was lost or rolled back, remove it (`aspen member remove {node_id}`), move the directory aside, and join it again"
            );
        }
        Unreachable::new(&reply)
    }
}

/// Checks a follower's reply that reports a `higher` vote than the one that was `sent`. Rejects a vote that
/// is not in fact higher, or whose term is at least `TERM_MAX`. Also rejects a higher vote for this node,
/// because that would make this node lead that term without an election.
fn higher_vote(sent: &Vote, higher: Vote) -> Result<(), BadReply> {
    let (own, other) = (sent.leader_id(), higher.leader_id());
    if higher <= *sent || other.term >= TERM_MAX {
        return Err(BadReply::Vote(higher));
    }
    if other.node_id == own.node_id { Err(BadReply::OwnVote) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        log_id::<TypeConfig>(term, NodeId(1), index)
    }

    fn sent() -> Sent {
        Sent {
            vote: Vote::new_committed(3, NodeId(1)),
            at: Instant::now(),
            prev: Some(id(1, 5)),
            last: Some(id(3, 9)),
        }
    }

    #[test]
    fn a_reply_must_fit_its_request() {
        let fits = |reply| ReplyCheck::new(Arc::default(), NodeId(2)).append(&sent(), &reply).is_ok();
        assert!([id(1, 5), id(2, 7), id(3, 9)].into_iter().all(|matched| fits(Ok(Some(matched)))));
        assert!(
            ![id(1, 4), id(3, 10), id(2, 99), id(4, 7)].into_iter().any(|matched| fits(Ok(Some(matched))))
        );
        assert!(!fits(Ok(None)));
        assert_eq!(
            [5, 4].map(|index| fits(Err(AppendError::Conflict { log_id: id(1, index), hint: None }))),
            [true, false]
        );
        let votes = [(4, 2), (2, 2), (4, 1), (u64::MAX, 2)]
            .map(|(term, node)| Vote::new_committed(term, NodeId(node)));
        assert_eq!(votes.map(|vote| fits(Err(AppendError::HigherVote(vote)))), [true, false, false, false]);
    }

    #[test]
    fn a_conflict_in_acknowledged_entries_or_snapshots_is_a_loss() {
        let (followers, conflict) =
            (Arc::<Followers>::default(), Err(AppendError::Conflict { log_id: id(1, 5), hint: None }));
        let client = || ReplyCheck::new(followers.clone(), NodeId(2));
        let (mut by_entries, mut by_snapshot) = (client(), client());
        by_entries.append(&sent(), &Ok(sent().last)).unwrap();
        assert_eq!(by_entries.append(&sent(), &conflict), Err(BadReply::LostEntry(5)));
        client().snapshot(&sent().vote, sent().prev, sent().vote).unwrap();
        assert_eq!(by_snapshot.append(&sent(), &conflict), Err(BadReply::LostEntry(5)));
        assert_eq!(client().append(&sent(), &conflict), Ok(()), "a new replication begins with a search");
    }

    #[test]
    fn removed_member_is_forgotten() {
        let followers = Arc::<Followers>::default();
        let checks = [2, 3].map(|id| ReplyCheck::new(followers.clone(), NodeId(id)));
        for check in &checks {
            check.snapshot(&sent().vote, sent().prev, sent().vote).unwrap();
        }
        followers.retain(|node_id| node_id != NodeId(2));
        assert_eq!(checks.map(|check| check.snapshot_sent()), [None, sent().prev]);
    }
}
