//! Routes writes and requests for a read index from any member to the leader. It then waits until this member has applied the
//! write or reached the read index.

pub mod abandoned;
pub(crate) mod distant_writes;
pub(crate) mod lag;
pub(crate) mod poll_pace;
pub mod replicated_state;
pub(crate) mod router;
