//! The protocols that Aspen serves on its peer port: connection setup, Raft RPCs, joining a cluster, address
//! discovery, and tunnels for client requests.

pub mod bootstrap;
pub mod cause_report;
pub mod connection;
pub mod discovery;
pub mod handlers;
pub mod raft;
pub(crate) mod rollback;
pub mod server;
pub mod split;
pub mod tunnel;
