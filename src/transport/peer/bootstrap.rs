//! The protocols of a node that is not a member yet.

pub mod apply;
pub mod by_name;
pub mod join;
pub mod static_cluster;
pub mod unnamed;
