//! A new member whose disk is too small for the data.

use std::fs;

use serde_json::json;

use super::{temporary_directory, voters, wait_for_log};
use crate::support::disk::Disk;
use crate::support::node::Node;
use crate::support::{PATIENCE, noise, wait_until, wait_within};

#[test]
fn a_learner_without_space_for_the_data_says_so_and_votes_only_once_it_has_them() {
    let dir = temporary_directory();
    let mut first = Node::new(1, dir.path(), &[]);
    let Some(disk) = Disk::mount(&dir.path().join("n2"), "size=48m", "a_learner_without_space") else {
        return;
    };
    first.start_serving();
    (0..40).for_each(|n| first.put(&format!("big/{n}"), &noise(n, 1_000_000)));
    let ticket = first.post("/tickets", &json!({})).ok();
    let mut new = Node::new(2, dir.path(), &["--join", ticket["ticket"].as_str().unwrap()]).without_id();
    new.start();
    fs::create_dir(new.dir.join("set-aside")).unwrap();
    fs::write(new.dir.join("set-aside/state.redb"), [0; 100]).unwrap();

    println!("phase: it stays a learner, and both nodes say why");
    wait_for_log(&new, &["cannot take the leader's data"]);
    wait_within(PATIENCE * 2, "the doctor names the disk", || {
        let said = first.get("/doctor").body;
        ["no_disk_space", "set-aside (100 B)", "once it has enough disk space"]
            .iter()
            .all(|part| said.contains(part))
    });
    let refused = first.post("/change-membership", &json!({ "promote": [2] }));
    assert_eq!(refused.json()["error"]["code"], "disk_full", "{refused:?}");
    assert_eq!(voters(&first), [1]);
    first.put("k", "the first node still takes writes");

    println!("phase: with a larger disk, it catches up");
    disk.remount("size=1g");
    wait_within(PATIENCE * 2, "it votes", || voters(&first) == [1, 2]);
    wait_until("the finding ends", || !first.get("/doctor").body.contains("no_disk_space"));
    assert!(new.dir.join("set-aside/state.redb").exists());
}
