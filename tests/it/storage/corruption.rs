//! Real nodes whose files are damaged: they say so and stop, and `verify` and `repair` do what they say.

mod reports;

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use std::process::{Command, Output};
use std::slice;

use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::{eventually, noise, programs, skipped, wait_until};

/// The file that holds the log, as long as it is short.
const LOG: &str = "raft-log/1.segment";

/// What belongs to a block that a database uses at a time.
const BLOCK_BYTES: usize = 4096;

fn aspen_node(words: &[&str], dir: &Path) -> Output {
    let mut command = Command::new(programs::NODE);
    command.args(words).arg("--data-dir").arg(dir).output().expect("the node's binary runs")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

fn assert_says(output: &Output, code: i32, parts: &[&str]) {
    let text = text(output);
    assert_eq!(output.status.code(), Some(code), "{text}");
    for part in parts {
        assert!(text.contains(part), "'{part}' is missing in\n{text}");
    }
    assert!(!text.contains("panicked"), "{text}");
}

/// Flips a bit in every block that holds something, the header left out.
fn damage(path: &Path) {
    let file = fs::File::options().write(true).open(path).unwrap();
    for (number, block) in fs::read(path).unwrap().chunks(BLOCK_BYTES).enumerate().skip(1) {
        if let Some(at) = block.iter().position(|byte| *byte != 0) {
            file.write_all_at(&[block[at] ^ 2], (number * BLOCK_BYTES + at) as u64).unwrap();
        }
    }
}

fn contents(dir: &Path) -> Vec<Vec<u8>> {
    ["metadata.redb", LOG, "state.redb"].map(|name| fs::read(dir.join(name)).unwrap()).into()
}

/// A node of a cluster of its own that has written some keys. Its snapshot holds the first half of them.
fn written(base: &Path) -> Node {
    let mut node = Node::new(1, base, &[]).with_env("ASPEN_STORAGE_OPTIONS__SCRUB_INTERVAL_S", "1");
    node.start_serving();
    for number in 0..50 {
        if number == 25 {
            node.aspen("node snapshot 1");
        }
        node.put(&format!("key-{number}"), &format!("value {number}"));
    }
    node
}

fn assert_data_kept(node: &Node) {
    for number in 0..50 {
        assert_eq!(node.value(&format!("key-{number}")), Some(format!("value {number}")), "{}", node.log());
    }
}

#[test]
fn damaged_state_is_reported_and_made_anew_and_the_node_serves_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = written(dir.path()).with_flags(["--healing", "off"]);
    assert!(node.terminate().success(), "{}", node.log());
    assert_says(
        &aspen_node(&["verify"], &node.dir),
        0,
        &["node 1 of cluster", "state.redb", "no corruption found"],
    );

    damage(&node.dir.join("state.redb"));
    let found = aspen_node(&["verify"], &node.dir);
    assert_says(&found, 1, &["state.redb, offset ", "CORRUPT", "corruption found: 1 problem"]);
    let report = aspen_node(&["verify", "--json"], &node.dir);
    let report: serde_json::Value = serde_json::from_slice(&report.stdout).unwrap();
    assert!(report["damage"][0]["place"]["offset"].as_u64().unwrap() > 0, "{report}");
    node.spawn();
    assert_eq!(node.wait_for_end().code(), Some(1));
    assert!(node.last_log().contains("aspen-node repair"), "{}", node.last_log());

    let before = contents(&node.dir);
    assert_says(&aspen_node(&["repair", "--dry-run"], &node.dir), 0, &["would rebuild state.redb"]);
    assert!(contents(&node.dir) == before && !node.dir.join("state.redb.damaged-1").exists());
    let repaired = aspen_node(&["repair"], &node.dir);
    assert_says(&repaired, 0, &["rebuilt state.redb from", "state.redb.damaged-1"]);
    assert!(contents(&node.dir)[..2] == before[..2], "more than the state was replaced");
    assert_says(&aspen_node(&["verify"], &node.dir), 0, &["no corruption found"]);
    node.start_serving();
    assert_data_kept(&node);
}

#[test]
fn the_state_of_another_cluster_is_refused_and_made_anew() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut node, mut other] = dirs.each_ref().map(|dir| written(dir.path()));
    other.put("key-0", "foreign");
    assert!(node.terminate().success() && other.terminate().success());
    fs::copy(other.dir.join("state.redb"), node.dir.join("state.redb")).unwrap();
    assert_says(&aspen_node(&["verify"], &node.dir), 1, &["the state belongs to another cluster"]);
    node.spawn();
    assert_eq!(node.wait_for_end().code(), Some(1));
    assert!(node.last_log().contains("belongs to another cluster"), "{}", node.last_log());
    assert_says(&aspen_node(&["repair"], &node.dir), 0, &["rebuilt state.redb"]);
    node.start_serving();
    assert_data_kept(&node);
}

#[test]
fn a_log_whose_end_is_wiped_is_reported_and_the_state_keeps_its_writes() {
    const REPORT: &str = "the log ends abruptly";
    let dir = tempfile::tempdir().unwrap();
    let mut node = written(dir.path());
    assert!(node.terminate().success());
    assert!(!text(&aspen_node(&["verify"], &node.dir)).contains(REPORT) && !node.log().contains(REPORT));
    let mut log = fs::read(node.dir.join(LOG)).unwrap();
    let end = log.iter().rposition(|byte| *byte != 0).unwrap();
    log[end - BLOCK_BYTES..].fill(0);
    fs::write(node.dir.join(LOG), log).unwrap();
    assert_says(&aspen_node(&["verify"], &node.dir), 0, &[REPORT, "the next start keeps the later writes"]);
    assert_says(&aspen_node(&["repair"], &node.dir), 0, &["there is nothing to repair"]);
    node.start_serving();
    assert!(node.last_log().contains(REPORT), "{}", node.last_log());
    assert_data_kept(&node);

    println!("a new member gets the writes that were only in the state");
    let mut learner = Node::new(2, dir.path(), &["--peer", &node.endpoint()]);
    learner.start();
    node.aspen(&format!("member add-learner {}", learner.endpoint()));
    assert_data_kept(&learner);
}

#[test]
fn a_repair_keeps_the_state_that_is_newer_than_an_old_copy_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = written(dir.path());
    assert!(node.terminate().success());
    let old_log = fs::read(node.dir.join(LOG)).unwrap();
    node.start_serving();
    node.put("newer", "write");
    assert!(node.terminate().success());
    fs::write(node.dir.join(LOG), old_log).unwrap();
    let before = contents(&node.dir);
    assert_says(&aspen_node(&["repair"], &node.dir), 1, &["it may be an older copy", "needs no backup"]);
    assert!(contents(&node.dir) == before, "something was touched");
    node.start_serving();
    assert_eq!(node.value("newer").as_deref(), Some("write"));
}

/// Its open files outlive their directory: a node that went on would acknowledge what nobody can read again.
#[test]
fn node_whose_data_directory_is_removed_ends_and_says_so() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    node.put("key", "value");
    // A file that the node makes at this moment fails the removal.
    wait_until("the directory is removed", || fs::remove_dir_all(&node.dir).is_ok());
    // Its unit does not start it again: that would make an empty cluster.
    assert_eq!(node.wait_for_end().code(), Some(2));
    assert!(
        node.last_log().contains("was removed, replaced or unmounted while the node was running"),
        "{}",
        node.last_log()
    );
}

/// A file that belongs to root alone, with all that a repair could do to it.
fn look(path: &Path) -> (Vec<u8>, u32, u32, u32) {
    let found = fs::metadata(path).unwrap();
    (fs::read(path).unwrap(), found.uid(), found.gid(), found.mode())
}

/// Whoever has taken the node over leaves links in its directory, and waits for root to repair it.
#[test]
fn root_repairs_with_the_rights_of_the_directorys_owner_alone() {
    const OWNER: (u32, u32) = (4_711, 4_712);
    if !rustix::process::geteuid().is_root() {
        return skipped("root_repairs_with_the_rights_of_the_directorys_owner_alone", "this is not root");
    }
    // The owner cannot reach its own directory from the root, as below /var/lib/private.
    let dir = tempfile::tempdir().unwrap();
    let mut node = written(dir.path());
    assert!(node.terminate().success(), "{}", node.log());
    damage(&node.dir.join("state.redb"));
    let own = |path: &Path| lchown(path, Some(OWNER.0), Some(OWNER.1)).unwrap();
    let files =
        |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    for dir in [&node.dir, &node.dir.join("snapshots"), &node.dir.join("raft-log")] {
        files(dir).iter().for_each(|path| own(path));
    }
    own(&node.dir);

    let outside = tempfile::tempdir().unwrap();
    fs::set_permissions(outside.path(), Permissions::from_mode(0o755)).unwrap();
    let victim = outside.path().join("7.snapshot");
    fs::write(&victim, "root's").unwrap();
    let before = look(&victim);
    let kept = node.dir.join("kept");
    let leave_link = |target: &Path, link: &Path| {
        symlink(target, link).unwrap();
        own(link);
    };
    // The last one does not keep the repair from its end.
    type Leave<'a> = &'a dyn Fn(&Path);
    let links: [(&str, Leave<'_>); 5] = [
        ("lock", &|link| leave_link(&victim, link)),
        ("lock", &|link| fs::hard_link(&victim, link).unwrap()),
        ("state.redb", &|link| leave_link(&victim, link)),
        ("snapshots", &|link| leave_link(outside.path(), link)),
        ("state.redb.new", &|link| leave_link(&victim, link)),
    ];
    for (name, make) in links {
        let link = node.dir.join(name);
        let is_taken = link.exists();
        if is_taken {
            fs::rename(&link, &kept).unwrap();
        }
        make(&link);
        for words in [&["verify"][..], &["repair", "--dry-run"], &["recover", "--yes"], &["repair"]] {
            let output = aspen_node(words, &node.dir);
            assert_eq!(
                files(outside.path()),
                slice::from_ref(&victim),
                "{name}, {words:?}: {}",
                text(&output)
            );
            assert_eq!(look(&victim), before, "{name}, {words:?}: {}", text(&output));
        }
        if is_taken {
            fs::remove_file(&link).unwrap();
            fs::rename(&kept, &link).unwrap();
        }
    }

    assert_says(&aspen_node(&["verify"], &node.dir), 0, &["no corruption found"]);
    for path in files(&node.dir) {
        let found = fs::symlink_metadata(&path).unwrap();
        assert_eq!((found.uid(), found.gid()), OWNER, "{}", path.display());
    }
    node.start_serving();
    assert_data_kept(&node);
}

#[test]
fn damaged_log_is_not_repaired_and_nothing_is_touched() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = written(dir.path());
    assert!(node.terminate().success(), "{}", node.log());
    damage(&node.dir.join(LOG));
    let before = contents(&node.dir);
    assert_says(&aspen_node(&["verify"], &node.dir), 1, &["raft-log/1.segment, offset "]);
    let told = aspen_node(&["repair"], &node.dir);
    assert_says(
        &told,
        1,
        &["must not vote again", "aspen member remove 1", "aspen ticket new", "--join TICKET"],
    );
    assert!(contents(&node.dir) == before, "something was touched");
}

#[test]
fn log_that_cannot_be_read_is_not_called_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = written(dir.path());
    assert!(node.terminate().success(), "{}", node.log());
    let log = node.dir.join(LOG);
    fs::rename(&log, node.dir.join("kept")).unwrap();
    fs::create_dir(&log).unwrap();
    let found = aspen_node(&["verify"], &node.dir);
    assert_says(
        &found,
        1,
        &["UNREADABLE", "failure: ", "no corruption found in the files that could be read"],
    );
    let told = aspen_node(&["repair"], &node.dir);
    assert_says(
        &told,
        1,
        &["cannot be repaired now: ", "raft-log", "the data may be intact", "aspen member remove 1"],
    );
    assert_says(&aspen_node(&["recover"], &node.dir), 2, &["cannot be read or written", "check the disk"]);

    fs::remove_dir(&log).unwrap();
    fs::rename(node.dir.join("kept"), &log).unwrap();
    assert_says(&aspen_node(&["repair"], &node.dir), 0, &["there is nothing to repair"]);
    node.start_serving();
    assert_data_kept(&node);
}

#[test]
fn running_node_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let node = written(dir.path());
    let holder = format!("is running as process {}", node.pid());
    for command in ["verify", "repair"] {
        assert_says(&aspen_node(&[command], &node.dir), 2, &[&holder, "stop it first"]);
    }
    assert_data_kept(&node);
    assert_says(&aspen_node(&["verify"], &dir.path().join("absent")), 2, &["does not exist"]);
    assert_says(&aspen_node(&["verify"], dir.path()), 2, &["not an Aspen data directory"]);
}

#[test]
fn a_single_node_repairs_its_state_three_times_and_ends_when_its_log_is_damaged() {
    for (file, repairs) in [("state.redb", 3), (LOG, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = written(dir.path());
        for repaired in 0..=repairs {
            wait_until("it has started", || node.log().matches("the node is up").count() > repaired);
            node.wait_until_ready();
            assert_data_kept(&node);
            if repaired == 1 {
                assert_eq!(node.figure("aspen_automatic_steps_total{step=\"repair\"}"), 1.0);
                wait_until("the repair is audited", || node.get("/audit").body.contains("repair"));
            }
            wait_until("the scrub has passed once", || node.figure("aspen_scrub_passes_total") > 0.0);
            damage(&node.dir.join(file));
        }
        let status = node.wait_for_end();
        let log = node.last_log();
        assert_eq!(status.code(), Some(1), "{log}");
        let last = log.trim_end().lines().last().unwrap();
        assert!(last.contains("the node exits") && last.contains(file), "{log}");
        assert!(
            log.contains(&format!("{file}, offset ")) && last.contains("aspen-node repair --data-dir "),
            "{log}"
        );
        assert_eq!(node.dir.join("state.redb.damaged-3").exists(), repairs == 3);
    }
}

/// Who was away for long gets a snapshot. One that rotted on the leader's disk ends neither of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_damaged_at_the_leader_is_rebuilt_and_ends_no_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = |id| Node::new(id, dir.path(), &[]).with_env("ASPEN_RAFT__SNAPSHOT_EVERY_ENTRIES", "20");
    let nodes = (1..=3).map(node).collect();
    let mut cluster = Cluster::form(dir, nodes).await;
    let leader = cluster.leader().await;
    let away = (leader + 1) % 3;
    let known = cluster.nodes[away].status().await.last_log_index;
    assert!(cluster.nodes[away].terminate().success());
    let mut number = 0;
    while cluster.nodes[leader].status().await.purged_index <= known {
        number += 1;
        // Large ones: behind a snapshot as many stay as 64 MiB hold.
        cluster.nodes[leader].put("key", &noise(number, 900_000));
        assert!(number < 1_000, "nothing is purged");
    }
    cluster.nodes[leader].put("last", "key");
    // No other snapshot takes the place of the damaged one. The leader checks it once the node is back.
    cluster.nodes[leader].aspen(&format!("node snapshot {}", leader + 1));
    eventually("the newest snapshot is made", async || {
        let status = cluster.nodes[leader].status().await;
        status.snapshot_index.is_some_and(|snapshot| status.last_log_index < Some(snapshot + 20))
    })
    .await;
    // A transfer that still waits for its connection would send an earlier snapshot, which is whole.
    wait_until("the leader has closed its earlier snapshots", || {
        let open = fs::read_dir(format!("/proc/{}/fd", cluster.nodes[leader].pid())).unwrap().flatten();
        let mut paths = open.filter_map(|link| fs::read_link(link.path()).ok());
        !paths.any(|path| path.to_string_lossy().ends_with(".snapshot (deleted)"))
    });
    let snapshots = fs::read_dir(cluster.nodes[leader].dir.join("snapshots")).unwrap();
    for file in snapshots.map(|file| file.unwrap().path()) {
        let at = fs::metadata(&file).unwrap().len() / 2;
        let open = fs::File::options().read(true).write(true).open(&file).unwrap();
        let mut byte = [0];
        open.read_exact_at(&mut byte, at).unwrap();
        open.write_all_at(&[byte[0] ^ 4], at).unwrap();
    }
    cluster.nodes[away].start();
    wait_until("the node has caught up", || {
        let read = serde_json::json!({"get": {"key": "last"}, "consistency": "stale"});
        cluster.nodes[away].post("/read", &read).json()["kvs"][0]["value"] == "key"
    });
    let log = cluster.nodes[leader].log();
    assert!(log.contains("rebuilding a corrupt snapshot"), "{log}");
    for node in &mut cluster.nodes {
        node.assert_running();
    }
}
