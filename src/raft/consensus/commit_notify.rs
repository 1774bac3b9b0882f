//! Lets the leader's commit notifications travel with its next log entries, which saves messages.
//!
//! For each commit, openraft sends each follower an append request without entries. That notification is held
//! back briefly. It is dropped if a request with entries follows, because that request carries the same
//! commit index or a newer one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aspen_store::types::TypeConfig;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;

/// How long the leader delays a commit notification, in case it can be merged with the next entries. The
/// notification is sent sooner if a client or a watch on a follower is waiting for the commit.
pub const NOTIFICATION_DELAY: Duration = Duration::from_millis(1);

/// Tells the leader's replication streams to stop holding back their commit notifications. A stream otherwise
/// delays a notification briefly, in order to merge it with the next entries.
#[derive(Debug, Default)]
pub struct CommitNotify {
    release: Notify,
    has_readers: AtomicBool,
}

impl CommitNotify {
    /// Makes all replication streams send their delayed commit notifications now.
    pub fn send(&self) {
        self.release.notify_waiters();
    }

    /// Records that a client or a watch on a follower is waiting for the next commit. The next
    /// `send_to_readers` call then sends the delayed commit notifications.
    pub fn expect_reader(&self) {
        self.has_readers.store(true, Ordering::Relaxed);
    }

    /// Sends the delayed commit notifications now, but only if `expect_reader` was called since this method
    /// last ran.
    pub fn send_to_readers(&self) {
        if self.has_readers.swap(false, Ordering::Relaxed) {
            self.send();
        }
    }
}

/// Drops redundant commit notifications (append requests without entries) from a stream. A notification is
/// delayed for up to `NOTIFICATION_DELAY`, or until `notifier` releases it. If another request arrives
/// meanwhile, that request replaces it.
pub(crate) fn merge_notifications<S>(
    input: S,
    notifier: std::sync::Arc<CommitNotify>,
) -> BoxStream<'static, AppendEntriesRequest<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    futures::stream::unfold((input.fuse(), notifier), |(mut input, notifier)| async move {
        let mut request = input.next().await?;
        while request.entries.is_empty() {
            tokio::select! {
                biased;
                next = input.next() => match next {
                    Some(next) => request = next,
                    None => break,
                },
                () = notifier.release.notified() => break,
                () = tokio::time::sleep(NOTIFICATION_DELAY) => break,
            }
        }
        Some((request, (input, notifier)))
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aspen_model::NodeId;
    use aspen_store::types::{Entry, Vote};
    use openraft::entry::RaftEntry;
    use openraft::testing::log_id;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;

    fn request(committed: u64, entry: Option<u64>) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| log_id::<TypeConfig>(1, NodeId(1), index);
        AppendEntriesRequest {
            vote: Vote::new_committed(1, NodeId(1)),
            prev_log_id: None,
            leader_commit: Some(id(committed)),
            entries: entry.map(|index| Entry::new_blank(id(index))).into_iter().collect(),
        }
    }

    fn requests() -> (
        mpsc::UnboundedSender<AppendEntriesRequest<TypeConfig>>,
        impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin,
    ) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        (sender, futures::stream::poll_fn(move |context| receiver.poll_recv(context)))
    }

    #[tokio::test(start_paused = true)]
    async fn news_of_a_commit_travels_with_entries_that_follow_and_alone_if_none_do() {
        let (sender, input) = requests();
        let notifier = Arc::<CommitNotify>::default();
        let mut output = merge_notifications(input, notifier.clone());
        for sent in
            [request(1, Some(2)), request(2, None), request(3, None), request(3, Some(4)), request(4, None)]
        {
            sender.send(sent).unwrap();
        }
        let committed = |request: &AppendEntriesRequest<TypeConfig>| request.leader_commit.unwrap().index;
        let began = Instant::now();
        let got = [output.next().await.unwrap(), output.next().await.unwrap()];
        assert_eq!(
            got.each_ref().map(|request| (committed(request), request.entries.len())),
            [(1, 1), (3, 1)]
        );
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(committed(&output.next().await.unwrap()), 4);
        assert!(began.elapsed() >= NOTIFICATION_DELAY);

        sender.send(request(5, None)).unwrap();
        let (began, next) = (Instant::now(), output.next());
        let hurried = async {
            tokio::task::yield_now().await;
            notifier.send();
        };
        let (next, ()) = futures::join!(next, hurried);
        assert_eq!((committed(&next.unwrap()), began.elapsed()), (5, Duration::ZERO));

        sender.send(request(6, None)).unwrap();
        drop(sender);
        assert_eq!(output.next().await.map(|request| committed(&request)), Some(6), "the last one is sent");
        assert!(output.next().await.is_none());
    }
}
