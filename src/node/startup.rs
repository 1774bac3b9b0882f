//! The steps of a node's startup that come before any background task runs.

pub(crate) mod banner;
pub(crate) mod files;
mod migration;
pub(crate) mod peers;
pub(crate) mod raft;
pub(crate) mod resources;
pub(crate) mod services;
