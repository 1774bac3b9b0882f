//! The protocols of a node that is no member yet.

pub mod apply;
pub mod by_name;
pub mod join;
pub mod static_cluster;
pub mod unnamed;
