//! Makes all decisions about cluster membership: joining, getting a new node ID after a data loss (healing),
//! rolled-back data directories, recoveries, and the leader's membership changes (the reconciler).
//!
//! This crate opens no socket and no file, reads no clock and generates no random number. The node and the
//! simulation pass in what they have observed, and carry out the actions that this crate returns. It depends
//! on `store` only for the types that are stored.

pub mod application;
pub mod bootstrap;
pub mod entry;
pub mod known;
pub mod lineage;
pub mod members;
pub mod reconciler;
pub mod recovery;
pub mod too_old;
pub mod vouchers;
