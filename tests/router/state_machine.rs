//! What replicas make of the same entries.

use aspen_model::response_op::Response;
use aspen_model::{DeleteRangeRequest, KeyRange, RangeRequest, Request, Revision, Session};
use aspen_store::mvcc::encoding::encode_request;
use aspen_store::types::Applied;
use openraft::storage::RaftStateMachine;

use crate::support::storage::Storage;
use crate::support::{AspenRouter, index};

on_each_storage!(
    all_replicas_apply_all_entries_in_one_order,
    entries_without_a_command_move_the_position_alone,
    a_command_that_is_sent_twice_is_applied_once_everywhere,
    every_replica_gives_the_same_answer_of_the_past,
);

/// Writers race for one key: on every replica its history is the same, revision by revision.
async fn all_replicas_apply_all_entries_in_one_order(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[4]).await;
    let raft = router.raft(1);
    let writes = (0..60).map(|number| crate::support::commit(raft, router.put("raced", format!("{number}"))));
    let written = futures::future::join_all(writes).await;
    let last = written.iter().map(|log_id| log_id.index).max().unwrap();
    router.assert_same_state(&[1, 2, 3, 4], last).await;

    let past = |id: u64, revision: u64| {
        let key = "raced";
        let request = RangeRequest::get(key).at(Revision(revision));
        let (_, found) = router.reader(id).read(&request).unwrap();
        found.kvs
    };
    for revision in 2..=61 {
        let kvs = past(1, revision);
        assert_eq!(
            Revision::from(kvs[0].mod_revision),
            Revision(revision),
            "each write has a revision of its own"
        );
        for id in [2, 3, 4] {
            assert_eq!(past(id, revision), kvs, "node {id}, revision {revision}");
        }
    }
}

/// A membership and a new leader's empty entry are applied as positions, and change no key.
async fn entries_without_a_command_move_the_position_alone(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[4]).await;
    let before = router.reader(1).revision();
    let last = router.change_voters(1, &[1, 2, 4]).await;
    router.await_applied(&[1, 2, 3, 4], last).await;
    for id in [1, 2, 3, 4] {
        let state = router.raft(id).with_state_machine(|state| Box::pin(state.applied_state())).await;
        let (applied, membership) = state.unwrap().unwrap();
        assert_eq!(index(applied), Some(last));
        assert_eq!(index(*membership.log_id()), Some(last));
        assert_eq!(membership, *router.metrics(id).membership_config);
        assert_eq!(router.reader(id).revision(), before);
    }
}

/// The same write of a session, in two entries, takes effect with the first and answers twice.
async fn a_command_that_is_sent_twice_is_applied_once_everywhere(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[]).await;
    let put = Request::put("once", "value");
    let tag = Session::new(Revision(0));
    let entry = encode_request(&put.within(tag)).unwrap();
    let mut replies = Vec::new();
    for leader in [1, 2] {
        let written = router.raft(leader).client_write(entry.clone()).await.unwrap();
        let Applied::Request(Ok(reply)) = written.data else { panic!("{:?}", written.data) };
        replies.push((reply.revision, reply.replayed));
        if leader == 1 {
            router.transfer(1, 2).await;
        }
    }
    assert_eq!(replies, [(2, false), (2, true)]);
    let last = router.write(2, 1).await;
    router.assert_same_state(&[1, 2, 3], last).await;
    let once = router.contents(3).kvs.into_iter().find(|kv| kv.key == "once").unwrap();
    assert_eq!(once.version, 1);
}

/// A transaction that deletes and reads answers the same, and leaves the same, on every replica.
async fn every_replica_gives_the_same_answer_of_the_past(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    router.new_cluster(&[1, 2, 3], &[]).await;
    router.write(1, 20).await;
    let all = KeyRange::prefix("key-");
    let range = || RangeRequest { limit: 5, keys_only: true, ..all.clone().into() }.into();
    let command = Request::all(vec![range(), DeleteRangeRequest::from(all.clone()).into(), range()]);
    let written = router.raft(1).client_write(encode_request(&command).unwrap()).await.unwrap();
    let Applied::Request(Ok(reply)) = written.data else { panic!("{:?}", written.data) };
    let responses: Vec<_> = reply.responses().iter().map(|op| op.response.as_ref().unwrap()).collect();
    let [
        Response::ResponseRange(first),
        Response::ResponseDeleteRange(deleted),
        Response::ResponseRange(second),
    ] = responses[..]
    else {
        panic!("{responses:?}")
    };
    assert_eq!((first.kvs.len(), first.more, second.kvs.len()), (5, true, 0));
    assert_eq!(deleted.deleted, 20);
    router.assert_same_state(&[1, 2, 3], written.log_id.index).await;
    let before = RangeRequest::from(all.clone()).at(Revision(21));
    let pasts: Vec<_> = [1, 2, 3].map(|id| router.reader(id).read(&before).unwrap()).into();
    assert_eq!(pasts[0].1.kvs.len(), 20);
    assert!(pasts.iter().all(|past| *past == pasts[0]));
}
