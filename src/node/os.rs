//! What the node asks of the operating system, and tells it.

pub mod malloc;
pub(crate) mod memory;
pub mod signals;
pub(crate) mod statvfs;
pub mod systemd;
