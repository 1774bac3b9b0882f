//! The commands that read, change and watch keys.

pub(super) mod del;
pub(super) mod edit;
pub(super) mod get;
pub(super) mod put;
pub(super) mod range;
pub(super) mod txn;
pub(super) mod watch;
