//! Removals and demotions, and what a node answers if it is not a member.

use std::time::Duration;

use aspen_model::{ClusterError, KvError, MembershipChange, NodeId, RangeRequest, Request, limits};
use aspen_raft::backend::{ClusterController, KeyValueStore};
use aspen_service::members::removal;
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::mvcc::machine::Machine;
use aspen_store::mvcc::release::AutomaticRemoval;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{cluster_of, disturb_answer, get, key, put, removal_of, three};
use crate::support::faults::{Failure, Fate, Gate};
use crate::support::rpc::RpcKind;
use crate::support::storage::Storage;
use crate::support::{AspenRouter, commit, ids, info};

in_memory!(
    a_node_of_no_cluster_serves_nobody,
    a_removed_node_says_so_at_once,
    a_removal_whose_answer_is_lost_is_known_to_be_made,
    a_node_that_removes_itself_knows_that_it_did,
    a_learner_whose_healing_was_interrupted_is_not_reported_as_demoted,
);

/// A node that was told of no cluster says so at once, to readers of any kind and to writers.
async fn a_node_of_no_cluster_serves_nobody(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.add_node(1).await;
    let service = router.serve(1).await;
    assert_eq!(service.kv.write(put("k", "v").into()).await, Err(KvError::NotInitialized));
    assert_eq!(get(&service, "k").await, Err(KvError::NotInitialized));
    let stale = RangeRequest { serializable: true, ..RangeRequest::get(key("k")) };
    assert_eq!(service.kv.read(stale).await, Err(KvError::NotInitialized));
}

/// A removed node refuses at once, so that its clients go to another one.
async fn a_removed_node_says_so_at_once(storage: Storage) {
    let (router, services) = three(storage).await;
    services[2].kv.write(put("k", "v").into()).await.unwrap();
    router.shut_out(3);
    let _watch = AbortOnDropHandle::new(tokio::spawn(removal::watch(services[2].replica.clone())));
    let removed = KvError::Removed { node_id: NodeId(3) };
    let stale = || RangeRequest { serializable: true, ..RangeRequest::get(key("k")) };
    let reader = services[2].clone();
    router
        .eventually_async("it knows", async |_| reader.kv.read(stale()).await == Err(removed.clone()))
        .await;
    let began = Instant::now();
    assert_eq!(get(&services[2], "k").await, Err(removed.clone()));
    assert_eq!(services[2].kv.write(put("k", "w").into()).await, Err(removed));
    assert!(began.elapsed() < Duration::from_millis(limits::REQUEST_TIMEOUT_MS) / 2, "{:?}", began.elapsed());
}

/// The second attempt finds that the node is no member, which is what was asked for.
async fn a_removal_whose_answer_is_lost_is_known_to_be_made(storage: Storage) {
    let (router, services) = three(storage).await;
    disturb_answer(&router, 2, Fate::Fail(Failure::Lost));
    let changed = cluster_of(&services[1], 2).change_membership(removal_of(3)).await.unwrap();
    assert_eq!((changed.voters, changed.learners), (ids(&[1, 2]), ids(&[])));
    assert_eq!(router.counts(2, 1, RpcKind::Forward).delivered, 4, "twice to remove it, twice to read");
    let again = cluster_of(&services[1], 2).change_membership(removal_of(3)).await.unwrap_err();
    assert_eq!(again, ClusterError::UnknownNode { node_id: NodeId(3) }, "that it is gone is no news then");
}

/// It is cut off before the leader can answer, and learns from being turned away what came of it.
async fn a_node_that_removes_itself_knows_that_it_did(storage: Storage) {
    let (router, services) = three(storage).await;
    let answers = Gate::default();
    disturb_answer(&router, 2, Fate::Hold(answers.clone()));
    let _watch = AbortOnDropHandle::new(tokio::spawn(removal::watch(services[2].replica.clone())));
    let removing = tokio::spawn({
        let cluster = cluster_of(&services[2], 3);
        async move { cluster.change_membership(removal_of(3)).await }
    });
    router.until(1, "node 3 is no member", |metrics| metrics.membership_config.nodes().count() == 2).await;
    router.shut_out(3);
    answers.open();
    let began = Instant::now();
    let changed = removing.await.unwrap().unwrap();
    assert!(
        began.elapsed() < Duration::from_millis(limits::MEMBERSHIP_TIMEOUT_MS) / 2,
        "{:?}",
        began.elapsed()
    );
    assert_eq!((changed.voters, changed.learners), (ids(&[1, 2]), ids(&[])));
}

/// The leader had recorded the healing of node 4 and taken its vote away. The node votes again if its data
/// returns.
async fn a_learner_whose_healing_was_interrupted_is_not_reported_as_demoted(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[4]).await;
    let cluster = cluster_of(&router.serve(1).await, 1);
    let to = |voters: &[u64]| MembershipChange { voters: Some(ids(voters)), ..MembershipChange::default() };
    assert_eq!(cluster.change_membership(to(&[1, 2, 3])).await.unwrap().learners, ids(&[4]));

    let machine = Machine { node_id: NodeId(4), returns_to_vote: Some(true), ..Machine::default() };
    let healing = AutomaticRemoval::new(&info(4).public_key, &machine, router.reader(1).clock().now_ms());
    commit(router.raft(1), encode_request(&Request::new(healing.record())).unwrap()).await;
    assert_eq!(cluster.change_membership(to(&[1, 2, 3])).await, Err(ClusterError::ChangeInProgress));
    assert_eq!(cluster.change_membership(to(&[1, 2])).await.unwrap().learners, ids(&[3, 4]));
}
