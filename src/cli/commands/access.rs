//! The commands about who reaches a cluster, and how.

pub(super) mod audit;
pub(super) mod auth;
pub(super) mod ca;
pub(super) mod client;
pub(super) mod connect;
pub(super) mod context;
mod listing;
mod local_secret;
pub(super) mod role;
pub(super) mod token;
pub(super) mod user;
pub(super) mod whoami;
