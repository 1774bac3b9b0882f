//! The cluster's version: it rises with the last member that is upgraded, whoever leads then, and an old
//! program stops before it applies what it does not know.

use std::sync::Arc;

use aspen_model::{Admission, Admitted, ClusterVersion, NodeId, Peer, Request};
use aspen_raft::backend::ClusterController;
use aspen_raft::consensus::observe::Metrics;
use aspen_service::members::{RaftCluster, reconciler};
use aspen_store::metadata::Metadata;
use aspen_store::mvcc::encoding::encode_request;
use tokio_util::task::AbortOnDropHandle;

use crate::support::rpc::RpcKind;
use crate::support::storage::Storage;
use crate::support::{AspenRouter, RouterSettings, info};

in_memory!(
    a_learner_with_an_old_program_keeps_the_version_down,
    a_new_leader_completes_the_raise_that_the_old_one_began,
    the_version_rises_although_no_leader_lasts_for_the_whole_wait,
    a_new_cluster_has_the_newest_version_at_once,
    there_is_a_way_back_while_members_are_started_again,
    each_start_of_a_member_is_recorded,
);
on_disk!(
    an_old_program_stops_at_the_raise_and_a_newer_one_goes_on_there,
    an_old_program_takes_no_snapshot_of_a_newer_cluster,
);

const OLD: u32 = 1;
const NEW: u32 = 2;

fn version(router: &AspenRouter, id: u64) -> u32 {
    router.reader(id).cluster_version().unwrap().0
}

/// Voters with new programs, and the learner 4 with an old one. All of them look after the version while they
/// lead.
async fn with_an_old_learner(storage: Storage) -> (AspenRouter, Vec<AbortOnDropHandle<()>>) {
    let mut router = AspenRouter::new(storage);
    for id in [1, 2, 3, 4] {
        router.set_program(id, NEW);
    }
    router.new_cluster(&[1, 2, 3], &[4]).await;
    router.set_program(4, OLD);
    let mut looked_after = Vec::new();
    for id in [1, 2, 3] {
        let service = router.serve(id).await;
        looked_after.push(AbortOnDropHandle::new(tokio::spawn(reconciler::reconcile(service))));
    }
    // What is recorded of each member, away or not, is known on all of them.
    let programs = [1, 2, 3, 4].map(|id| (NodeId(id), ClusterVersion(if id == 4 { OLD } else { NEW })));
    for id in [1, 2, 3] {
        let is_recorded = |router: &AspenRouter| {
            let known = router.reader(id).admitted().unwrap();
            known.iter().map(|(node_id, known)| (*node_id, known.supports)).eq(programs)
        };
        router.eventually("each program is recorded", is_recorded).await;
    }
    (router, looked_after)
}

/// Learners apply the same requests.
async fn a_learner_with_an_old_program_keeps_the_version_down(storage: Storage) {
    let (router, _looked_after) = with_an_old_learner(storage).await;
    let last = router.wait_applied_own(1).await;
    let more = |metrics: &Metrics| metrics.last_log_index > Some(last);
    router.never(1, 5, "the leader logs a raise", more).await;
    assert_eq!([1, 2, 3, 4].map(|id| version(&router, id)), [OLD; 4]);

    router.isolate(4);
    router.set_program(4, NEW);
    let is_raised = |router: &AspenRouter| [1, 2, 3].iter().all(|id| version(router, *id) == NEW);
    router.eventually("the version rises without the learner, whose program is known", is_raised).await;
    router.rejoin(4);
    router.eventually("the learner follows", |router| version(router, 4) == NEW).await;
}

/// A raise that was not committed is lost with its leader, and proposed by the next one.
async fn a_new_leader_completes_the_raise_that_the_old_one_began(storage: Storage) {
    let (router, looked_after) = with_an_old_learner(storage).await;
    let last = router.wait_applied_own(1).await;
    router.await_applied(&[2, 3, 4], last).await;
    let gates = [2, 3, 4].map(|id| router.hold(id, RpcKind::Append));
    let raise = encode_request(&Request::new(Admission::raise_version(ClusterVersion(NEW)))).unwrap();
    let raft = router.raft(1).clone();
    let proposed = tokio::spawn(async move { raft.client_write(raise).await });
    router.until(1, "the raise is logged", |metrics| metrics.last_log_index > Some(last)).await;
    assert_eq!(version(&router, 1), OLD);

    router.isolate(1);
    gates.iter().for_each(|gate| gate.open());
    router.set_program(4, NEW);
    router.elect(2).await;
    let is_raised = |router: &AspenRouter| [2, 3, 4].iter().all(|id| version(router, *id) == NEW);
    router.eventually("the new leader raises the version", is_raised).await;
    router.rejoin(1);
    router.eventually("the old leader follows", |router| version(router, 1) == NEW).await;
    proposed.abort();
    drop(looked_after);
}

/// Each term lasts 0.6 s on the paused clock, and the wait is 1.5 s.
async fn the_version_rises_although_no_leader_lasts_for_the_whole_wait(storage: Storage) {
    let (router, _looked_after) = with_an_old_learner(storage).await;
    router.set_program(4, NEW);
    for (from, to) in [(1, 2), (2, 3), (3, 1)].repeat(3) {
        router.transfer(from, to).await;
        router.never(to, 1, "it is deposed", |metrics| metrics.current_leader != Some(NodeId(to))).await;
    }
    assert_eq!(version(&router, 1), NEW);
}

/// No older program has run there, so there is none to go back to.
async fn a_new_cluster_has_the_newest_version_at_once(storage: Storage) {
    let mut router = AspenRouter::with(RouterSettings::new(storage).with_elections());
    router.set_program(1, NEW);
    router.add_node(1).await;
    let service = router.serve(1).await;
    let metadata = Metadata::in_memory(NodeId(1), info(1).public_key);
    let own = Arc::new(|| Peer { node_id: NodeId(1), info: info(1) });
    RaftCluster::new(service.state, metadata, own).init().await.unwrap();
    assert_eq!(version(&router, 1), NEW);
}

/// A new program that crashes after a moment must not have closed the way back to the old one.
async fn there_is_a_way_back_while_members_are_started_again(storage: Storage) {
    let (router, _looked_after) = with_an_old_learner(storage).await;
    for _ in 0..5 {
        router.set_program(4, NEW);
        let reader = router.reader(1).clone();
        let is_raised = move |_: &Metrics| reader.cluster_version().unwrap().0 == NEW;
        router.never(1, 1, "the version is raised", is_raised).await;
    }
    router.set_program(4, OLD);
    let is_recorded = |router: &AspenRouter| recorded(router, 1, 4).supports.0 == OLD;
    router.eventually("the old program is recorded", is_recorded).await;
    assert_eq!(version(&router, 1), OLD);
    router.set_program(4, NEW);
    router.eventually("the version rises once all run on", |router| version(router, 1) == NEW).await;
}

fn recorded(router: &AspenRouter, on: u64, id: u64) -> Admitted {
    let known = router.reader(on).admitted().unwrap();
    known.into_iter().find(|(node_id, _)| *node_id == NodeId(id)).expect("it is recorded").1
}

/// Otherwise what a member said before its last start would pass for news with a leader that hears it late.
async fn each_start_of_a_member_is_recorded(storage: Storage) {
    let (router, _looked_after) = with_an_old_learner(storage).await;
    let starts = recorded(&router, 1, 4).starts;
    router.set_program(4, OLD);
    let is_recorded = |router: &AspenRouter| recorded(router, 1, 4).starts == starts + 1;
    router.eventually("a start of the same program is recorded", is_recorded).await;
}

/// Stops node 3 with an old program on its disk, and has the others raise the version. Returns the last
/// index.
async fn raised_without_node_3(storage: Storage) -> (AspenRouter, Vec<AbortOnDropHandle<()>>) {
    let (mut router, mut looked_after) = with_an_old_learner(storage).await;
    drop(looked_after.pop());
    router.stop(3).await;
    router.set_program(4, NEW);
    let is_raised = |router: &AspenRouter| [1, 2].iter().all(|id| version(router, *id) == NEW);
    router.eventually("the version rises", is_raised).await;
    router.write(1, 5).await;
    router.set_program(3, OLD);
    (router, looked_after)
}

/// Starts node 3 with its old program, which ends with a sentence, and then with a new one, which catches up.
async fn stops_and_goes_on(mut router: AspenRouter) {
    router.start(3).await;
    let stopped = router.until(3, "its Raft ends", |metrics| metrics.running_state.is_err()).await;
    let reason = stopped.running_state.unwrap_err().to_string();
    assert!(reason.contains("the cluster is at version 2"), "{reason}");
    assert!(reason.contains("supports only versions up to 1"), "{reason}");
    router.stop(3).await;
    router.set_program(3, NEW);
    router.start(3).await;
    let last = router.write(1, 1).await;
    router.assert_same_state(&[1, 2, 3], last).await;
}

/// A member that was away, and comes back with the program that it had before.
async fn an_old_program_stops_at_the_raise_and_a_newer_one_goes_on_there(storage: Storage) {
    let (router, _looked_after) = raised_without_node_3(storage).await;
    stops_and_goes_on(router).await;
}

/// The same where the log with the raise is purged.
async fn an_old_program_takes_no_snapshot_of_a_newer_cluster(storage: Storage) {
    let (router, _looked_after) = raised_without_node_3(storage).await;
    router.snapshot_and_purge(1).await;
    stops_and_goes_on(router).await;
}
