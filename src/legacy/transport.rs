//! The client over iroh, and the tickets that name nodes.

pub mod client;

pub use aspen_node::transport::{join_ticket, ticket};
