//! How a node without a cluster founds or joins one.

pub(crate) mod auto;
pub(crate) mod by_name;
pub mod join;
pub(crate) mod static_cluster;
