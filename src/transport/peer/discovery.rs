//! How nodes learn where the others are.

pub mod announce;
pub mod dns;
pub mod gossip;
pub mod nat;
pub mod peers;
pub mod vouchers;
