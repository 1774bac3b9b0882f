//! Nodes with `--storage memory`: nothing on disk, no vote after a restart, and no more data than fits.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use aspen_model::{NodeId, NodeInfo, Peer};
use aspen_node::identity::{self, SECRET_KEY_FILE_NAME};
use aspen_transport::ticket::node::NodeTicket;
use serde_json::{Value, json};

use crate::support::node::Node;
use crate::support::{noise, programs, wait_until};

const FORGOTTEN: &str = "has lost its log and its votes";

fn in_memory(node: Node) -> Node {
    node.with_env("ASPEN_STORAGE", "memory")
}

fn on_disk(node: Node) -> Node {
    node.with_env("ASPEN_STORAGE", "redb")
}

fn cluster(node: &Node) -> Value {
    node.get("/cluster").ok()
}

/// All files below a directory, with their content.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let read = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { vec![(path.clone(), fs::read(path).unwrap())] }
    };
    paths.into_iter().flat_map(read).collect()
}

fn assert_keeps_nothing(node: &Node, text: &str) {
    let kept = ["client-urls.json", "endpoint", "in-memory", SECRET_KEY_FILE_NAME, "lock"];
    for (path, content) in files(&node.dir) {
        assert!(kept.iter().any(|name| path.ends_with(name)), "{}", path.display());
        assert!(!String::from_utf8_lossy(&content).contains(text), "{}", path.display());
    }
}

fn wait_until_recorded(node: &Node, id: u64) {
    wait_until("the node has recorded its id", || {
        let record: Value = serde_json::from_slice(&fs::read(node.dir.join("in-memory")).unwrap()).unwrap();
        record["former_ids"].as_array().unwrap().contains(&id.into())
    });
}

fn assert_start_is_refused(node: &mut Node, code: i32, reason: &str) {
    node.spawn();
    assert_eq!(node.wait_for_end().code(), Some(code), "{}", node.last_log());
    assert!(node.last_log().contains(reason), "{}", node.last_log());
}

fn assert_offline_tools_explain(node: &Node) {
    for tool in [&["verify"][..], &["repair"], &["recover", "--yes"]] {
        let mut command = Command::new(programs::NODE);
        let output = command.args(tool).arg("--data-dir").arg(&node.dir).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains("storage = \"memory\""), "{tool:?}: {said}");
    }
}

#[test]
fn a_single_node_keeps_nothing_on_disk_and_restarts_as_an_empty_cluster() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &["--storage", "memory"]);
    node.start_serving();
    wait_until("the banner warns", || node.log().contains("WARNING     --storage memory: all data"));
    node.put("on no disk", "on no disk");

    println!("snapshots, defragmentation, backups and restores work");
    node.post("/nodes/1/snapshot", &json!({})).ok();
    node.post("/v3/maintenance/defragment", &json!({})).ok();
    let backup = base.path().join("backup").display().to_string();
    node.aspen(&format!("backup {backup}"));
    node.put("on no disk", "changed");
    node.aspen(&format!("restore {backup} --replace"));
    assert_eq!(node.value("on no disk").as_deref(), Some("on no disk"));
    assert_keeps_nothing(&node, "on no disk");
    assert_offline_tools_explain(&node);

    let (before, key) = (cluster(&node), node.peer().info.public_key);
    assert!(node.terminate().success(), "{}", node.log());
    assert_keeps_nothing(&node, "on no disk");
    assert_offline_tools_explain(&node);
    node.start_serving();
    assert_eq!(node.value("on no disk"), None);
    assert_ne!(cluster(&node)["cluster_id"], before["cluster_id"]);
    assert_eq!(node.peer().info.public_key, key);
}

#[test]
fn a_start_in_memory_leaves_the_data_on_disk_as_it_is() {
    let base = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, base.path(), &[]);
    node.start_serving();
    node.put("key", "on disk");
    node.kill();
    let stored = |node: &Node| {
        let is_data =
            |path: &Path| path.extension().is_some_and(|ending| ending == "redb" || ending == "segment");
        files(&node.dir).into_iter().filter(|(path, _)| is_data(path)).collect::<Vec<_>>()
    };
    let before = stored(&node);

    let mut node = in_memory(node);
    node.start_serving();
    assert_eq!(node.value("key"), None);
    node.put("key", "in memory");
    wait_until("it warns", || {
        node.last_log().contains("holds data that node 1 stored with storage = \"redb\"")
    });
    node.kill();
    assert!(before.len() >= 3 && stored(&node) == before);

    let mut node = on_disk(node);
    node.start_serving();
    assert_eq!(node.value("key").as_deref(), Some("on disk"));

    println!("once it has had other members in memory, its older data on disk is not served under that id");
    node.kill();
    let mut node = in_memory(node);
    node.start_serving();
    let mut other = Node::new(2, base.path(), &["--peer", &node.endpoint()]);
    other.start();
    node.post("/add-learner", &json!({ "ticket": other.endpoint() })).ok();
    wait_until_recorded(&node, 1);
    node.kill();
    assert_start_is_refused(&mut on_disk(node), 2, "has lost its log and its votes");
}

/// Three nodes that bootstrap a cluster together. Node 3 is in memory.
fn static_cluster(base: &Path) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|id| Node::new(id, base, &["--bootstrap", "static"]));
    let tickets = nodes.each_ref().map(|node| {
        fs::create_dir(&node.dir).unwrap();
        let public_key = identity::keygen(&node.dir.join(SECRET_KEY_FILE_NAME)).unwrap();
        let info = NodeInfo { public_key, addresses: vec![node.iroh_addr()], ..NodeInfo::default() };
        NodeTicket(Peer { node_id: NodeId(node.id), info }).to_string()
    });
    let [first, second, third] = nodes.map(|node| node.with_flags(["--peers", &tickets.join(",")]));
    let mut nodes = [first, second, in_memory(third)];
    nodes.iter_mut().for_each(Node::start);
    nodes.iter_mut().for_each(Node::wait_until_ready);
    nodes
}

#[test]
fn a_restarted_member_elects_no_leader_that_lacks_an_acknowledged_write() {
    let base = tempfile::tempdir().unwrap();
    let [mut first, mut second, mut third] = static_cluster(base.path());
    wait_until_recorded(&third, 3);
    second.kill();
    first.wait_until_writable();
    first.put("acknowledged", "by nodes 1 and 3");
    first.kill();
    third.kill();

    println!("it starts neither in memory nor on disk, and a member on disk does not start in memory");
    assert_start_is_refused(&mut third, 2, FORGOTTEN);
    let mut third = on_disk(third);
    assert_start_is_refused(&mut third, 2, FORGOTTEN);
    let mut first = in_memory(first);
    assert_start_is_refused(&mut first, 2, "holds the log and the votes of node 1");

    println!("without its record, the other member refuses it");
    fs::remove_file(third.dir.join("in-memory")).unwrap();
    let mut third = in_memory(third);
    second.start();
    third.start();
    wait_until("node 3 is refused", || third.last_log().contains("a different data directory"));
    // Several elections long.
    let until = Instant::now() + Duration::from_secs(4);
    while Instant::now() < until {
        for seen in [cluster(&second), cluster(&third)] {
            assert_ne!(seen["role"], "leader", "{seen}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let mut first = on_disk(first);
    first.start_serving();
    second.wait_until_ready();
    assert_eq!(second.value("acknowledged").as_deref(), Some("by nodes 1 and 3"));
}

#[test]
fn a_kept_ticket_gives_a_new_id_and_the_first_node_bootstraps_no_second_cluster() {
    let base = tempfile::tempdir().unwrap();
    let mut first = in_memory(Node::new(1, base.path(), &[]).without_id());
    first.start_serving();
    first.put("replicated", "by a snapshot");
    first.post("/v3/maintenance/defragment", &json!({})).ok();
    let made = first.post("/tickets", &json!({ "uses": 2 })).ok();
    let flags = ["--join", made["ticket"].as_str().unwrap(), "--learner"];
    let mut second = in_memory(Node::new(2, base.path(), &flags).without_id());
    second.start_serving();
    assert_eq!(second.value("replicated").as_deref(), Some("by a snapshot"));
    wait_until_recorded(&second, 2);
    second.kill();
    assert_keeps_nothing(&second, "by a snapshot");

    assert_start_is_refused(&mut second, 1, "key already belongs to node 2");
    first.post("/change-membership", &json!({ "remove": [2] })).ok();
    second.start_serving();
    assert_eq!(cluster(&second)["node_id"], 3);
    assert_eq!(second.value("replicated").as_deref(), Some("by a snapshot"));

    wait_until_recorded(&first, 1);
    first.kill();
    assert_start_is_refused(&mut first, 2, FORGOTTEN);
    assert_start_is_refused(&mut first.with_flags(["--node-id", "1", "--bootstrap", "manual"]), 2, FORGOTTEN);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_refuses_writes_until_keys_are_deleted() {
    const MIB: u64 = 1024 * 1024;
    const LIMIT: u64 = 256 * MIB;
    const CAPACITY: u64 = 64 * MIB;
    let base = tempfile::tempdir().unwrap();
    // The large reserve keeps the test short. The stacks of threads count towards the limit.
    let mut node = in_memory(Node::new(1, base.path(), &[]))
        .with_memory(LIMIT)
        .with_env("ASPEN_THREADS", "2")
        .with_env("ASPEN_STORAGE_OPTIONS__DISK_RESERVE_BYTES", &(32 * MIB).to_string());
    node.start_serving();
    let free_bytes = |node: &Node| cluster(node)["disk"]["free_bytes"].as_u64().unwrap();
    assert!((CAPACITY - 16 * MIB..CAPACITY).contains(&free_bytes(&node)), "{}", cluster(&node));

    let (client, value) = (node.client(), noise(0, 500_000));
    let mut written = 0;
    let refused = loop {
        match client.put(format!("key/{written}"), value.clone()).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written * 500_000 < CAPACITY, "it holds more than its capacity");
    };
    assert_eq!(refused.code(), "disk_full", "{refused}");
    assert!(node.value("key/0") == Some(value));

    let deleted = node.post("/write", &json!({ "delete_prefix": { "prefix": "key/" } })).ok();
    node.post("/write", &json!({ "compact": { "revision": deleted["revision"] } })).ok();
    node.wait_until_writable();

    println!("a higher limit takes effect without a restart");
    let mut raise = Command::new("prlimit");
    raise.args([format!("--pid={}", node.pid()), format!("--data={}:", 2 * LIMIT)]);
    assert!(raise.status().unwrap().success());
    wait_until("there is more space", || free_bytes(&node) > CAPACITY);
}
