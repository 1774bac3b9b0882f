//! Takes a write or a request for a read index from any member to the leader, and waits until this member has applied it.

pub mod abandoned;
pub(crate) mod distant_writes;
pub(crate) mod lag;
pub(crate) mod poll_pace;
pub mod replicated_state;
pub(crate) mod router;
