//! Requests on their way to the leader, while answers are lost and leaders change.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aspen_model::{
    Admission, ClusterError, DiskState, DiskStatus, JoinCall, KvError, NodeId, Request, Revision, SecretHash,
    Session, TicketId, limits,
};
use aspen_raft::backend::{ClusterController, KeyValueStore};
use aspen_raft::forward::{ForwardHandler, ForwardReply, ForwardRequest};
use aspen_service::routing::abandoned::finish_abandoned;
use aspen_store::mvcc::encoding::{encode_request, encode_with};
use aspen_store::mvcc::logged::Trailer;
use aspen_store::types::{Proposal, TypeConfig};
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::errors::{ClientWriteError, RaftError};
use uuid::Uuid;

use super::{cluster_of, disturb_answer, found, get, put, removal_of, three};
use crate::support::faults::{Failure, Fate, Gate};
use crate::support::rpc::RpcKind;
use crate::support::storage::Storage;
use crate::support::{AspenRouter, RouterSettings, info};

on_each_storage!(
    a_write_on_a_follower_or_a_learner_is_forwarded,
    a_write_whose_answer_is_lost_is_not_sent_again_without_a_session,
    a_write_of_a_session_whose_answer_is_lost_is_applied_once,
);
in_memory!(
    a_write_finds_the_new_leader_while_the_old_one_is_gone,
    an_abandoned_write_is_not_sent_to_the_next_leader,
    a_write_that_begins_during_a_transfer_succeeds,
    a_write_without_a_session_gets_its_answer_from_a_leader_that_has_handed_over,
    a_member_that_does_not_lead_forwards_no_request_twice,
    a_write_that_the_leader_cannot_apply_is_refused_and_stops_nobody,
    raft_itself_names_the_leader_to_whoever_writes_to_a_follower,
    a_transfer_to_a_named_node_fails_if_a_third_node_wins,
    a_write_that_full_voters_block_names_a_voter_and_no_learner,
    a_leader_that_answers_another_request_ends_no_later_one,
);

/// Every member takes writes; those that do not lead pass them on, once.
async fn a_write_on_a_follower_or_a_learner_is_forwarded(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2], &[3]).await;
    let leader = router.serve(1).await;
    for (id, name) in [(2, "by a follower"), (3, "by a learner")] {
        let service = router.serve(id).await;
        service.kv.write(put(name, "v").into()).await.unwrap();
        assert_eq!(router.counts(id, 1, RpcKind::Forward).delivered, 1);
        assert_eq!(get(&leader, name).await, found("v"));
    }
    assert_eq!(router.counts(1, 2, RpcKind::Forward).sent + router.counts(1, 3, RpcKind::Forward).sent, 0);
}

/// Without a session a write is delivered once at the most: its outcome is left open, and it is one write.
async fn a_write_whose_answer_is_lost_is_not_sent_again_without_a_session(storage: Storage) {
    let (router, services) = three(storage).await;
    lose_one_answer(&router);
    let lost = services[1].kv.write(put("k", "v").into()).await.unwrap_err();
    assert_eq!(lost.code(), "outcome_unknown", "{lost}");
    assert_eq!(router.counts(2, 1, RpcKind::Forward).delivered, 1);
    assert_eq!(get(&services[1], "k").await, found("v"), "it did take effect");
    assert_eq!(router.contents(1).kvs[0].version, 1);
}

/// Clients of etcd have no sessions, and a planned change of the leader must not fail their writes.
async fn a_write_without_a_session_gets_its_answer_from_a_leader_that_has_handed_over(storage: Storage) {
    let (router, services) = three(storage).await;
    assert_eq!(get(&services[1], "k").await, Ok(None));
    let answers = Gate::default();
    let held = answers.clone();
    router
        .after(move |rpc| if rpc.kind() == RpcKind::Forward { Fate::Hold(held.clone()) } else { Fate::Pass });
    let hand_over = async {
        router.eventually("the write is applied", |router| !router.contents(2).kvs.is_empty()).await;
        services[0].transfer.transfer(Some(NodeId(3))).await.unwrap();
        router.until(2, "node 3 leads", |metrics| metrics.current_leader == Some(NodeId(3))).await;
        answers.open();
    };
    let (written, ()) = tokio::join!(services[1].kv.write(put("k", "v").into()), hand_over);
    assert_eq!(written.unwrap().reply.revision, 2);
}

/// With a session the node may send it again: it takes effect once, and the answer is the first one.
async fn a_write_of_a_session_whose_answer_is_lost_is_applied_once(storage: Storage) {
    let (router, services) = three(storage).await;
    lose_one_answer(&router);
    let tag = Session::new(Revision(0));
    let written = services[1].kv.write(put("k", "v").within(tag).into()).await.unwrap().reply;
    assert_eq!((written.revision, written.replayed), (2, true));
    assert_eq!(router.counts(2, 1, RpcKind::Forward).delivered, 2);
    let last = router.write(1, 1).await;
    router.assert_same_state(&[1, 2, 3], last).await;
    assert_eq!(router.reader(1).revision(), Revision(3));
}

fn lose_one_answer(router: &AspenRouter) {
    disturb_answer(router, 1, Fate::Fail(Failure::Lost));
}

/// A client's request waits for the election that it happens to fall into.
async fn a_write_finds_the_new_leader_while_the_old_one_is_gone(storage: Storage) {
    let mut router = AspenRouter::with(RouterSettings::new(storage).with_elections());
    router.new_cluster(&[1, 2, 3], &[]).await;
    let first = router.await_any_leader(&[1, 2, 3]).await;
    let follower = first % 3 + 1;
    let service = router.serve(follower).await;
    for id in [1, 2, 3] {
        router.serve(id).await;
    }
    router.stop(first).await;
    let tag = Session::new(Revision(0));
    service.kv.write(put("k", "v").within(tag).into()).await.unwrap();
    assert_eq!(get(&service, "k").await, found("v"));
    assert_ne!(router.metrics(follower).current_leader.unwrap().0, first);
    assert_eq!(router.contents(follower).kvs[0].version, 1);
}

/// Writes go on while the leadership moves from node to node; each acknowledged one is there at the end.
async fn a_write_that_begins_during_a_transfer_succeeds(storage: Storage) {
    let (router, services) = three(storage).await;
    let acknowledged = Arc::new(AtomicU64::new(0));
    let writers: Vec<_> = services
        .iter()
        .map(|service| {
            let (service, acknowledged) = (service.clone(), acknowledged.clone());
            tokio::spawn(async move {
                let id = Uuid::new_v4();
                for sequence in 1..=200 {
                    let tag = Session::of(id, sequence, Revision(0));
                    let name = format!("{id}-{sequence}");
                    service.kv.write(put(&name, "v").within(tag).into()).await.unwrap();
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                }
            })
        })
        .collect();
    for (from, to) in [(1, 2), (2, 3), (3, 1), (1, 3)] {
        let before = acknowledged.load(Ordering::Relaxed);
        router.transfer(from, to).await;
        router.eventually("writes go on", |_| acknowledged.load(Ordering::Relaxed) > before + 3).await;
    }
    for writer in writers {
        writer.await.unwrap();
    }
    let last = router.wait_applied_own(3).await;
    router.assert_same_state(&[1, 2, 3], last).await;
    let contents = router.contents(1);
    assert_eq!(contents.kvs.len() as u64, acknowledged.load(Ordering::Relaxed));
    assert!(contents.kvs.iter().all(|kv| kv.version == 1), "each took effect once");
}

/// What is forwarded to a node that does not lead comes back: it does not wander about.
async fn a_member_that_does_not_lead_forwards_no_request_twice(storage: Storage) {
    let (router, services) = three(storage).await;
    router.transfer(1, 2).await;
    router.await_leader(&[3], 2).await;
    router.cut(3, 2);
    router.cut(2, 3);
    // Node 3 keeps asking node 2, which it cannot reach, and never goes by way of node 1.
    let refused = services[2].kv.write(put("k", "v").into()).await.unwrap_err();
    assert_eq!(refused.code(), "no_quorum", "{refused}");
    assert_eq!(router.counts(3, 2, RpcKind::Forward).delivered, 0);
    assert_eq!(router.counts(3, 1, RpcKind::Forward).sent, 0);
    assert_eq!(router.counts(1, 2, RpcKind::Forward).sent, 0);
}

/// Another member may run another version, and what is in the log must be applied by all.
async fn a_write_that_the_leader_cannot_apply_is_refused_and_stops_nobody(storage: Storage) {
    let (router, services) = three(storage).await;
    let before = router.metrics(1).last_log_index;
    let garbage = |bytes: &[u8]| Proposal(Bytes::copy_from_slice(bytes));
    let trailer = Trailer { original_bytes: 100, ..Trailer::default() };
    let packed = |value| encode_with(&put("k", value), &trailer).unwrap();
    let no_sequence = Session::of(Uuid::new_v4(), 0, Revision(0));
    let revocation = Admission::revoke(TicketId::of(&SecretHash([7; 32])));
    for (proposal, reason) in [
        (garbage(&[0x98, 6, 1]), "this version does not support"),
        (garbage(&[1, 9, 9, 9]), "cannot decode a request"),
        (garbage(&[]), "cannot decode a request"),
        (garbage(&vec![1; limits::ENTRY_MAX_BYTES + 1]), "the write is too large"),
        (encode_request(&put("k", "v").within(no_sequence)).unwrap(), "sequence is 0"),
        (packed("\x07"), "unknown or incomplete header"),
        (packed("\x01\x20\0\0\0\x70cut"), "does not expand"),
        (packed("\0short"), "it expands to"),
        (encode_request(&Request::new(revocation)).unwrap(), "internal to the leader"),
    ] {
        let refused = services[0].forwarded.handle(ForwardRequest::Propose(proposal)).await.unwrap_err();
        assert_eq!(refused.code(), "leader_version");
        assert!(refused.to_string().contains(reason), "{refused}");
    }
    assert_eq!(router.metrics(1).last_log_index, before);
    services[1].kv.write(put("k", "v").into()).await.unwrap();
    for service in &services {
        assert_eq!(get(service, "k").await, found("v"));
    }
}

/// Raft on a follower refuses a write without effect, and says who leads.
async fn raft_itself_names_the_leader_to_whoever_writes_to_a_follower(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    let last = router.new_cluster(&[1, 2], &[]).await;
    let refused: RaftError<TypeConfig, ClientWriteError<TypeConfig>> =
        router.raft(2).client_write(router.next_command()).await.unwrap_err();
    let RaftError::APIError(ClientWriteError::ForwardToLeader(to)) = refused else { panic!("{refused}") };
    assert_eq!((to.leader_id.unwrap().0, to.leader_node), (1, Some(info(1))));
    assert_eq!(router.metrics(2).last_log_index, Some(last));
}

async fn an_abandoned_write_is_not_sent_to_the_next_leader(storage: Storage) {
    let (router, [_first, second, third]) = three(storage).await;
    router.fail(1, RpcKind::Forward, Failure::Unreachable, None);
    let [mut abandoned, mut awaited] =
        ["abandoned", "awaited"].map(|key| third.kv.write(put(key, "v").into()));
    let both = futures::future::select(&mut abandoned, &mut awaited);
    assert!(tokio::time::timeout(Duration::from_millis(100), both).await.is_err());
    router.transfer(1, 2).await;
    finish_abandoned(abandoned).await;
    awaited.await.unwrap();
    assert_eq!(get(&second, "abandoned").await, Ok(None));
}

/// A node that gives the same answer to every request.
struct Always(fn() -> Result<ForwardReply, ClusterError>);

impl ForwardHandler for Always {
    fn handle(&self, _: ForwardRequest) -> BoxFuture<'_, Result<ForwardReply, ClusterError>> {
        Box::pin(async move { self.0() })
    }

    fn join(&self, _: JoinCall) -> BoxFuture<'_, Result<NodeId, ClusterError>> {
        Box::pin(async move { Err(KvError::NotInitialized.into()) })
    }
}

/// A leader of another version may answer what nobody understands. All is well again once another one leads.
async fn a_leader_that_answers_another_request_ends_no_later_one(storage: Storage) {
    let (router, services) = three(storage).await;
    router.serve_forwarded(1, Arc::new(Always(|| Ok(ForwardReply::TicketRevoked))));
    // An entry that is committed during the read shows that there is a quorum.
    let (read, written) =
        tokio::join!(get(&services[1], "k"), services[0].kv.write(put("other", "v").into()));
    written.unwrap();
    assert_eq!(read.unwrap_err().code(), "read_timed_out");
    assert_eq!(services[1].kv.write(put("k", "v").into()).await.unwrap_err().code(), "outcome_unknown");
    let cluster = cluster_of(&services[1], 2);
    assert_eq!(cluster.change_membership(removal_of(3)).await.unwrap_err().code(), "no_quorum");
    router.serve_forwarded(1, services[0].forwarded.clone());
    services[1].kv.write(put("k", "w").into()).await.unwrap();
    assert_eq!(get(&services[1], "k").await, found("w"));
}

async fn a_transfer_to_a_named_node_fails_if_a_third_node_wins(storage: Storage) {
    let (router, services) = three(storage).await;
    router.serve_forwarded(1, Arc::new(Always(|| Ok(ForwardReply::Leads { node_id: NodeId(3) }))));
    let cluster = cluster_of(&services[1], 2);
    let error = cluster.transfer_leader(Some(NodeId(2))).await.unwrap_err();
    assert!(matches!(error, ClusterError::NotHandedOver { node_id: NodeId(3), .. }), "{error}");
    for to in [Some(NodeId(3)), None] {
        assert_eq!(cluster.transfer_leader(to).await, Ok(NodeId(3)));
    }
}

async fn a_write_that_full_voters_block_names_a_voter_and_no_learner(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2], &[3]).await;
    let leader = router.serve(1).await;
    leader.kv.write(put("k", "v").into()).await.unwrap();
    for (id, free_bytes) in [(2, Some(5)), (3, Some(1))] {
        let status = DiskStatus { state: DiskState::Full, free_bytes, reserve_bytes: Some(9), sync_ms: 0 };
        leader.forwarded.handle(ForwardRequest::ReportDisk { node_id: NodeId(id), status }).await.unwrap();
    }
    let error = leader.kv.write(put("k", "w").into()).await.unwrap_err();
    assert!(matches!(error, KvError::DiskFull { node_id: NodeId(2), .. }), "{error}");
}
