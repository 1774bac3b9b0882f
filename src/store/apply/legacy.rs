//! The commands of release 0.1.0, which its log entries still hold after a [migration](crate::offline::migration).
//!
//! An old command is applied by the rules of its release, whenever and wherever that happens.
//!
//! # Invariants
//! The structures and limits in this module are those of a release. They must never change.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod history;
mod restore;
pub(crate) mod sessions;

pub(crate) use apply::apply;
pub(crate) use command::Command;
