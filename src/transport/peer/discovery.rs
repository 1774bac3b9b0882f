//! How nodes discover each other's addresses.

pub mod announce;
pub mod dns;
pub mod gossip;
pub mod nat;
pub mod peers;
pub mod vouchers;
