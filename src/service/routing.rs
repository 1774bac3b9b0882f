//! Routes writes and read-index requests from any member to the leader. The member then waits until it has
//! itself applied the write, or the log up to the read index.

pub mod abandoned;
pub(crate) mod distant_writes;
pub(crate) mod lag;
pub(crate) mod poll_pace;
pub mod replicated_state;
pub(crate) mod router;
