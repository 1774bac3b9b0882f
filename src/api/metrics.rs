//! Counts and times the requests of clients.

pub mod activity;
pub(crate) mod grpc;
mod meter;
pub(crate) mod requests;
