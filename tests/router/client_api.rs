//! What clients are promised, through the key-value service of any node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{
    Admission, ClusterError, Compare, JoinCall, KeyRange, KvError, MembershipChange, NodeId, NodeState, Peer,
    PutRequest, RangeRequest, Request, Revision, SecretHash, Session, TicketId, TxnRequest, limits,
};
use aspen_raft::backend::{ClusterController, KeyValueStore};
use aspen_raft::forward::{ForwardHandler, ForwardReply, ForwardRequest};
use aspen_raft::service::Services;
use aspen_raft::service::abandoned::finish_abandoned;
use aspen_raft::service::membership::{RaftCluster, removal};
use aspen_store::metadata::Metadata;
use aspen_store::mvcc::encoding::{encode_request, encode_with};
use aspen_store::mvcc::logged::Trailer;
use aspen_store::types::{Proposal, TypeConfig};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use openraft::ServerState;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use crate::support::faults::{Failure, Fate, Gate};
use crate::support::rpc::RpcKind;
use crate::support::storage::Storage;
use crate::support::{AspenRouter, RouterSettings, ids, index, info};

on_each_storage!(
    a_write_on_the_leader_is_read_on_every_node,
    a_write_on_a_follower_or_a_learner_is_forwarded,
    a_linearizable_read_on_a_follower_sees_the_newest_write,
    a_write_whose_answer_is_lost_is_not_sent_again_without_a_session,
    a_write_of_a_session_whose_answer_is_lost_is_applied_once,
    only_one_of_two_that_compare_and_set_succeeds,
    many_writers_on_all_nodes_get_revisions_of_their_own,
    a_batch_is_answered_in_its_order,
    a_long_list_is_whole_in_any_order,
);
in_memory!(
    a_linearizable_read_without_a_majority_is_refused,
    a_deposed_leader_answers_no_linearizable_read,
    a_follower_that_lags_does_not_blame_the_quorum,
    a_slow_read_or_renewal_does_not_blame_a_quorum_that_commits,
    answers_from_before_a_read_do_not_confirm_the_leader,
    a_stale_read_is_served_alone_and_says_how_old_it_is,
    a_write_finds_the_new_leader_while_the_old_one_is_gone,
    an_abandoned_write_is_not_sent_to_the_next_leader,
    a_write_that_begins_during_a_transfer_succeeds,
    a_write_without_a_session_gets_its_answer_from_a_leader_that_has_handed_over,
    a_member_that_does_not_lead_forwards_no_request_twice,
    a_write_that_the_leader_cannot_apply_is_refused_and_stops_nobody,
    raft_itself_names_the_leader_to_whoever_writes_to_a_follower,
    a_node_of_no_cluster_serves_nobody,
    a_removed_node_says_so_at_once,
    a_leader_that_answers_another_request_ends_no_later_one,
    replies_to_transactions_that_nobody_takes_have_a_bound_in_memory,
    a_removal_whose_answer_is_lost_is_known_to_be_made,
    a_node_that_removes_itself_knows_that_it_did,
);
on_disk!(a_write_is_there_after_a_restart, a_restarted_follower_serves_reads_once_it_has_caught_up);

fn key(name: &str) -> Bytes {
    Bytes::from(name.to_owned())
}

fn put(name: &str, value: &str) -> Request {
    Request::put(key(name), Bytes::from(value.to_owned()))
}

/// The value that a linearizable read on a node finds.
async fn get(service: &Services, name: &str) -> Result<Option<String>, KvError> {
    let reply = service.kv.read(RangeRequest::get(key(name))).await?;
    Ok(reply.range.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()))
}

fn found(value: &str) -> Result<Option<String>, KvError> {
    Ok(Some(value.to_owned()))
}

async fn three(storage: Storage) -> (AspenRouter, [Services; 3]) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[]).await;
    let services = [router.serve(1).await, router.serve(2).await, router.serve(3).await];
    (router, services)
}

/// A write that was acknowledged is seen by whoever reads after it, on whichever node.
async fn a_write_on_the_leader_is_read_on_every_node(storage: Storage) {
    let (_router, services) = three(storage).await;
    for round in 0..5 {
        let value = format!("{round}");
        let written = services[0].kv.write(put("k", &value)).await.unwrap();
        assert_eq!(written.reply.revision, round + 2);
        for service in &services {
            assert_eq!(get(service, "k").await, found(&value));
        }
    }
}

/// A list that no single page holds is whole, in the order that was asked for, and says how many keys there are.
async fn a_long_list_is_whole_in_any_order(storage: Storage) {
    let (_router, [service, ..]) = three(storage).await;
    let value = Bytes::from(vec![b'v'; 400 * 1024]);
    // Written in an order of its own, so that no other one is right by chance.
    let numbers: Vec<i64> = (0..24).map(|number| number * 7 % 24).collect();
    for number in &numbers {
        service.kv.write(Request::put(key(&format!("k{number:02}")), value.clone())).await.unwrap();
    }
    let all = RangeRequest::from(KeyRange::prefix("k"));
    let read = async |request: RangeRequest| {
        let answer = service.kv.range(request).await.unwrap().into_whole().await.unwrap();
        let aspen_model::response_op::Response::ResponseRange(range) = answer.response else {
            panic!("it is a range")
        };
        let names = range.kvs.iter().map(|kv| String::from_utf8(kv.key[1..].to_vec()).unwrap());
        (names.map(|name| name.parse().unwrap()).collect::<Vec<i64>>(), range.count, range.more)
    };
    let newest_first: Vec<i64> = numbers.iter().rev().copied().collect();
    let sorted = RangeRequest { sort_order: 2, sort_target: 3, ..all.clone() };
    assert_eq!(read(all.clone()).await, ((0..24).collect(), 24, false));
    assert_eq!(read(sorted.clone()).await, (newest_first.clone(), 24, false));
    let limited = RangeRequest { limit: 20, ..sorted };
    assert_eq!(read(limited).await, (newest_first[..20].to_vec(), 24, true));

    let revision = service.replica.reader().revision();
    service.kv.write(put("k99", "later")).await.unwrap();
    for from in [0, 7, 14] {
        let page = RangeRequest { key: key(&format!("k{from:02}")), limit: 7, ..all.clone() };
        assert_eq!(read(page.at(revision)).await, ((from..from + 7).collect(), 24 - from, true));
    }
    let bounded = RangeRequest { limit: 3, max_mod_revision: 1, ..all };
    assert_eq!(read(bounded).await, (Vec::new(), 25, false), "all are counted, also those out of bounds");
}

/// Every member takes writes; those that do not lead pass them on, once.
async fn a_write_on_a_follower_or_a_learner_is_forwarded(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2], &[3]).await;
    let leader = router.serve(1).await;
    for (id, name) in [(2, "by a follower"), (3, "by a learner")] {
        let service = router.serve(id).await;
        service.kv.write(put(name, "v")).await.unwrap();
        assert_eq!(router.counts(id, 1, RpcKind::Forward).delivered, 1);
        assert_eq!(get(&leader, name).await, found("v"));
    }
    assert_eq!(router.counts(1, 2, RpcKind::Forward).sent + router.counts(1, 3, RpcKind::Forward).sent, 0);
}

/// A follower that lags asks the leader how far it must be, and waits until it is.
async fn a_linearizable_read_on_a_follower_sees_the_newest_write(storage: Storage) {
    let (router, services) = three(storage).await;
    let gate = router.hold(3, RpcKind::Append);
    services[0].kv.write(put("k", "new")).await.unwrap();
    assert!(router.contents(3).kvs.is_empty(), "node 3 does not have it");

    let reading = tokio::spawn({
        let service = services[2].clone();
        async move { get(&service, "k").await }
    });
    router
        .eventually("it asks the leader", |router| router.counts(3, 1, RpcKind::Forward).answered > 0)
        .await;
    assert!(!reading.is_finished());
    gate.open();
    assert_eq!(reading.await.unwrap(), found("new"));
}

/// Without a majority nobody can know that nothing newer was written.
async fn a_linearizable_read_without_a_majority_is_refused(storage: Storage) {
    let (router, services) = three(storage).await;
    services[0].kv.write(put("k", "v")).await.unwrap();
    router.isolate(2);
    router.isolate(3);
    for service in &services {
        let refused = get(service, "k").await.unwrap_err();
        assert_eq!(refused.code(), "no_quorum", "{refused}");
    }
    router.rejoin(2);
    assert_eq!(get(&services[1], "k").await, found("v"));
}

/// `no_quorum` advises `recover`, which would harm a cluster whose majority works.
async fn a_follower_that_lags_does_not_blame_the_quorum(storage: Storage) {
    let (router, services) = three(storage).await;
    let entries = router.hold(3, RpcKind::Append);
    // So does a leader of release 7a7473f.
    router.fail(1, RpcKind::LeaderRead, Failure::Lost, None);
    services[0].kv.write(put("k", "v")).await.unwrap();
    let late = get(&services[2], "k").await.unwrap_err();
    assert_eq!(late.code(), "read_timed_out", "{late}");
    entries.open();
    assert_eq!(get(&services[2], "k").await, found("v"));
}

async fn a_slow_read_or_renewal_does_not_blame_a_quorum_that_commits(storage: Storage) {
    let (router, [leader, ..]) = three(storage).await;
    let _confirmations = [2, 3].map(|id| router.hold(id, RpcKind::Heartbeat));
    let commits = async {
        while leader.kv.write(put("other", "v")).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let (read, renewal) = tokio::select! {
        ended = futures::future::join(get(&leader, "k"), leader.leases.keep_alive(7)) => ended,
        () = commits => panic!("a write failed"),
    };
    assert_eq!(
        [read.unwrap_err().code(), renewal.unwrap_err().code()],
        ["read_timed_out", "outcome_unknown"]
    );
}

/// It runs on the real clock, by which a node measures when its leader was last confirmed.
#[tokio::test]
async fn a_follower_of_a_leader_without_a_quorum_does_not_report_that_it_serves() {
    let mut router = AspenRouter::new(Storage::Memory);
    router.new_cluster(&[1, 2, 3, 4, 5], &[]).await;
    router.serve(1).await;
    let follower = cluster_of(&router.serve(2).await, 2);
    router.eventually("node 2 serves", |_| follower.status().state == NodeState::Serving).await;
    for id in 3..=5 {
        router.cut(1, id);
    }
    let knows_better = async |router: &AspenRouter| {
        router.raft(1).trigger().heartbeat().await.unwrap();
        let status = follower.status();
        status.state == NodeState::NoLeader
            && status.detail.contains("leader 1 sends heartbeats, but has had no quorum")
    };
    router.eventually_async("node 2 hears its leader and does not serve", knows_better).await;
}

/// A leader that was replaced while it could not hear it must not answer from its old state.
async fn a_deposed_leader_answers_no_linearizable_read(storage: Storage) {
    let (router, services) = three(storage).await;
    services[0].kv.write(put("k", "old")).await.unwrap();
    router.isolate(1);
    router.elect(2).await;
    router.wait_applied_own(2).await;
    services[1].kv.write(put("k", "new")).await.unwrap();
    assert_eq!(router.metrics(1).state, ServerState::Leader, "it does not know");
    let refused = get(&services[0], "k").await.unwrap_err();
    assert_eq!(refused.code(), "no_quorum", "{refused}");
    router.rejoin(1);
    assert_eq!(get(&services[0], "k").await, found("new"));
}

/// A leader that hears late what others answered to it long ago may have been replaced since.
async fn answers_from_before_a_read_do_not_confirm_the_leader(storage: Storage) {
    let (router, services) = three(storage).await;
    services[0].kv.write(put("k", "old")).await.unwrap();
    let answers = [Gate::default(), Gate::default()];
    let held = answers.clone();
    router.after(move |rpc| match (rpc.from.0, rpc.to.0, rpc.kind()) {
        (1, 2, RpcKind::Append) => Fate::Hold(held[0].clone()),
        (1, 3, RpcKind::Append) => Fate::Hold(held[1].clone()),
        _ => Fate::Pass,
    });
    let leader = services[0].clone();
    let written = tokio::spawn(async move { leader.kv.write(put("other", "v")).await });
    router
        .eventually("both have the entry", |router| {
            let [own, second, third] = [1, 2, 3].map(|id| router.metrics(id).last_log_index);
            own > router.metrics(1).last_applied.map(|applied| applied.index) && own == second && own == third
        })
        .await;

    // From now on all that reaches the leader are these answers, and nothing that it sends arrives.
    let requests = Gate::default();
    router.before(move |rpc| match (rpc.from.0, rpc.to.0) {
        (1, _) | (_, 1) => Fate::Hold(requests.clone()),
        _ => Fate::Pass,
    });
    router.elect(2).await;
    router.wait_applied_own(2).await;
    services[1].kv.write(put("k", "new")).await.unwrap();

    let leader = services[0].clone();
    let read = tokio::spawn(async move { get(&leader, "k").await });
    // The clock moves on once every task waits, so the leader knows of the read then.
    tokio::time::sleep(Duration::from_millis(2)).await;
    let appends = router.counts(1, 3, RpcKind::Append).sent;
    answers[0].open();
    written.await.unwrap().expect("two of three have the entry");
    router
        .eventually("the leader tells node 3 what is committed", |router| {
            router.counts(1, 3, RpcKind::Append).sent > appends
        })
        .await;
    answers[1].open();
    let refused = read.await.unwrap().unwrap_err();
    assert_eq!(refused.code(), "no_quorum", "{refused}");
}

/// Whoever takes an old answer gets one from any node, and learns that it may be old.
async fn a_stale_read_is_served_alone_and_says_how_old_it_is(storage: Storage) {
    let (router, services) = three(storage).await;
    services[0].kv.write(put("k", "v")).await.unwrap();
    assert_eq!(get(&services[2], "k").await, found("v"));
    let stale = || RangeRequest { serializable: true, ..RangeRequest::get(key("k")) };
    let age_ms = async || services[2].kv.read(stale()).await.unwrap().staleness.unwrap().age_ms;
    router.eventually_async("the leader has told how old it is", async |_| age_ms().await.is_some()).await;
    router.isolate(3);
    services[0].kv.write(put("k", "newer")).await.unwrap();
    let reply = services[2].kv.read(stale()).await.unwrap();
    assert_eq!(reply.range.kvs[0].value, "v");
    assert!(reply.staleness.unwrap().age_ms.is_some());
    let reply = services[0].kv.read(stale()).await.unwrap();
    assert_eq!(reply.range.kvs[0].value, "newer");
}

/// Without a session a write is delivered once at the most: its outcome is left open, and it is one write.
async fn a_write_whose_answer_is_lost_is_not_sent_again_without_a_session(storage: Storage) {
    let (router, services) = three(storage).await;
    lose_one_answer(&router);
    let lost = services[1].kv.write(put("k", "v")).await.unwrap_err();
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
        services[0].transfer.hand_over(Some(NodeId(3))).await.unwrap();
        router.until(2, "node 3 leads", |metrics| metrics.current_leader == Some(NodeId(3))).await;
        answers.open();
    };
    let (written, ()) = tokio::join!(services[1].kv.write(put("k", "v")), hand_over);
    assert_eq!(written.unwrap().reply.revision, 2);
}

/// With a session the node may send it again: it takes effect once, and the answer is the first one.
async fn a_write_of_a_session_whose_answer_is_lost_is_applied_once(storage: Storage) {
    let (router, services) = three(storage).await;
    lose_one_answer(&router);
    let tag = Session::new(Revision(0));
    let written = services[1].kv.write(put("k", "v").within(tag)).await.unwrap().reply;
    assert_eq!((written.revision, written.replayed), (2, true));
    assert_eq!(router.counts(2, 1, RpcKind::Forward).delivered, 2);
    let last = router.write(1, 1).await;
    router.assert_same_state(&[1, 2, 3], last).await;
    assert_eq!(router.reader(1).revision(), Revision(3));
}

fn lose_one_answer(router: &AspenRouter) {
    disturb_answer(router, 1, Fate::Fail(Failure::Lost));
}

/// Decides the fate of the answer to the `nth` forwarded request from now on. A change of members is the second request,
/// behind the one that confirms the quorum.
fn disturb_answer(router: &AspenRouter, nth: usize, fate: Fate) {
    let (mut count, mut fate) = (0, Some(fate));
    router.after(move |rpc| {
        count += usize::from(rpc.kind() == RpcKind::Forward);
        fate.take_if(|_| count == nth).unwrap_or(Fate::Pass)
    });
}

/// Two nodes take a compare-and-set on the same version: one of them is second.
async fn only_one_of_two_that_compare_and_set_succeeds(storage: Storage) {
    let (_router, services) = three(storage).await;
    services[0].kv.write(put("k", "first")).await.unwrap();
    let swap = |value: &str| {
        let is_first = Compare::new("k", CompareResult::Equal, TargetUnion::ModRevision(2));
        let success = vec![PutRequest::new("k", value.to_owned()).into()];
        Request::new(TxnRequest { compare: vec![is_first], success, failure: vec![] })
    };
    let (one, other) = tokio::join!(services[1].kv.write(swap("b")), services[2].kv.write(swap("c")));
    let (one, other) = (one.unwrap().reply.succeeded(), other.unwrap().reply.succeeded());
    assert!(one != other, "{one} and {other}");
    let winner = if one { "b" } else { "c" };
    assert_eq!(get(&services[0], "k").await, found(winner));
}

/// Writes through all nodes at once are one sequence without a gap.
async fn many_writers_on_all_nodes_get_revisions_of_their_own(storage: Storage) {
    let (router, services) = three(storage).await;
    let services = &services;
    let writes = (0..60_usize).map(|number| async move {
        let written = services[number % 3].kv.write(put(&format!("k{number}"), "v")).await;
        written.unwrap().reply.revision
    });
    let mut revisions = futures::future::join_all(writes).await;
    revisions.sort_unstable();
    assert_eq!(revisions, (2..=61).collect::<Vec<_>>());
    let last = router.wait_applied_own(1).await;
    router.assert_same_state(&[1, 2, 3], last).await;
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
    service.kv.write(put("k", "v").within(tag)).await.unwrap();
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
                    service.kv.write(put(&name, "v").within(tag)).await.unwrap();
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
    let refused = services[2].kv.write(put("k", "v")).await.unwrap_err();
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
    let packed = |value| encode_with(&put("k", value), trailer).unwrap();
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
    services[1].kv.write(put("k", "v")).await.unwrap();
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

/// Proposals that are handed over together are committed and answered in their order.
async fn a_batch_is_answered_in_its_order(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    let before = router.new_cluster(&[1, 2, 3], &[]).await;
    let batch: Vec<_> = (0..50).map(|_| router.next_command()).collect();
    let answers = router.raft(1).client_write_many(batch).await.unwrap();
    let indexes: Vec<_> = answers.map(|answer| answer.unwrap().unwrap().log_id.index).collect().await;
    assert_eq!(indexes, (before + 1..=before + 50).collect::<Vec<_>>());
    router.assert_same_state(&[1, 2, 3], before + 50).await;
}

/// A node that was told of no cluster says so at once, to readers of any kind and to writers.
async fn a_node_of_no_cluster_serves_nobody(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.add_node(1).await;
    let service = router.serve(1).await;
    assert_eq!(service.kv.write(put("k", "v")).await, Err(KvError::NotInitialized));
    assert_eq!(get(&service, "k").await, Err(KvError::NotInitialized));
    let stale = RangeRequest { serializable: true, ..RangeRequest::get(key("k")) };
    assert_eq!(service.kv.read(stale).await, Err(KvError::NotInitialized));
}

async fn an_abandoned_write_is_not_sent_to_the_next_leader(storage: Storage) {
    let (router, [_first, second, third]) = three(storage).await;
    router.fail(1, RpcKind::Forward, Failure::Unreachable, None);
    let [mut abandoned, mut awaited] = ["abandoned", "awaited"].map(|key| third.kv.write(put(key, "v")));
    let both = futures::future::select(&mut abandoned, &mut awaited);
    assert!(tokio::time::timeout(Duration::from_millis(100), both).await.is_err());
    router.transfer(1, 2).await;
    finish_abandoned(abandoned).await;
    awaited.await.unwrap();
    assert_eq!(get(&second, "abandoned").await, Ok(None));
}

/// A node that answers each request as if it were another one.
struct Confused;

#[async_trait]
impl ForwardHandler for Confused {
    async fn handle(&self, _: ForwardRequest) -> Result<ForwardReply, ClusterError> {
        Ok(ForwardReply::TicketRevoked)
    }

    async fn join(&self, _: JoinCall) -> Result<NodeId, ClusterError> {
        Err(KvError::NotInitialized.into())
    }
}

/// A leader of another version may answer what nobody understands. All is well again once another one leads.
async fn a_leader_that_answers_another_request_ends_no_later_one(storage: Storage) {
    let (router, services) = three(storage).await;
    router.serve_forwarded(1, Arc::new(Confused));
    // An entry that is committed during the read shows that there is a quorum.
    let (read, written) = tokio::join!(get(&services[1], "k"), services[0].kv.write(put("other", "v")));
    written.unwrap();
    assert_eq!(read.unwrap_err().code(), "read_timed_out");
    assert_eq!(services[1].kv.write(put("k", "v")).await.unwrap_err().code(), "outcome_unknown");
    let cluster = cluster_of(&services[1], 2);
    assert_eq!(cluster.change_membership(removal_of(3)).await.unwrap_err().code(), "no_quorum");
    router.serve_forwarded(1, services[0].forwarded.clone());
    services[1].kv.write(put("k", "w")).await.unwrap();
    assert_eq!(get(&services[1], "k").await, found("w"));
}

/// However slowly clients take what their transactions have read, the node stays within its memory.
async fn replies_to_transactions_that_nobody_takes_have_a_bound_in_memory(storage: Storage) {
    let (_router, services) = three(storage).await;
    services[0].kv.write(put("k", &"x".repeat(1_000_000))).await.unwrap();
    let read = || services[0].kv.write(Request::all(vec![RangeRequest::get("k").into()]));
    let mut held = Vec::new();
    let waiting = loop {
        let mut next = Box::pin(read());
        let is_short = async {
            while !services[0].kv.is_short_of_reply_memory() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            reply = &mut next => held.push(reply.unwrap()),
            () = is_short => break next,
        }
        assert!(held.len() < 200, "they have no bound");
    };
    services[0].kv.write(put("other", "v")).await.expect("a write that returns no keys takes none of it");
    drop(held);
    waiting.await.unwrap();
}

/// Whoever still asks a removed node is told, and goes elsewhere; there is nothing to wait for.
async fn a_removed_node_says_so_at_once(storage: Storage) {
    let (router, services) = three(storage).await;
    services[2].kv.write(put("k", "v")).await.unwrap();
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
    assert_eq!(services[2].kv.write(put("k", "w")).await, Err(removed));
    assert!(began.elapsed() < Duration::from_millis(limits::REQUEST_TIMEOUT_MS) / 2, "{:?}", began.elapsed());
}

fn cluster_of(service: &Services, id: u64) -> RaftCluster {
    let metadata = Metadata::in_memory(NodeId(id), info(id).public_key);
    RaftCluster::new(
        service.state.clone(),
        metadata,
        Arc::new(move || Peer { node_id: NodeId(id), info: info(id) }),
    )
}

fn removal_of(id: u64) -> MembershipChange {
    MembershipChange { remove: ids(&[id]), ..MembershipChange::default() }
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

/// What a client was told is written is read from the same node after a restart.
async fn a_write_is_there_after_a_restart(storage: Storage) {
    let mut router = AspenRouter::with(RouterSettings::new(storage).with_elections());
    router.new_cluster(&[1], &[]).await;
    let service = router.serve(1).await;
    service.kv.write(put("k", "v")).await.unwrap();
    drop(service);
    router.restart(1).await;
    let service = router.serve(1).await;
    assert_eq!(get(&service, "k").await, found("v"));
    assert_eq!(service.kv.write(put("k", "w")).await.unwrap().reply.revision, 3);
}

/// A node that starts serves even stale reads only once it has what it had before.
async fn a_restarted_follower_serves_reads_once_it_has_caught_up(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[]).await;
    let last = router.write(1, 20).await;
    router.await_applied(&[3], last).await;
    router.isolate(3);
    router.restart(3).await;
    let service = router.serve(3).await;
    let stale = || RangeRequest { serializable: true, ..RangeRequest::get(key("key-000019")) };
    match service.kv.read(stale()).await {
        Err(KvError::Recovering) => {}
        Ok(reply) => assert_eq!(reply.range.kvs.len(), 1, "served, so it is all there"),
        Err(other) => panic!("{other}"),
    }
    router.serve(1).await;
    router.rejoin(3);
    assert_eq!(get(&service, "key-000019").await, found("value-19"));
    router.until(3, "all applied", |metrics| index(metrics.last_applied) >= Some(last)).await;
    assert_eq!(service.kv.read(stale()).await.unwrap().range.kvs.len(), 1);
}
