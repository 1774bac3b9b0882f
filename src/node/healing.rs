//! Brings a machine back into its cluster under a new node ID (ADR 0056).
//!
//! A node that can run applies from its own endpoint (`running`). One that cannot open its files repairs them, or applies from
//! an endpoint without storage (`stopped`). Both use the `applicant`, store their `admission`, and have the program executed
//! again, because only the end of the process closes all files and threads. The next start carries the admission out.
//!
//! # Invariants
//! - No file is set aside before the cluster has committed the removal of the old ID.
//! - A directory that knows its cluster applies to no other one.

pub(crate) mod admission;
mod applicant;
pub(crate) mod diverged;
pub(crate) mod running;
pub(crate) mod stopped;
