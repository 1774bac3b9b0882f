//! The protocols that a node uses to bootstrap or join a cluster, before it is a member.

pub mod apply;
pub mod by_name;
pub mod join;
pub mod static_cluster;
pub mod unnamed;
