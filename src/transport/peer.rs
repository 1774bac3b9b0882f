//! Aspen's protocols on the peer port: connections, Raft's calls, joins, discovery and the tunnels of clients.

pub mod bootstrap;
pub mod cause_report;
pub mod connection;
pub mod discovery;
pub mod handlers;
pub(crate) mod legacy;
pub mod raft;
pub(crate) mod rollback;
pub mod server;
pub mod split;
pub mod tunnel;
