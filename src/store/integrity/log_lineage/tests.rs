use std::path::Path;

use aspen_model::{Admission, ClusterVersion, NodeId, Request};
use openraft::EntryPayload;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log_id;

use super::Relation::{Contains, Lacks, Twin};
use super::*;
use crate::files::disk::SimulatedDisk;
use crate::files::durability::watermarks::Watermarks;
use crate::mvcc::encoding::encode_request;
use crate::state::{StateMachine, store};
use crate::types::{Entry, TypeConfig};
use crate::wal::DiskLog;

fn id(term: u64, index: u64) -> LogId {
    log_id::<TypeConfig>(term, NodeId(1), index)
}

struct Node {
    log: DiskLog,
    state: StateMachine,
    history: LogLineage,
}

impl Node {
    /// Entry 0 raises the version. Each further one is a term with the value that it puts, or a blank for an
    /// empty value.
    async fn with(version: ClusterVersion, puts: &[(u64, &'static str)], applied_count: usize) -> Self {
        let request = |request: Request| EntryPayload::Normal(encode_request(&request).unwrap());
        let first =
            Entry { log_id: id(1, 0), payload: request(Request::new(Admission::raise_version(version))) };
        let rest = (1..).zip(puts).map(|(index, &(term, value))| Entry {
            log_id: id(term, index),
            payload: if value.is_empty() { EntryPayload::Blank } else { request(Request::put("k", value)) },
        });
        let entries: Vec<Entry> = [first].into_iter().chain(rest).collect();
        let (dir, watermarks) = (Path::new("/data/log"), Arc::new(Watermarks::default()));
        let mut log =
            DiskLog::open_on(SimulatedDisk::new("/data", 0).mount(), dir, watermarks.clone()).unwrap();
        let mut state = store::in_memory(watermarks);
        log.blocking_append(entries.clone()).await.unwrap();
        let applied = entries.into_iter().take(applied_count + 1).map(|entry| Ok((entry, None)));
        state.apply(futures::stream::iter(applied)).await.unwrap();
        Self { history: LogLineage::new(log.reader(), state.reader()), log, state }
    }

    async fn new(puts: &[(u64, &'static str)], applied_count: usize) -> Self {
        Self::with(ClusterVersion::FIFTH, puts, applied_count).await
    }

    async fn at(&self, term: u64, index: u64) -> Position {
        self.history.position(id(term, index)).await.unwrap()
    }

    async fn relation(&self, other: Position) -> Relation {
        self.history.relation(&other).await.unwrap()
    }

    async fn purge(&mut self, to: LogId) {
        assert!(self.state.reader().checkpoint().unwrap());
        self.log.purge(to).await.unwrap();
    }
}

const PUTS: [(u64, &str); 6] = [(1, "a"), (2, ""), (2, "b"), (2, "c"), (3, ""), (3, "d")];

#[tokio::test]
async fn a_position_is_the_same_however_far_a_node_has_applied() {
    let whole = Node::new(&PUTS, PUTS.len()).await;
    for applied_count in 0..PUTS.len() {
        let node = Node::new(&PUTS, applied_count).await;
        for (index, (term, _)) in (1..).zip(PUTS) {
            let position = node.at(term, index).await;
            assert!(position.lineage.is_some());
            assert_eq!(position, whole.at(term, index).await, "entry {index} after {applied_count}");
        }
    }
}

#[tokio::test]
async fn an_earlier_difference_shows_in_every_later_entry_with_the_same_id() {
    let fork = Node::new(&[(1, "a"), (2, ""), (2, "x"), (2, "c"), (2, "e")], 2).await;
    for applied_count in [0, 3, 6] {
        let node = Node::new(&PUTS, applied_count).await;
        let mut relations = Vec::new();
        for index in 2..=5 {
            relations.push(node.relation(fork.at(2, index).await).await);
        }
        assert_eq!(relations, [Contains, Twin, Twin, Lacks]);
        assert_eq!(node.relation(id(3, 7).into()).await, Lacks);
    }
}

#[tokio::test]
async fn anchors_decide_for_purged_entries() {
    let mut node = Node::new(&PUTS, PUTS.len()).await;
    let own = node.at(2, 4).await;
    node.purge(id(3, 6)).await;
    let won_again = Node::new(&[(1, "a"), (2, ""), (2, "x"), (2, "c")], 4).await;
    let went_on = Node::new(&[(1, "a"), (1, "x"), (1, "y")], 3).await;
    assert_eq!(node.relation(own).await, Contains);
    assert_eq!(node.relation(won_again.at(2, 4).await).await, Twin);
    assert_eq!(node.relation(went_on.at(1, 3).await).await, Lacks);
}

#[tokio::test]
async fn below_version_5_only_the_ids_and_their_order_decide() {
    let mut node = Node::with(ClusterVersion::FOURTH, &PUTS, PUTS.len()).await;
    assert_eq!(node.at(2, 4).await.lineage, None);
    assert_eq!(node.relation(id(1, 3).into()).await, Lacks);
    node.purge(id(2, 4)).await;
    assert_eq!(node.relation(id(1, 3).into()).await, Contains);
    assert_eq!(node.relation(id(3, 3).into()).await, Lacks);
}

#[tokio::test]
async fn no_history_has_the_entry_that_a_diverged_applicant_names() {
    let mut node = Node::new(&PUTS, PUTS.len()).await;
    assert_eq!(node.relation(id(0, u64::MAX).into()).await, Lacks);
    node.purge(id(3, 6)).await;
    assert_eq!(node.relation(id(0, u64::MAX).into()).await, Lacks);
}

#[tokio::test]
async fn the_tail_has_the_last_uncommitted_entry_of_each_leader() {
    let mut node = Node::new(&PUTS, 1).await;
    node.purge(id(1, 1)).await;
    let tail = node.history.tail(id(1, 1)).await.unwrap();
    assert_eq!(Vec::from_iter(tail.iter().map(|it| it.log_id)), [id(3, 6), id(2, 4)]);
    assert_eq!(node.history.last_up_to(id(2, 9)).await.unwrap(), Some(id(2, 4)));
}
