//! Lets a node bootstrap a single-node cluster automatically. The module `entry` has the other ways to
//! bootstrap or join a cluster.

pub(crate) mod auto;
