//! Admission control: decides when a request may take memory, so that no client can push a node over its
//! memory limit.
//!
//! Memory is divided into budgets, called accounts. Each connection, call and watch is first charged to the
//! account in [`open`], and is refused if it does not fit. A request may then wait at four stages. The order
//! is fixed, so that two requests never wait for each other:
//!
//! 1. [`input`], for the memory of its body.
//! 2. [`elements`], for the memory of its decoded operations.
//! 3. [`write_window`], for its turn to be replicated.
//! 4. [`output`], for the memory of its reply.
//!
//! At each stage, connections take turns in a [`FairQueue`](aspen_store::memory::fair_queue::FairQueue), and
//! small requests have a queue of their own. [`aspen_store::memory`] divides the node's memory among the
//! accounts.
//!
//! # Invariants
//! If other requests wait for memory, a client that stops sending ([`stalls`]) or reading ([`sending`]) loses
//! its memory within seconds.

pub(crate) mod body;
mod capacity;
pub(crate) mod elements;
pub(crate) mod input;
pub(crate) mod new_streams;
pub(crate) mod open;
pub(crate) mod output;
pub(crate) mod sending;
pub(crate) mod stalls;
mod woken;
pub(crate) mod write_window;
