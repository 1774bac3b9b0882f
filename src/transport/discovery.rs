//! How nodes learn where the others are.

mod announce;
pub mod gossip;
pub(crate) mod mdns;
