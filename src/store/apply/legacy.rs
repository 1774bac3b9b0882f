//! Decodes and applies the commands of release 0.1.0, which remain in the log after a
//! [migration](crate::offline::migration).
//!
//! Every node and every build applies such a command by the rules of release 0.1.0.
//!
//! # Invariants
//! The structures and limits in this module are those of release 0.1.0. They must never change.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod history;
mod restore;
pub(crate) mod sessions;

pub(crate) use apply::apply;
pub(crate) use command::Command;
