//! What operators are told about a node whose build lacks [`ClusterVersion::REQUIRED_OF_PEERS`].
//!
//! [`ClusterVersion::REQUIRED_OF_PEERS`]: aspen_model::ClusterVersion::REQUIRED_OF_PEERS

/// Why the node is refused. The node's name goes before this text.
pub const REASON: &str =
    "runs release 0.1.9 or earlier, which cannot be in one cluster with release 0.3.0 or later";

/// The remedy. The refused node prints it too, so it must be clear on either side.
pub const ACTION: &str = "install the new release on every node that still runs the old one, and keep its data directory. The cluster serves once a majority of its voters runs the new release";
