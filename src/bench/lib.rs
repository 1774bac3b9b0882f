//! A load generator. It runs concurrent clients, each with one request in flight, and reports what they
//! measured.
//!
//! It reaches a store only through the trait [`Target`], so that the same load can be run against another
//! store for comparison.
//!
//! If a request rate is set, latency counts from the time at which a request was scheduled, not from when it
//! was sent. A stall thus shows in the latency of every request that it delayed, including requests that were
//! never sent because of it.
//!
//! # Invariants
//! - A run always ends. Once all clients are connected, it takes at most the warm-up, the measured duration
//!   and one operation's timeout (`load.rs`). It fails if a client cannot connect in time.
//! - A client has one request in flight at a time.

pub mod cpu;
pub mod http;
pub mod load;
pub mod plan;
pub mod report;

pub use plan::{Kind, Mix, Operation, Plan};

/// The store that a benchmark sends its operations to.
pub trait Target: Send + Sync + 'static {
    /// The handle through which one client sends its operations. Several clients may share a connection.
    type Session: Session;

    /// Returns the session for the client with this index, counted from 0. Opens the session's connection,
    /// unless another client that shares it has already done so.
    fn connect(&self, client: usize) -> impl Future<Output = Result<Self::Session, OperationError>> + Send;
}

/// The handle through which one benchmark client sends operations to the store. It must remain usable after
/// an operation fails.
pub trait Session: Send + 'static {
    /// Sends one operation to the store, and waits for its response.
    fn run(&mut self, operation: &Operation) -> impl Future<Output = Result<(), OperationError>> + Send;
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OperationError(pub String);
