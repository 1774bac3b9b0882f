//! The watches of a program cost it neither its locks nor its writes.

use aspen::KvClient;
use aspen::bootstrap::Builder;
use aspen::model::KeyRange;
use aspen_client::Watch;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{in_time, own_process, serving, stop};
use crate::support::eventually;

fn watch_users(client: &KvClient, count: usize) -> Vec<Watch> {
    (0..count).map(|user| client.watch(&KeyRange::prefix(format!("user/{user}/")), None).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn six_hundred_watches_fit_the_defaults_and_the_usual_limit_on_open_files() {
    let Some(_) = own_process(|_, _| {}) else { return };
    setrlimit(Resource::Nofile, Rlimit { current: Some(1_024), ..getrlimit(Resource::Nofile) }).unwrap();
    let node = serving(Builder::in_memory()).await;
    let lock = node.client().lock("leader", 60).await.unwrap();

    let mut watches = watch_users(node.client(), 600);
    for watch in &mut watches {
        in_time(watch.started()).await.unwrap();
    }
    let written = node.client().put("user/599/name", "ann").await.unwrap();
    assert_eq!(in_time(watches[599].next()).await.unwrap().revision, written.revision.into());
    lock.check().unwrap();
    lock.release().await.unwrap();
    stop(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn surplus_watches_are_refused_and_announced_while_leases_and_writes_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let node = serving(Builder::on_disk(dir.path().join("data")).set("memory_limit_bytes", 96 << 20)).await;
    let client = node.client();
    let lease = client.keep_lease(600).await.unwrap();

    let mut watches = watch_users(client, 420);
    let warns = async || {
        let findings = client.doctor().await.unwrap().findings;
        findings.iter().any(|finding| finding.code == "watches_run_out")
    };
    eventually("the doctor warns", warns).await;
    let starts = futures::future::join_all(watches.iter_mut().map(Watch::started));
    let refusals: Vec<_> = in_time(starts).await.into_iter().filter_map(Result::err).collect();
    println!("{} watches are refused", refusals.len());
    assert!((1..watches.len() / 2).contains(&refusals.len()));
    assert!(refusals.iter().all(|error| error.code() == "overloaded"), "{refusals:?}");
    // Each of these concurrent calls needs a connection of its own.
    let puts = (0..8).map(|number| client.put(format!("key/{number}"), "value"));
    futures::future::try_join_all(puts).await.unwrap();
    client.renew_lease(lease.id()).await.unwrap();
    lease.revoke().await.unwrap();

    drop(watches);
    eventually("the warning ends", async || !warns().await).await;
    stop(&node).await;
}
