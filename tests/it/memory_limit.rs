//! Nodes on disk under a memory limit.

use crate::support::node::Node;
use crate::support::wait_until;

#[test]
fn node_warns_if_its_page_cache_leaves_too_little_of_the_memory_limit() {
    const MIB: u64 = 1024 * 1024;
    for (cache_mib, warns) in [(128, false), (400, true)] {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Node::new(1, dir.path(), &[])
            .with_launcher(&["prlimit", &format!("--data={}:", 512 * MIB)])
            .with_env("ASPEN_STORAGE_OPTIONS__CACHE_BYTES", &(cache_mib * MIB).to_string());
        node.start_serving();
        wait_until("the start is logged", || node.log().contains("the node is up"));
        assert_eq!(node.log().contains("the memory limit of 512.0 MiB is too low"), warns, "{}", node.log());
    }
}
