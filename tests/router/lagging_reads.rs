//! A member that gets no entries answers reads through the leader.

use std::time::Duration;

use aspen_model::response_op::Response;
use aspen_model::{KeyRange, KvError, RangeRequest, RangeResponse, Request, Revision, limits};
use aspen_raft::backend::KeyValueStore;
use aspen_service::Services;
use aspen_service::read::answer::Answer;
use aspen_service::replica::standing::Standing;
use bytes::Bytes;
use futures::FutureExt;
use tokio::time::Instant;

use crate::support::AspenRouter;
use crate::support::by_hand::{append, blanks, fake_id, membership_entry};
use crate::support::faults::{Failure, Fate, Gate};
use crate::support::rpc::RpcKind;
use crate::support::storage::Storage;

in_memory!(
    lagging_member_gives_the_answers_of_the_leader,
    long_reply_is_of_one_revision_whatever_is_compacted,
    long_reply_that_loses_a_chunk_ends_with_an_error,
    member_that_is_known_to_lag_waits_for_nothing,
    stale_read_does_not_go_back_while_there_is_a_leader,
    stale_read_asks_the_leader_again_and_fails_rather_than_going_back,
    stale_read_does_not_go_back_during_an_election,
    new_member_serves_no_stale_read_of_a_part_of_the_log,
    late_initial_member_serves_no_stale_read_before_its_first_state,
    read_waits_for_the_log_if_the_leader_does_not_serve_it,
    deposed_leader_answers_no_read_of_a_lagging_member,
);

on_disk!(stale_read_does_not_go_back_after_a_restart, age_covers_what_a_follower_applied_before_the_leader);

const KEYS: usize = 24;

/// A leader, and a follower whose entries wait at the gate.
async fn lagging(storage: Storage) -> (AspenRouter, Services, Services, Gate) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[]).await;
    let (leader, member) = (router.serve(1).await, router.serve(3).await);
    member.kv.write(Request::put("a", "old").into()).await.unwrap();
    let gate = router.hold(3, RpcKind::Append);
    leader.kv.write(Request::put("a", "new").into()).await.unwrap();
    (router, leader, member, gate)
}

/// Writes more than a page holds, in an order that is not that of the keys.
async fn fill(leader: &Services) -> RangeRequest {
    for number in (0..KEYS).map(|number| number * 7 % KEYS) {
        let value = Bytes::from(format!("{number:02}").repeat(50_000 + 5_000 * number));
        leader.kv.write(Request::put(format!("k{number:02}"), value).into()).await.unwrap();
    }
    KeyRange::prefix("k").into()
}

async fn whole(answer: Answer) -> Result<RangeResponse, KvError> {
    match answer.into_whole().await?.response {
        Response::ResponseRange(range) => Ok(range),
        other => panic!("a range was answered with {other:?}"),
    }
}

async fn value(member: &Services, serializable: bool) -> Result<Bytes, KvError> {
    let reply = member.kv.read(RangeRequest { serializable, ..RangeRequest::get("a") }).await?;
    Ok(reply.range.kvs[0].value.clone())
}

async fn lagging_member_gives_the_answers_of_the_leader(storage: Storage) {
    let (_router, leader, member, _gate) = lagging(storage).await;
    let all = fill(&leader).await;
    let sorted = RangeRequest { sort_order: 2, sort_target: 3, limit: 20, ..all.clone() };
    let counted = RangeRequest { count_only: true, ..all.clone() };
    for request in [RangeRequest::get("a"), all.clone(), all.clone().at(Revision(10)), sorted, counted] {
        let answers = async |service: &Services| {
            let range = whole(service.kv.range(request.clone()).await.unwrap()).await.unwrap();
            let page = service.kv.read(request.clone()).await.unwrap();
            let txn = Request::all(vec![RangeRequest::get("a").into(), request.clone().into()]);
            (range, page, service.kv.write(txn.into()).await.unwrap().reply)
        };
        assert!(answers(&member).await == answers(&leader).await, "{request:?}");
    }
    let future = member.kv.read(all.at(Revision(1_000))).await.unwrap_err();
    assert_eq!(future.code(), "future_revision");
    assert_eq!(member.replica.reader().revision(), Revision(2), "it has applied none of this");
}

async fn long_reply_is_of_one_revision_whatever_is_compacted(storage: Storage) {
    let (_router, leader, member, _gate) = lagging(storage).await;
    let answer = member.kv.range(fill(&leader).await).await.unwrap();
    let deleted = leader.kv.write(Request::delete(KeyRange::prefix("k")).into()).await.unwrap();
    leader.kv.write(Request::compact(deleted.reply.revision.into()).into()).await.unwrap();
    assert_eq!(whole(answer).await.unwrap().kvs.len(), KEYS);
}

async fn long_reply_that_loses_a_chunk_ends_with_an_error(storage: Storage) {
    let (router, leader, member, _gate) = lagging(storage).await;
    let mut answer = member.kv.range(fill(&leader).await).await.unwrap();
    let (_, mut keys) = answer.missing.remove(0);
    keys.next(drop).await.unwrap();
    let mut again = keys.clone();
    router
        .after(|rpc| if rpc.kind() == RpcKind::LeaderRead { Fate::Fail(Failure::Lost) } else { Fate::Pass });
    assert_eq!(keys.next(drop).await.unwrap_err().code(), "read_timed_out");
    router.unhook();
    assert!(again.next(drop).await.is_err(), "the leader must not continue after the chunk that was lost");
}

/// The clock is virtual, so the times are exact.
async fn member_that_is_known_to_lag_waits_for_nothing(storage: Storage) {
    let (_router, _leader, member, _gate) = lagging(storage).await;
    assert_eq!(value(&member, false).await.unwrap(), "new");
    let began = Instant::now();
    member.kv.write(Request::put("a", "newer").into()).await.unwrap();
    assert_eq!(value(&member, false).await.unwrap(), "newer");
    assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
}

async fn stale_read_does_not_go_back_while_there_is_a_leader(storage: Storage) {
    let (router, leader, member, gate) = lagging(storage).await;
    router.eventually("the member has heard its leader", |_| member.replica.has_leader()).await;
    assert_eq!(value(&member, true).await.unwrap(), "old", "no client has seen more");
    assert_eq!(value(&member, false).await.unwrap(), "new");
    assert_eq!(value(&member, true).await.unwrap(), "new");
    router.isolate(3);
    assert_eq!(value(&member, true).await.unwrap(), "old", "a stale read needs no leader");

    router.rejoin(3);
    gate.open();
    router.await_applied(&[3], leader.replica.reader().applied_index().unwrap()).await;
    let through_leader = router.counts(3, 1, RpcKind::LeaderRead).sent;
    assert_eq!(value(&member, true).await.unwrap(), "new");
    assert_eq!(value(&member, false).await.unwrap(), "new");
    assert_eq!(router.counts(3, 1, RpcKind::LeaderRead).sent, through_leader, "it reads its own state again");
}

async fn stale_read_asks_the_leader_again_and_fails_rather_than_going_back(storage: Storage) {
    let (router, _leader, member, gate) = lagging(storage).await;
    assert_eq!(value(&member, false).await.unwrap(), "new");
    router.fail(1, RpcKind::LeaderRead, Failure::Lost, Some(15));
    assert_eq!(value(&member, true).await.unwrap(), "new");

    router.fail(1, RpcKind::LeaderRead, Failure::Lost, None);
    assert_eq!(value(&member, true).await.unwrap_err().code(), "read_timed_out");
    let (read, ()) = tokio::join!(value(&member, true), async { gate.open() });
    assert_eq!(read.unwrap(), "new", "its own state ends the wait too");
}

async fn stale_read_does_not_go_back_during_an_election(storage: Storage) {
    let (mut router, _leader, member, _gate) = lagging(storage).await;
    router.serve(2).await;
    assert_eq!(value(&member, false).await.unwrap(), "new");
    router.isolate(1);
    let election = async {
        router.elect(2).await;
        router.rejoin(1);
    };
    let (read, ()) = tokio::join!(value(&member, true), election);
    assert_eq!(read.unwrap(), "new");
}

async fn stale_read_does_not_go_back_after_a_restart(storage: Storage) {
    let (mut router, _leader, member, gate) = lagging(storage).await;
    assert_eq!(value(&member, false).await.unwrap(), "new");
    assert_eq!(value(&member, true).await.unwrap(), "new");
    drop(member);
    router.restart(3).await;
    let member = router.serve(3).await;
    router.eventually("it has a leader", |_| member.replica.standing() == Standing::CatchingUp).await;
    let refused = value(&member, true).await.unwrap_err();
    assert!(matches!(refused, KvError::Recovering | KvError::NoQuorum { .. }), "{refused}");

    gate.open();
    router.eventually_async("it has caught up", async |_| value(&member, true).await.is_ok()).await;
    router.isolate(3);
    assert_eq!(value(&member, true).await.unwrap(), "new");
}

/// Ages are measured on the real clock.
async fn age_covers_what_a_follower_applied_before_the_leader(storage: Storage) {
    let (router, leader, member, gate) = lagging(storage).await;
    gate.open();
    router.await_applied(&[3], leader.replica.reader().applied_index().unwrap()).await;
    let _gate = router.hold(3, RpcKind::Append);
    let (_resume, resumed) = tokio::sync::oneshot::channel::<()>();
    let stalled = router.raft(1).external_state_machine_request(|_| Box::pin(resumed.map(drop)));
    stalled.await.unwrap();
    router.await_applied(&[2], router.propose(1, 1).await).await;
    let (seen, seen_at) = (router.reader(2).revision(), Instant::now());

    let polls = |router: &AspenRouter| router.counts(3, 1, RpcKind::LeaderView).delivered;
    let before = polls(&router);
    router.eventually("the leader is confirmed again", |router| polls(router) > before + 3).await;
    for service in [leader, member] {
        let seen_ago = seen_at.elapsed();
        let reply =
            service.kv.read(RangeRequest { serializable: true, ..RangeRequest::get("a") }).await.unwrap();
        assert!(reply.revision < seen);
        let age = reply.staleness.unwrap().age_ms.map(Duration::from_millis);
        assert!(age.is_none_or(|age| age >= seen_ago), "{age:?} old, without a write seen {seen_ago:?} ago");
    }
}

async fn new_member_serves_no_stale_read_of_a_part_of_the_log(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.add_node(1).await;
    let member = router.serve(1).await;
    let last = fake_id(1, 1);
    let mut entries = blanks(0, &[1]);
    entries.push(membership_entry(last, &[1, 2, 3]));
    router.raft(1).append_entries(append(None, entries, None)).await.unwrap().unwrap();
    router
        .until(1, "it knows the members", |metrics| metrics.membership_config.voter_ids().count() == 3)
        .await;
    let read = async || member.kv.read(RangeRequest { serializable: true, ..RangeRequest::get("a") }).await;
    assert_eq!(read().await.unwrap_err().code(), "recovering");

    router.raft(1).append_entries(append(Some(last), Vec::new(), Some(last))).await.unwrap().unwrap();
    router.await_applied(&[1], last.index).await;
    assert!(read().await.is_err(), "no leader has confirmed that these are all entries");
}

async fn late_initial_member_serves_no_stale_read_before_its_first_state(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.add_node(1).await;
    let member = router.serve(1).await;
    let mut entries = vec![membership_entry(fake_id(1, 0), &[1, 2, 3])];
    entries.extend(blanks(1, &[1, 1]));
    router.raft(1).append_entries(append(None, entries, None)).await.unwrap().unwrap();
    router.until(1, "it has the entries", |metrics| metrics.last_log_index == Some(2)).await;
    let read = member.kv.read(RangeRequest { serializable: true, ..RangeRequest::get("a") }).await;
    assert_eq!(read.unwrap_err().code(), "recovering");
}

async fn read_waits_for_the_log_if_the_leader_does_not_serve_it(storage: Storage) {
    let (router, _leader, member, gate) = lagging(storage).await;
    router.fail(1, RpcKind::LeaderRead, Failure::Lost, None);
    let reading = tokio::spawn(async move { value(&member, false).await });
    router.eventually("it asks twice", |router| router.counts(3, 1, RpcKind::LeaderRead).sent > 1).await;
    gate.open();
    assert_eq!(reading.await.unwrap().unwrap(), "new");
}

/// Nodes 1 and 5 are the minority, and node 5 lags.
async fn deposed_leader_answers_no_read_of_a_lagging_member(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3, 4, 5], &[]).await;
    let (leader, member) = (router.serve(1).await, router.serve(5).await);
    let _gate = router.hold(5, RpcKind::Append);
    leader.kv.write(Request::put("a", "new").into()).await.unwrap();
    assert_eq!(value(&member, false).await.unwrap(), "new");
    (2..=4).for_each(|id| router.isolate(id));
    let began = Instant::now();
    assert_eq!(value(&member, false).await.unwrap_err().code(), "no_quorum");
    assert!(began.elapsed() <= Duration::from_millis(limits::REQUEST_TIMEOUT_MS + 100));
}
