//! Asks voters whether they still accept this node as their leader, so that a linearizable read can trust
//! this node's state.
//!
//! openraft's own confirmation sends a heartbeat to every voter. This module asks only as many voters as a
//! majority needs, the fastest first. It asks further voters if an answer is late or a voter refuses.
//!
//! # Invariants
//!
//! - A voter counts only if it has accepted this node as leader, in this term, after the read began.
//! - A leader asks only while its lease is valid, that is, while a majority has confirmed it recently. Each
//!   question is a heartbeat, which keeps the voter from starting an election. So a leader that kept asking
//!   without a majority would prevent its own replacement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_membership::members::is_quorum;
use aspen_model::{NodeId, NodeInfo, limits};
use aspen_store::mutex::lock;
use aspen_store::types::{StoredMembership, TypeConfig, Vote};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::RaftNetworkFactory;
use openraft::network::{NetStreamAppend, RPCOption};
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::Instant;

use super::quorum_clock::QuorumClock;

/// Margin in the time that a leader waits for the fastest voters to confirm its leadership for a read. It
/// waits for twice the fastest voter's last round trip plus this margin, up to `ASK_ALL_AFTER_MAX`. Then it
/// asks all other voters too.
const ASK_ALL_MARGIN: Duration = Duration::from_millis(5);

/// The longest time that a leadership confirmation waits for the fastest voters, before it asks all other
/// voters too.
const ASK_ALL_AFTER_MAX: Duration = Duration::from_millis(100);

/// Longest wait for one voter's answer. The read's own timeout usually expires first.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long an unused network client stays in the pool before it is dropped. A pooled client's stream is thus
/// still open, because the peer closes an idle stream only after twice this time.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_millis(limits::STREAM_IDLE_MS);

/// Sends a node a heartbeat under this leader's vote, and returns whether the node still accepts that leader.
type Ask = dyn Fn(NodeId, NodeInfo, Vote) -> BoxFuture<'static, bool> + Send + Sync;

/// Asks the voters to confirm this node's leadership. Clones share the connections.
#[derive(Clone)]
pub struct ReadQuorum {
    ask: Arc<Ask>,
    clock: Arc<QuorumClock>,
}

impl ReadQuorum {
    /// Creates a `ReadQuorum` that will contact the voters through `network`. `network` must record their
    /// replies in `clock`, which is used to pick the fastest voters.
    pub(crate) fn over<N>(network: N, clock: Arc<QuorumClock>) -> Self
    where
        N: RaftNetworkFactory<TypeConfig> + Clone,
    {
        let clients = Clients { network, idle: Arc::default() };
        let ask = move |voter, node, vote| clients.clone().ask(voter, node, vote).boxed();
        Self { ask: Arc::new(ask), clock }
    }

    /// Returns whether a majority of the voters still accepts this node as the leader under `vote`. It sends
    /// heartbeats to as many voters as needed, the fastest first. `followers` are the nodes that have already
    /// confirmed, including this node, and are not asked.
    pub async fn confirm(
        &self,
        vote: Vote,
        membership: &StoredMembership,
        mut followers: BTreeSet<NodeId>,
    ) -> bool {
        if is_quorum(membership, |voter| followers.contains(&voter)) {
            return true;
        }
        let others = membership.voter_ids().filter(|voter| !followers.contains(voter)).collect();
        let (mut others, expected) = self.clock.fastest_first(others);
        let mut late =
            std::pin::pin!(tokio::time::sleep((expected * 2 + ASK_ALL_MARGIN).min(ASK_ALL_AFTER_MAX)));
        let mut is_late = false;
        // The voters that have confirmed, and those whose answer is still awaited.
        let mut confirmed_or_asked = followers.clone();
        let mut answers = FuturesUnordered::new();
        loop {
            while is_late || !is_quorum(membership, |voter| confirmed_or_asked.contains(&voter)) {
                let Some(voter) = others.pop_front() else { break };
                let node = membership.get_node(&voter).cloned().unwrap_or_default();
                let answer = (self.ask)(voter, node, vote);
                answers.push(async move { (voter, answer.await) });
                confirmed_or_asked.insert(voter);
            }
            tokio::select! {
                biased;
                answer = answers.next() => match answer {
                    Some((voter, true)) => {
                        followers.insert(voter);
                        if is_quorum(membership, |voter| followers.contains(&voter)) {
                            return true;
                        }
                    }
                    Some((voter, false)) => {
                        confirmed_or_asked.remove(&voter);
                    }
                    None => return false,
                },
                () = &mut late, if !is_late => is_late = true,
            }
        }
    }
}

/// A pool of network clients for other nodes, so that successive leadership confirmations reuse them.
#[derive(Clone)]
struct Clients<N: RaftNetworkFactory<TypeConfig>> {
    network: N,
    idle: Arc<Mutex<Idle<N>>>,
}

type Client<N> = <N as RaftNetworkFactory<TypeConfig>>::Network;

/// The unused clients of each node, each with the time of its last reply.
type Idle<N> = BTreeMap<NodeId, Vec<(Client<N>, Instant)>>;

impl<N: RaftNetworkFactory<TypeConfig>> Clients<N> {
    async fn ask(mut self, voter: NodeId, node: NodeInfo, vote: Vote) -> bool {
        let kept = {
            let mut idle = lock(&self.idle);
            // Drop the expired clients of all nodes, and not only of the node that is asked now. A removed
            // voter is never asked again, so its clients would otherwise stay forever.
            idle.retain(|_, kept| {
                kept.retain(|(_, used_at)| used_at.elapsed() < CLIENT_IDLE_TIMEOUT);
                !kept.is_empty()
            });
            idle.get_mut(&voter).and_then(Vec::pop)
        };
        let mut client = match kept {
            Some((client, _)) => client,
            None => self.network.new_heartbeat_client(voter, &node).await,
        };
        let follows = follows(&mut client, vote).await;
        if follows {
            let mut idle = lock(&self.idle);
            idle.entry(voter).or_default().push((client, Instant::now()));
        }
        follows
    }
}

async fn follows(client: &mut impl NetStreamAppend<TypeConfig>, vote: Vote) -> bool {
    let question = AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() };
    let answer = async {
        let mut answers = client
            .stream_append(futures::stream::iter([question]), RPCOption::new(CONFIRMATION_TIMEOUT))
            .await
            .ok()?;
        answers.next().await?.ok()
    };
    let answer = tokio::time::timeout(CONFIRMATION_TIMEOUT, answer).await;
    matches!(answer, Ok(Some(Ok(_) | Err(AppendError::Conflict { .. }))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters of whom some follow at once, some refuse, and the others never answer. Also tells who was
    /// asked.
    fn read_quorum(follow: &'static [u64], refuse: &'static [u64]) -> (ReadQuorum, Arc<Mutex<Vec<u64>>>) {
        let asked = Arc::<Mutex<Vec<u64>>>::default();
        let ask = {
            let asked = asked.clone();
            move |voter: NodeId, _, _| {
                asked.lock().unwrap().push(voter.0);
                async move {
                    if !follow.contains(&voter.0) && !refuse.contains(&voter.0) {
                        std::future::pending::<()>().await;
                    }
                    follow.contains(&voter.0)
                }
                .boxed()
            }
        };
        (ReadQuorum { ask: Arc::new(ask), clock: Arc::default() }, asked)
    }

    fn membership(sets: &[&[u64]]) -> StoredMembership {
        let sets: Vec<BTreeSet<NodeId>> =
            sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
        let nodes: BTreeMap<_, _> = sets.iter().flatten().map(|id| (*id, NodeInfo::default())).collect();
        StoredMembership::new(None, openraft::Membership::new(sets, nodes).unwrap())
    }

    async fn confirm(read_quorum: &ReadQuorum, sets: &[&[u64]], followers: &[u64]) -> bool {
        let followers = followers.iter().copied().map(NodeId).collect();
        read_quorum.confirm(Vote::new_committed(1, NodeId(1)), &membership(sets), followers).await
    }

    #[tokio::test(start_paused = true)]
    async fn no_more_voters_are_asked_than_a_majority_takes() {
        let (read_quorum, asked) = read_quorum(&[2, 3, 4, 5], &[]);
        assert!(confirm(&read_quorum, &[&[1]], &[1]).await);
        assert!(confirm(&read_quorum, &[&[1, 2, 3]], &[1, 3]).await, "the node that reads follows");
        assert_eq!(*asked.lock().unwrap(), [0; 0]);
        assert!(confirm(&read_quorum, &[&[1, 2, 3]], &[1]).await);
        assert_eq!(*asked.lock().unwrap(), [2]);
        assert!(confirm(&read_quorum, &[&[1, 2, 3, 4, 5]], &[1]).await);
        assert_eq!(*asked.lock().unwrap(), [2, 2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn other_voters_are_asked_where_the_first_refuse_or_are_late() {
        let began = Instant::now();
        let (unwilling, asked) = read_quorum(&[], &[2, 3]);
        assert!(!confirm(&unwilling, &[&[1, 2, 3]], &[1]).await);
        assert_eq!(*asked.lock().unwrap(), [2, 3]);
        assert_eq!(began.elapsed(), Duration::ZERO, "a refusal is not waited out");

        let (silent, _) = read_quorum(&[3], &[]);
        assert!(confirm(&silent, &[&[1, 2, 3]], &[1]).await);
        assert!((ASK_ALL_MARGIN..ASK_ALL_AFTER_MAX).contains(&began.elapsed()), "{:?}", began.elapsed());
        let minority = confirm(&silent, &[&[1, 2, 3, 4, 5]], &[1]);
        assert!(
            tokio::time::timeout(CONFIRMATION_TIMEOUT, minority).await.is_err(),
            "two of five are no majority"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_changing_membership_takes_a_majority_of_the_old_and_of_the_new_voters() {
        let (read_quorum, _) = read_quorum(&[2, 5], &[3, 4, 6]);
        assert!(!confirm(&read_quorum, &[&[1, 2, 3], &[4, 6, 3]], &[1]).await);
        assert!(confirm(&read_quorum, &[&[1, 2, 3], &[1, 5, 6]], &[1]).await);
    }
}
