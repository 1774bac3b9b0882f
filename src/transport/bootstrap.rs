//! The protocols of a node that is no member yet.

pub mod join;
pub mod static_cluster;
