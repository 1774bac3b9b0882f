//! Writes: their order, their durability, and the memory of their replies.

use std::time::Duration;

use aspen_model::compare::{CompareResult, TargetUnion};
use aspen_model::{Compare, PutRequest, RangeRequest, Request, TxnRequest};
use aspen_raft::backend::KeyValueStore;
use futures::StreamExt;

use super::{found, get, put, three};
use crate::support::storage::Storage;
use crate::support::{AspenRouter, RouterSettings};

on_each_storage!(
    only_one_of_two_that_compare_and_set_succeeds,
    many_writers_on_all_nodes_get_revisions_of_their_own,
    a_batch_is_answered_in_its_order,
);
in_memory!(replies_to_transactions_that_nobody_takes_have_a_bound_in_memory);
on_disk!(a_write_is_there_after_a_restart);

/// Two nodes take a compare-and-set on the same version: one of them is second.
async fn only_one_of_two_that_compare_and_set_succeeds(storage: Storage) {
    let (_router, services) = three(storage).await;
    services[0].kv.write(put("k", "first").into()).await.unwrap();
    let swap = |value: &str| {
        let is_first = Compare::new("k", CompareResult::Equal, TargetUnion::ModRevision(2));
        let success = vec![PutRequest::new("k", value.to_owned()).into()];
        Request::new(TxnRequest { compare: vec![is_first], success, failure: vec![] })
    };
    let (one, other) =
        tokio::join!(services[1].kv.write(swap("b").into()), services[2].kv.write(swap("c").into()));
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
        let written = services[number % 3].kv.write(put(&format!("k{number}"), "v").into()).await;
        written.unwrap().reply.revision
    });
    let mut revisions = futures::future::join_all(writes).await;
    revisions.sort_unstable();
    assert_eq!(revisions, (2..=61).collect::<Vec<_>>());
    let last = router.wait_applied_own(1).await;
    router.assert_same_state(&[1, 2, 3], last).await;
}

/// Proposals that are handed over together are committed and answered in their order.
async fn a_batch_is_answered_in_its_order(storage: Storage) {
    let mut router = AspenRouter::new(storage);
    let before = router.new_cluster(&[1, 2, 3], &[]).await;
    let batch: Vec<_> = (0..50).map(|_| router.next_command()).collect();
    let answers = router.raft(1).client_write_many(batch, Default::default()).await.unwrap();
    let indexes: Vec<_> = answers.map(|answer| answer.unwrap().unwrap().log_id.index).collect().await;
    assert_eq!(indexes, (before + 1..=before + 50).collect::<Vec<_>>());
    router.assert_same_state(&[1, 2, 3], before + 50).await;
}

/// However slowly clients take what their transactions have read, the node stays within its memory.
async fn replies_to_transactions_that_nobody_takes_have_a_bound_in_memory(storage: Storage) {
    let (_router, services) = three(storage).await;
    services[0].kv.write(put("k", &"x".repeat(1_000_000)).into()).await.unwrap();
    let read = || services[0].kv.write(Request::all(vec![RangeRequest::get("k").into()]).into());
    let mut held = Vec::new();
    let waiting = loop {
        let mut next = Box::pin(read());
        let is_short = async {
            while !services[0].kv.reply_memory().is_short() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            reply = &mut next => held.push(reply.unwrap()),
            () = is_short => break next,
        }
        assert!(held.len() < 300, "they have no bound");
    };
    services[0]
        .kv
        .write(put("other", "v").into())
        .await
        .expect("a write that returns no keys takes none of it");
    drop(held);
    waiting.await.unwrap();
}

/// What a client was told is written is read from the same node after a restart.
async fn a_write_is_there_after_a_restart(storage: Storage) {
    let mut router = AspenRouter::with(RouterSettings::new(storage).with_elections());
    router.new_cluster(&[1], &[]).await;
    let service = router.serve(1).await;
    service.kv.write(put("k", "v").into()).await.unwrap();
    drop(service);
    router.restart(1).await;
    let service = router.serve(1).await;
    assert_eq!(get(&service, "k").await, found("v"));
    assert_eq!(service.kv.write(put("k", "w").into()).await.unwrap().reply.revision, 3);
}
