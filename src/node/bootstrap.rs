//! Lets a node bootstrap a cluster by itself. `entry` has the other ways to bootstrap or join one.

pub(crate) mod auto;
