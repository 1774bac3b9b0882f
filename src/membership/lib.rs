//! Every decision on who is a member: joining, healing, rollbacks, recoveries and the leader's reconciler.
//!
//! This crate opens no socket and no file, reads no clock and draws no random number. The node and the simulation pass in what
//! they have observed, and carry out what it returns. It depends on `store` only for the types that are stored.

pub mod application;
pub mod bootstrap;
pub mod entry;
pub mod known;
pub mod lineage;
pub mod members;
pub mod reconciler;
pub mod recovery;
pub mod vouchers;
