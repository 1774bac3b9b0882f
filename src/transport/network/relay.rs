//! The relay that a node can serve for its own cluster.

mod server;

pub use self::server::RelayServer;
