//! The commands with which programs on several machines coordinate.

mod claim;
pub(super) mod elect;
pub(super) mod lease;
pub(super) mod lock;
pub(super) mod locks;
pub(super) mod register;
