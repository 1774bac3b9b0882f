//! Tickets: the texts by which nodes and clients find a cluster.

pub(crate) mod client;
pub mod join;
pub mod node;
mod saved;
