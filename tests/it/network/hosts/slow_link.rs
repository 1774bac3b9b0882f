//! A new member gets its snapshot and its log over a slow link.

use aspen_model::Role;
use aspen_raft::consensus::start::LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES;
use futures::StreamExt;
use serde_json::json;

use crate::support::hosts::Hosts;
use crate::support::writers::{Load, check};
use crate::support::{PATIENCE, eventually, noise, wait_until, wait_within};

const SNAPSHOT_EVERY_ENTRIES: u64 = 100;
const RECEIVED: &str = "aspen_snapshot_received_bytes_total";
const MB: f64 = 1e6;

#[tokio::test(flavor = "multi_thread")]
async fn new_member_needs_one_snapshot_although_it_is_killed_and_writes_go_on() {
    let Some(hosts) = Hosts::make(2, "new_member_needs_one_snapshot") else { return };
    let dir = hosts.dir();
    let every = SNAPSHOT_EVERY_ENTRIES.to_string();
    let mut leader = hosts[0].node(1, dir.path(), &[]).with_env("ASPEN_RAFT__SNAPSHOT_EVERY_ENTRIES", &every);
    leader.start_serving();
    let client = leader.client();
    for number in 0..8 {
        leader.put(&format!("large/{number}"), &noise(number, 1_000_000));
    }
    let puts =
        (0..LOG_KEPT_BEHIND_SNAPSHOT_ENTRIES + 2 * SNAPSHOT_EVERY_ENTRIES).map(|_| client.put("log", ""));
    futures::stream::iter(puts).buffer_unordered(64).for_each(async |put| drop(put.unwrap())).await;
    eventually("the log is purged, and no snapshot is due", async || {
        let status = leader.status().await;
        let due_at = status.snapshot_index.map(|index| index + SNAPSHOT_EVERY_ENTRIES);
        status.purged_index.is_some() && status.last_log_index < due_at
    })
    .await;

    println!("phase: the transfer begins, and clients write");
    hosts[0].limit_rate("4mbit");
    let ticket = leader.post("/tickets", &json!({})).ok();
    let mut member = hosts[1].node(2, dir.path(), &["--join", ticket["ticket"].as_str().unwrap()]);
    member.start();
    wait_until("the leader keeps its log", || leader.log().contains("node 2 is catching up"));
    wait_until("a part has arrived", || member.figure(RECEIVED) > 2.0 * MB);
    let in_transfer = leader.status().await.snapshot_index;
    let detail = member.status().await.detail;
    assert!(detail.contains("is joining, and has received"), "{detail}");
    let load = Load::start(&client);
    load.progress(2 * SNAPSHOT_EVERY_ENTRIES).await;

    println!("phase: the member is killed");
    member.kill();
    load.progress(2 * SNAPSHOT_EVERY_ENTRIES).await;
    member.start();
    wait_until("the transfer continues", || member.figure("aspen_snapshot_resumed_total") > 0.0);
    wait_until("more has arrived", || member.figure(RECEIVED) > 0.5 * MB);
    assert_eq!(leader.status().await.snapshot_index, in_transfer, "newer snapshots are deferred");

    println!("phase: the member catches up");
    hosts[0].limit_rate("1gbit");
    eventually("it votes", async || member.status().await.role == Role::Follower).await;
    check(&load.stop().await, &member.client(), "read through the new member").await;
    assert_eq!(member.log().matches("arrived from the leader").count(), 1, "{}", member.log());
    assert!(member.figure(RECEIVED) < 7.0 * MB, "of more than 8 MB, it got {}", member.figure(RECEIVED));
    eventually("snapshots are made again", async || leader.status().await.snapshot_index > in_transfer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn append_that_takes_longer_than_any_timeout_arrives() {
    let Some(hosts) = Hosts::make(2, "append_that_takes_longer_than_any_timeout_arrives") else { return };
    let dir = hosts.dir();
    let mut leader = hosts[0].node(1, dir.path(), &[]);
    leader.start_serving();
    for number in 0..4 {
        leader.put(&format!("large/{number}"), &noise(number, 1_000_000));
    }
    // One message has all four values, and takes 13 s.
    hosts[0].limit_rate("2500kbit");
    let ticket = leader.post("/tickets", &json!({})).ok();
    let mut member = hosts[1].node(2, dir.path(), &["--join", ticket["ticket"].as_str().unwrap()]);
    member.start();
    // The usual time remains for applying the values, and for the promotion.
    wait_within(PATIENCE * 3 / 2, "it votes", || leader.log().contains("was promoted to voter"));
    assert_eq!(member.value("large/3").map(|value| value.len()), Some(1_000_000));
}
