//! Lets a write whose caller has gone await the answer to what it has sent, but send nothing more.
//!
//! The client may have written a newer value through another member since, which a late attempt would overwrite.

tokio::task_local! {
    static ABANDONED: ();
}

/// Runs the rest of a request, which fails instead of beginning an attempt to reach a leader.
pub async fn finish_abandoned(rest: impl Future) {
    ABANDONED.scope((), rest).await;
}

pub(super) fn is_abandoned() -> bool {
    ABANDONED.try_with(|()| ()).is_ok()
}
