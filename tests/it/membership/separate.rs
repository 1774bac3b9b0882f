//! Hosts that have each run alone, and then get one list.

use std::fs;

use super::{cluster_id, voters, wait_for_log};
use crate::support::node::Node;
use crate::support::tunnel::keygen;
use crate::support::{programs, wait_until};

#[test]
fn copies_that_each_ran_alone_are_not_ready_until_one_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let (secret, _) = keygen(dir.path(), "secret");
    let alone = [1, 2, 3].map(|id| {
        let mut node = Node::new(id, dir.path(), &[]).without_id();
        node.start_serving();
        node.put("copy", &id.to_string());
        node.terminate();
        node
    });
    let names = alone.each_ref().map(|node| node.iroh_addr().to_string()).join(",");
    let flags = ["--initial-cluster", &names, "--cluster-secret-file", &secret];
    let mut nodes = alone.map(|node| node.with_flags(flags));
    nodes.iter_mut().for_each(Node::start);

    println!("phase: no copy is ready, but each keeps and serves its data");
    for node in &nodes {
        wait_until("it is not healthy", || {
            node.get("/cluster").ok()["explanation"]["kept_out_by"] == "separate_cluster"
                && node.get("/readyz").status == 503
        });
        let health = node.get("/health");
        assert_eq!((health.status, &health.json()["healthy"]), (503, &false.into()));
        assert_eq!(node.get("/readyz?verbose").status, 503);
        assert_eq!(node.get("/health?serializable=true").status, 200, "a restart would not help");
        assert_eq!(node.value("copy"), Some(node.id.to_string()));
        wait_for_log(node, &["is not ready", "move their data directories aside"]);
        let status = programs::aspen_at(node.http()).arg("status").output().unwrap();
        assert!(
            !status.status.success()
                && String::from_utf8_lossy(&status.stdout).contains("whose data you keep")
        );
    }

    println!("phase: the advice keeps the data of one copy");
    let [kept, others @ ..] = &mut nodes;
    for node in others.iter_mut() {
        node.terminate();
        fs::rename(&node.dir, node.dir.with_extension("aside")).unwrap();
    }
    others.iter_mut().for_each(Node::spawn);
    wait_until("all three vote", || voters(kept).len() == 3);
    kept.wait_until_ready();
    for node in others {
        node.await_ports();
        node.wait_until_ready();
        assert_eq!((cluster_id(node), node.value("copy")), (cluster_id(kept), Some("1".to_owned())));
    }
}
