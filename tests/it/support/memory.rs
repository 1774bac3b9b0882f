//! Nodes with a fixed memory size, for tests that measure memory.
//!
//! A node sizes its accounts by its memory, which is the machine's unless it has a limit. So a test that
//! limits a node's growth starts the node with [`MEMORY_BYTES`], and derives its limit from [`SIZES`].

use aspen_store::memory::MemorySizes;

use super::cluster::Cluster;
use super::node::Node;

/// The memory of a node in the manual's secured cluster.
pub const MEMORY_BYTES: u64 = 512 * 1024 * 1024;

/// How a node divides [`MEMORY_BYTES`].
pub const SIZES: MemorySizes = MemorySizes::within(MEMORY_BYTES);

/// The most that a node may grow, in MiB, under a load that fills accounts of this size. The headroom is for
/// the allocator's fragmentation.
pub const fn growth_max_mib(accounts_bytes: usize) -> u64 {
    (accounts_bytes + SIZES.headroom_bytes) as u64 >> 20
}

impl Node {
    /// Limits the node's memory from its next start on. The stacks of its threads count towards the limit.
    pub fn with_memory(self, limit_bytes: u64) -> Self {
        self.with_launcher(&["prlimit", &format!("--data={limit_bytes}:")])
    }
}

impl Cluster {
    /// Starts `count` voters, each with [`MEMORY_BYTES`].
    pub async fn start_with_fixed_memory(count: u64, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let nodes =
            (1..=count).map(|id| Node::new(id, dir.path(), flags).with_memory(MEMORY_BYTES)).collect();
        Self::form(dir, nodes).await
    }
}
