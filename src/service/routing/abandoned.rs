//! Keeps a write from being sent or retried after its caller has gone, for example because the client disconnected. An attempt
//! that was already sent still gets its reply.
//!
//! The client may since have written a newer value through another member, and a late attempt would overwrite that value.

tokio::task_local! {
    static ABANDONED: ();
}

/// Runs the rest of a request whose caller has gone. The request fails if it would need a new attempt to reach the leader.
pub async fn finish_abandoned(rest: impl Future) {
    ABANDONED.scope((), rest).await;
}

pub(crate) fn is_abandoned() -> bool {
    ABANDONED.try_with(|()| ()).is_ok()
}
