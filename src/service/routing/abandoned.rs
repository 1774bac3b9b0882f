//! Keeps a write from being sent or retried after its caller has gone. An attempt that was already sent still gets its reply.
//!
//! The reason is that the client may since have written a newer value through another member, which a late attempt would overwrite.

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
