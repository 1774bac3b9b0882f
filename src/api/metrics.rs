//! Counts and times the requests of clients.

pub mod activity;
mod meter;
pub(crate) mod requests;
