//! The messages between nodes, and how they are framed on streams.

pub(crate) mod callee_hint;
pub(crate) mod frame;
pub mod messages;
pub(crate) mod mux;
pub(crate) mod phrases;
pub(crate) mod protocols;
pub(crate) mod raft;
