//! The commands that change a cluster's members, and maintain its nodes.

pub(super) mod init;
pub(super) mod member;
mod member_ref;
pub(super) mod node;
pub(super) mod peer;
pub(super) mod ticket;
pub(super) mod upgrade;
