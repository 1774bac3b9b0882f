//! The client over iroh, and the tickets that name nodes.

pub mod client;

pub use aspen_transport::ticket::{join as join_ticket, node as ticket};
