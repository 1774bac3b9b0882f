//! Members whose data directory is put back to an earlier copy, which do not count any more, and members that
//! only lost their power, which do.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use aspen_model::ClusterVersion;
use aspen_raft::guard::REACHED_TELL_INTERVAL_MS;
use serde_json::json;

use super::{cluster, temporary_directory, voters, wait_for_log, wait_until_missed};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait_until;
use crate::support::writers::{Load, check};

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory can be made");
    for entry in fs::read_dir(from).expect("the directory is there") {
        let from = entry.expect("the directory can be listed").path();
        let to = to.join(from.file_name().expect("an entry has a name"));
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(&from, &to).expect("a file can be copied");
        }
    }
}

/// Puts an earlier copy in the place of a stopped node's directory.
pub(super) fn put_back(node: &Node, earlier: &Path) {
    fs::remove_dir_all(&node.dir).expect("the directory can be removed");
    copy(earlier, &node.dir);
}

/// What others say of a node, and what it says itself, in its log and in its status.
fn assert_refused(node: &Node, by: &Node) {
    let verdict = format!("the data directory of node {} was rolled back", node.id);
    wait_for_log(by, &[&verdict]);
    wait_for_log(node, &[&verdict, "aspen ticket new", "--join"]);
    // If the other voters are no majority, the status names all nodes that were rolled back.
    let says_so = |detail: &str| detail.contains("rolled back") && detail.ends_with("(state: barred)");
    wait_until("its status says so", || cluster(node)["detail"].as_str().is_some_and(says_so));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_copy_from_before_its_last_start_has_no_vote() {
    let mut three = Cluster::start(3, &["--healing", "off"]).await;
    let leader = three.leader().await;
    let (member, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let earlier = temporary_directory();
    assert!(three.nodes[member].terminate().success());
    copy(&three.nodes[member].dir, earlier.path());
    three.nodes[member].start_serving();
    // A node serves once it has met the leader, which may be before it has met the other follower.
    let report = format!("/nodes/{}", three.nodes[member].id);
    wait_until("the other follower has met this start", || three.nodes[other].get(&report).status == 200);
    assert!(three.nodes[member].terminate().success());
    put_back(&three.nodes[member], earlier.path());
    three.nodes[member].start();
    assert_refused(&three.nodes[member], &three.nodes[leader]);
    assert_refused(&three.nodes[member], &three.nodes[other]);
    for (path, request) in [
        ("/read", json!({ "get": { "key": "a" } })),
        ("/write", json!({ "put": { "key": "a", "value": "b" } })),
    ] {
        let error = &three.nodes[member].post(path, &request).json()["error"];
        assert_eq!(error["code"], "member_refused", "{error}");
        assert_eq!(error["message"].to_string().matches("was rolled back").count(), 1, "{error}");
        assert!(!error.to_string().contains("recover"), "{error}");
    }
    let id = three.nodes[member].id;
    wait_until("another member's status says so", || {
        let seen = cluster(&three.nodes[leader]);
        let nodes = seen["nodes"].as_array().expect("nodes are a list");
        let view = nodes.iter().find(|view| view["node_id"] == id).expect("it is a member");
        view["reason"].as_str().is_some_and(|reason| reason.contains("was rolled back"))
    });

    // It does not make up for another one that is gone.
    three.nodes[other].kill();
    wait_until_missed(&three.nodes[leader], three.nodes[other].id);
    let put = json!({ "put": { "key": "a", "value": "b" } });
    assert_eq!(three.nodes[leader].post("/write", &put).status, 503);
    three.nodes[other].start_serving();
    three.nodes[leader].wait_until_writable();

    let removed = three.nodes[leader].post("/change-membership", &json!({ "remove": [id] })).ok();
    assert_eq!(removed["voters"].as_array().map(Vec::len), Some(2), "{removed}");
    let made = three.nodes[leader].post("/tickets", &json!({})).ok();
    let ticket = made["ticket"].as_str().expect("a ticket is a string");
    let dir = temporary_directory();
    let mut back = Node::new(4, dir.path(), &["--join", ticket]).without_id();
    back.start();
    wait_until("it votes under a new id", || voters(&three.nodes[leader]).contains(&4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_from_the_time_of_one_voter_admits_the_later_members_and_is_refused_by_them() {
    let flags = ["--healing", "off", "--log-filter", "info,aspen_transport::peer::discovery::vouchers=debug"];
    let mut grown = Cluster::start(1, &flags).await;
    let earlier = temporary_directory();
    assert!(grown.nodes[0].terminate().success());
    copy(&grown.nodes[0].dir, earlier.path());
    grown.nodes[0].start_serving();

    println!("phase: the cluster grows to three");
    for id in [2, 3] {
        let mut node =
            Node::new(id, grown.dir(), &flags).with_flags(["--peer".to_owned(), grown.nodes[0].endpoint()]);
        node.start();
        grown.nodes[0].client().admin().add_learner(node.endpoint()).await.unwrap();
        wait_for_log(&node, &["stored the vouchers"]);
        grown.nodes.push(node);
    }
    grown.nodes[0].client().admin().set_voters((1..=3).map(aspen_model::NodeId).collect()).await.unwrap();
    wait_until("the others vote", || grown.nodes[1..].iter().all(|node| voters(node).len() == 3));

    println!("phase: the first node returns to the time when it was alone");
    grown.nodes[0].kill();
    put_back(&grown.nodes[0], earlier.path());
    grown.nodes[0].start();
    wait_for_log(&grown.nodes[0], &["has signed a membership that its log lacks"]);
    // It knows of nobody and elects itself, so a member that does not call it may only find that their
    // histories differ.
    wait_until("a member is told that it was rolled back", || {
        grown.nodes[1..]
            .iter()
            .any(|node| node.log().contains("the data directory of node 1 was rolled back"))
    });
    wait_until("it knows that it was rolled back", || {
        cluster(&grown.nodes[0])["detail"].as_str().is_some_and(|detail| detail.ends_with("(state: barred)"))
    });
    let put = json!({ "put": { "key": "a", "value": "second cluster" } });
    assert_eq!(grown.nodes[0].post("/write", &put).status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_stays_refused_when_it_has_caught_up_in_starts() {
    let mut two = Cluster::start(2, &[]).await;
    let [witness, member] = &mut two.nodes[..] else { unreachable!() };
    let earlier = temporary_directory();
    member.kill();
    copy(&member.dir, earlier.path());
    member.start_serving();
    // Only the metadata goes back, so that neither log nor vote can tell.
    member.kill();
    fs::copy(earlier.path().join("metadata.redb"), member.dir.join("metadata.redb")).unwrap();
    for _ in 0..3 {
        member.start();
        assert_refused(member, witness);
        member.kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_stops_serving_when_the_others_went_on_without_its_committed_writes() {
    let mut three = Cluster::start(3, &[]).await;
    let first = three.leader().await;
    three.nodes.rotate_left(first);
    let [leader, member, away] = &mut three.nodes[..] else { unreachable!() };
    leader.put("key", "old");
    assert!([&member, &away].iter().all(|node| node.value("key").is_some()));
    away.kill();
    let earlier = temporary_directory();
    member.signal("STOP");
    copy(&member.dir, earlier.path());
    member.signal("CONT");
    leader.wait_until_writable();
    leader.put("key", "acknowledged");
    member.kill();
    assert!(leader.terminate().success());

    // Nobody who runs has heard of that write.
    put_back(member, earlier.path());
    member.start();
    away.start_serving();
    for _ in 0..20 {
        away.put("other", "value");
    }
    leader.spawn();
    wait_for_log(leader, &["may hold committed writes that its cluster lacks", "the only copy"]);
    wait_until("the doctor says so", || away.get("/doctor").body.contains("member_diverged"));
    wait_until("the marker is stored", || leader.dir.join("diverged").exists());
    assert_eq!(leader.post("/read", &json!({ "get": { "key": "key" } })).status, 503);
    assert_eq!(away.value("key").as_deref(), Some("old"));

    println!("phase: it does not heal when it loses its log too");
    leader.kill();
    fs::remove_dir_all(leader.dir.join("raft-log")).unwrap();
    leader.spawn();
    wait_until("it says so", || {
        leader.last_log().contains("may hold committed writes that its cluster lacks")
    });
    assert!(leader.dir.join("diverged").exists() && !leader.dir.join("set-aside").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_returns_when_the_others_have_their_current_disks_again() {
    let mut three = Cluster::start(3, &[]).await;
    wait_until("all have running hashes", || {
        three.nodes.iter().all(|node| cluster(node)["cluster_version"] == json!(ClusterVersion::NEWEST))
    });
    let [member, others @ ..] = &mut three.nodes[..] else { unreachable!() };
    let disks = temporary_directory();
    let disk = |node: &Node, name: &str| disks.path().join(format!("{name}-{}", node.id));
    let swap = |nodes: &mut [Node], kept: &str, taken: &str| {
        nodes.iter().for_each(|node| node.signal("STOP"));
        for node in &mut *nodes {
            node.kill();
            copy(&node.dir, &disk(node, kept));
            put_back(node, &disk(node, taken));
        }
        nodes.iter_mut().for_each(Node::start);
        nodes[0].wait_until_writable();
    };
    swap(others, "backup", "backup");
    member.wait_until_writable();
    member.put("key", "current");
    assert!(others.iter().all(|node| node.value("key").is_some()));
    assert!(member.terminate().success());
    swap(others, "current", "backup");
    member.spawn();
    wait_for_log(member, &["the only copy"]);
    wait_until("the marker is stored", || member.dir.join("diverged").exists());

    swap(others, "restored", "current");
    wait_for_log(member, &["no longer diverged"]);
    wait_until("the leader hears it under its old ID", || {
        others[0].get(&format!("/nodes/{}", member.id)).status == 200
    });
    assert!(!member.dir.join("diverged").exists() && !member.dir.join("set-aside").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_has_run_beside_its_original_needs_an_operator() {
    let mut three = Cluster::start(3, &[]).await;
    let first = three.leader().await;
    three.nodes.rotate_left(first);
    let [leader, original, _] = &mut three.nodes[..] else { unreachable!() };
    let dir = temporary_directory();
    let mut restored = Node::new(original.id, dir.path(), &[]).without_id();
    write_after_a_copy(original, leader, &restored.dir);
    restored.start();
    let marker = restored.dir.join("refused-copy");
    wait_until("the marker is stored", || marker.exists());

    original.kill();
    wait_until("a member's advice on the missing voter names the marker", || {
        let diagnosis = leader.get("/doctor").ok();
        let mut findings = diagnosis["findings"].as_array().expect("findings are a list").iter();
        findings.any(|it| it["code"] == "member_down" && it["action"].to_string().contains("`refused-copy`"))
    });
    restored.kill();
    restored.start();
    wait_until("the doctor names the steps", || {
        restored.get("/doctor").body.contains("delete the file `refused-copy`")
    });
    fs::remove_file(marker).unwrap();
    wait_until("the copy votes under a new ID", || voters(leader).contains(&4));
}

/// Copies a member's directory while its process stands still, and has it acknowledge a write afterwards.
fn write_after_a_copy(member: &Node, leader: &Node, earlier: &Path) {
    member.signal("STOP");
    copy(&member.dir, earlier);
    member.signal("CONT");
    leader.put("written", "after the copy");
    assert_eq!(member.value("written").as_deref(), Some("after the copy"));
    // The put may have been committed with the other follower alone.
    wait_until("the leader has all acknowledgements", || {
        let seen = cluster(leader);
        let members = seen["members"].as_array().expect("members are a list");
        members.iter().all(|member| member["matched_index"] == seen["last_log_index"])
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_taken_while_a_member_ran_is_recognized_by_the_leader_that_it_answered() {
    let mut three = Cluster::start(3, &["--healing", "off"]).await;
    let leader = three.leader().await;
    let member = (leader + 1) % 3;
    let earlier = temporary_directory();
    write_after_a_copy(&three.nodes[member], &three.nodes[leader], earlier.path());
    three.nodes[member].kill();
    put_back(&three.nodes[member], earlier.path());
    three.nodes[member].start();
    assert_refused(&three.nodes[member], &three.nodes[leader]);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_taken_while_a_member_ran_is_recognized_after_the_leader_was_lost_as_well() {
    let mut three = Cluster::start(3, &["--healing", "off"]).await;
    let leader = three.leader().await;
    let (member, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let earlier = temporary_directory();
    write_after_a_copy(&three.nodes[member], &three.nodes[leader], earlier.path());
    // The committed entry is noted on disk within a second, and told within another one.
    let told = Instant::now() + Duration::from_millis(4 * REACHED_TELL_INTERVAL_MS);
    wait_until("it has told the others", || Instant::now() >= told);
    three.nodes[member].kill();
    three.nodes[leader].kill();
    put_back(&three.nodes[member], earlier.path());
    three.nodes[member].start();
    assert_refused(&three.nodes[member], &three.nodes[other]);

    three.nodes[leader].start();
    three.nodes[other].wait_until_ready();
    assert_eq!(three.nodes[other].value("written").as_deref(), Some("after the copy"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_member_elects_no_member_that_lacks_a_write_even_after_restarts() {
    let mut three = Cluster::start(3, &[]).await;
    let first = three.leader().await;
    three.nodes.rotate_left(first);
    let [witness, member, away] = &mut three.nodes[..] else { unreachable!() };
    let earlier = temporary_directory();
    away.kill();
    member.signal("STOP");
    copy(&member.dir, earlier.path());
    member.signal("CONT");
    // A start that the copy lacks is a proof at any speed of the machine.
    member.kill();
    member.start_serving();
    witness.wait_until_writable();
    witness.put("key", "acknowledged");
    member.kill();
    put_back(member, earlier.path());
    member.start();
    assert_refused(member, witness);

    println!("phase: the witness is gone, and the two that lack the write are a majority");
    witness.kill();
    member.kill();
    member.start();
    away.start();
    wait_for_log(away, &[&format!("the data directory of node {} was rolled back", member.id)]);
    assert_eq!(away.post("/read", &json!({ "get": { "key": "key" } })).status, 503);

    witness.start_serving();
    away.wait_until_ready();
    assert_eq!(away.value("key").as_deref(), Some("acknowledged"));
    let old = member.id;
    wait_until("the machine votes under a new ID", || {
        let voters = voters(away);
        voters.len() == 3 && !voters.contains(&old)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_are_all_killed_at_once_let_each_other_in_again() {
    let mut three = Cluster::start(3, &[]).await;
    let client = three.client();
    let load = Load::start(&client);
    for round in 0..3 {
        load.progress(100).await;
        three.nodes.iter_mut().for_each(Node::kill);
        for nth in 0..3 {
            three.nodes[(round + nth) % 3].start();
        }
        three.nodes.iter_mut().for_each(Node::wait_until_ready);
    }
    load.progress(100).await;
    check(&load.stop().await, &client, "after three blackouts").await;
    for node in &three.nodes {
        assert!(!node.log().contains("rolled back"), "{}", node.log());
    }
}
