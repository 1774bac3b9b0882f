//! Watches, which stream changes to keys. Any member can serve a watch.
//!
//! If that member fails, the watch resumes at another member, after the last revision that it received. So a
//! watch misses no change and returns none twice. A task does that work ([`feed`]), so no call of a watch
//! holds anything that would be lost if it were cancelled.

mod feed;

use std::fmt;
use std::time::Duration;

use aspen_model::{Event, EventType, KeyRange, KvError, RangeRequest, Revision, limits};
use data_encoding::BASE64;
use futures::future::OptionFuture;
use futures::{Stream, StreamExt, stream};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

pub use self::feed::Changes;
use self::feed::{Feed, State};
use super::{ClientError, KvClient};

/// A watch lags if it has not reached a revision this long after the cluster had it. An idle watch advances
/// only with progress notifications, so this is longer than the 5 s between them.
const LAG_MAX_MS: u64 = 7_000;

/// The longest key or prefix in the URL of a watch, because a node limits the head of a request. For a longer
/// one, the member watches this many bytes as a prefix, and the feed drops the changes of other keys. No
/// permission has a longer bound, so a caller who may read the key may read that prefix too.
const SENT_KEY_MAX_BYTES: usize = limits::KEY_MAX_BYTES + 1;

/// A stream of changes to a key or a prefix, which reconnects to another member if its member fails.
///
/// A task receives the changes, and buffers about 1 MiB of them. While that buffer is full, the member waits,
/// so a slow reader loses nothing unless the changes are compacted meanwhile. Dropping the watch ends the
/// task.
///
/// To keep the current values of a prefix in memory, use [`KvClient::mirror`] instead.
///
/// ```no_run
/// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
/// let mut watch = client.list_and_watch("jobs/").await?;
/// loop {
///     for event in watch.next().await?.events {
///         match event.value() {
///             Some(value) => println!("{} is {}", event.key().escape_ascii(), value.escape_ascii()),
///             None => println!("{} is deleted", event.key().escape_ascii()),
///         }
///     }
/// }
/// # }
/// ```
pub struct Watch {
    feed: Feed,
    /// The revision up to which all changes have been returned to the caller.
    seen: Option<Revision>,
    was_awaited: bool,
    /// Whether a call has begun to wait, and neither it nor a later one has returned.
    is_waiting: bool,
    /// The task that runs `feed`, if there is one. Dropping the set ends it.
    task: JoinSet<()>,
}

/// The buffered changes are left out, because their values may be secrets.
impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut watch = f.debug_struct("Watch");
        watch.field("range", &self.feed.range).field("revision", &self.seen).finish_non_exhaustive()
    }
}

impl KvClient {
    /// Watches the keys that begin with `prefix`. The watch delivers every change that is made after this
    /// call has returned.
    ///
    /// # Errors
    /// Those of [`Watch::next`].
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, ClientError> {
        let mut watch = self.watch(&KeyRange::prefix(prefix), None)?;
        watch.started().await?;
        Ok(watch)
    }

    /// Like [`Self::watch_prefix`], but the watch begins with the present keys. Its first [`Changes`] have a
    /// put for each key that [`Self::list`] would return, and no event if there is no key. All later changes
    /// follow without a gap.
    ///
    /// # Errors
    /// Those of [`Self::list`].
    pub async fn list_and_watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, ClientError> {
        let put = |kv| Event { r#type: EventType::Put.into(), kv: Some(kv), prev_kv: None };
        let pages = self.pages(prefix.as_ref());
        let (events, revision) = pages.fold(Vec::new(), |events, kv| events.push(put(kv))).await?;
        let mut state = State::default();
        state.has_begun = true;
        state.push(Changes { revision, events });
        Ok(Watch { seen: None, ..self.start_watch(&KeyRange::prefix(prefix), state)? })
    }

    /// Creates a watch on one key, on a prefix, or on all keys. The watch starts at the revision `from`.
    ///
    /// If `from` is `None`, it starts with the first change after a member has accepted it. It begins to
    /// connect at once, but can miss a change that is made in the meantime. Await [`Watch::started`] to rule
    /// that out.
    ///
    /// The watch's task runs on the current Tokio runtime. Outside a runtime, the watch connects when it is
    /// first awaited.
    ///
    /// # Errors
    ///
    /// `ClientError::Invalid` for any other kind of range.
    pub fn watch(&self, range: &KeyRange, from: Option<Revision>) -> Result<Watch, ClientError> {
        let mut state = State::default();
        state.received = from.map(|from| Revision(from.0.saturating_sub(1)));
        self.start_watch(range, state)
    }

    /// Creates a watch for the changes after a read at `revision`. Like any resumed watch, it needs a member
    /// that has a leader, and reports if it finds none.
    pub(super) fn watch_after(&self, range: &KeyRange, revision: Revision) -> Result<Watch, ClientError> {
        let mut state = State::default();
        (state.received, state.has_begun) = (Some(revision), true);
        self.start_watch(range, state)
    }

    fn start_watch(&self, range: &KeyRange, state: State) -> Result<Watch, ClientError> {
        let seen = state.received;
        let feed = Feed {
            client: self.clone(),
            path: path_of(range)?,
            range: range.clone(),
            state: tokio::sync::watch::Sender::new(state),
        };
        let mut task = JoinSet::new();
        if Handle::try_current().is_ok() {
            task.spawn(Box::pin(feed.clone().run()));
        }
        Ok(Watch { feed, seen, was_awaited: false, is_waiting: false, task })
    }
}

/// Returns the path and query of a request to watch `range`.
fn path_of(range: &KeyRange) -> Result<String, KvError> {
    let path = "/watch?encoding=base64";
    let sent = &range.key[..range.key.len().min(SENT_KEY_MAX_BYTES)];
    // Percent-encode `+` and `=`, which base64 uses and which have a special meaning in a URL query.
    let key = BASE64.encode(sent).replace('+', "%2B").replace('=', "%3D");
    if range.is_key() && sent.len() == range.key.len() {
        Ok(format!("{path}&key={key}"))
    } else if range.is_key() || *range == KeyRange::prefix(&range.key) {
        Ok(format!("{path}&prefix={key}"))
    } else if *range == KeyRange::all() {
        Ok(path.to_owned())
    } else {
        Err(KvError::BadRequest { reason: "a watch must cover one key, a prefix, or all keys".to_owned() })
    }
}

impl Watch {
    /// Waits until the watch is in place. It delivers every change that is made after this call has returned.
    /// The future can be dropped at any time.
    ///
    /// # Errors
    /// Those of [`Self::next`].
    pub async fn started(&mut self) -> Result<(), ClientError> {
        self.wait_for(|state| (state.has_begun && state.received.is_some()).then_some(()), || {}).await
    }

    /// Whether a member has ever accepted this watch.
    pub fn has_begun(&self) -> bool {
        self.feed.state.borrow().has_begun
    }

    /// The revision up to which all changes have been returned. It also advances while [`Self::next`] waits
    /// and no watched key changes.
    pub fn revision(&self) -> Option<Revision> {
        self.seen
    }

    /// Makes the watch resume at another member, if there is one. A caller does this if [`Self::revision`]
    /// keeps lagging behind the revision of a linearizable read.
    pub fn leave_member(&mut self) {
        self.feed.leave_member();
    }

    /// Waits until the watch lags behind the cluster, and then leaves its member. The future can run beside
    /// [`Self::next`].
    #[doc(hidden)]
    pub fn leave_lagging_member(&self) -> impl Future<Output = ()> + Send + Unpin + use<> {
        let feed = self.feed.clone();
        // The caller may read this key, because it is watched.
        let request = RangeRequest { keys_only: true, ..RangeRequest::get(&feed.range.key) };
        Box::pin(async move {
            let mut due = None;
            loop {
                tokio::time::sleep(Duration::from_millis(LAG_MAX_MS)).await;
                // The read is current even on a member that lags, because such a member asks the leader. A
                // failure is ignored, because the watch itself reports outages.
                let Ok(read) = feed.client.read(request.clone()).await else { continue };
                let state = feed.state.borrow();
                // A full buffer shows that the reader is slow, and not the member.
                if state.received < due && !state.is_full() {
                    break;
                }
                due = Some(read.revision);
            }
            feed.leave_member();
        })
    }

    /// Waits for the next revision that changes a watched key, and returns its changes. The wait has no time
    /// limit. The future can be dropped at any time, which loses no change and delays no failover.
    ///
    /// # Errors
    ///
    /// Fails if a member refuses the watch, for example because compaction has removed changes that the watch
    /// has not yet received. Also fails if an event cannot be decoded, or if no member with a leader answers
    /// within the client's timeout. After an outage, another call resumes without missing a change.
    pub async fn next(&mut self) -> Result<Changes, ClientError> {
        self.next_reporting(|| {}).await
    }

    /// Like [`Self::next`], but calls `on_lost` if the connection to the member fails and no member resumes
    /// the watch within 4 s.
    ///
    /// # Errors
    /// Those of [`Self::next`].
    pub async fn next_reporting(&mut self, on_lost: impl FnMut()) -> Result<Changes, ClientError> {
        let changes = self.wait_for(State::pop, on_lost).await?;
        self.seen = self.seen.max(Some(changes.revision));
        Ok(changes)
    }

    /// Turns the watch into a [`Stream`] of the results of [`Self::next`]. The stream continues after the
    /// error of an outage, without missing a change, and ends after any other error.
    // The watch itself is no stream, because `StreamExt::next` would then compete with `Self::next`.
    pub fn into_stream(self) -> impl Stream<Item = Result<Changes, ClientError>> + Send + Unpin + 'static {
        let changes = stream::unfold(Some(self), |watch| async {
            let mut watch = watch?;
            let next = watch.next().await;
            let is_final = next.as_ref().is_err_and(|error| !error.is_passing());
            Some((next, (!is_final).then_some(watch)))
        });
        changes.boxed().fuse()
    }

    /// Waits until `take` returns something, or the task has failed. Starts the task if it is not running.
    async fn wait_for<T>(
        &mut self,
        take: impl Fn(&mut State) -> Option<T>,
        mut on_lost: impl FnMut(),
    ) -> Result<T, ClientError> {
        let is_first = !std::mem::replace(&mut self.was_awaited, true);
        let is_new_wait = !std::mem::replace(&mut self.is_waiting, true);
        // An outage from before this wait may be over. So may a refusal from before the first call: for
        // example, the cluster may have reached the start revision since then.
        self.feed.state.send_if_modified(|state| {
            let is_unopened = is_first && !state.has_begun;
            state.failure.take_if(|failure| is_unopened || is_new_wait && failure.is_passing()).is_some()
        });
        let mut updates = self.feed.state.subscribe();
        loop {
            let (mut outcome, mut report_at) = (None, None);
            self.feed.state.send_if_modified(|state| {
                outcome = take(state).map(Ok).or_else(|| {
                    self.seen = state.received;
                    state.failure.take().map(Err)
                });
                report_at = state.report_at;
                outcome.is_some()
            });
            if let Some(outcome) = outcome {
                self.is_waiting = false;
                return outcome;
            }
            if self.task.is_empty() {
                self.task.spawn(Box::pin(self.feed.clone().run()));
            }
            tokio::select! {
                biased;
                _ = updates.changed() => {}
                ended = self.task.join_next() => {
                    if let Some(panic) = ended.and_then(|ended| ended.err()?.try_into_panic().ok()) {
                        std::panic::resume_unwind(panic);
                    }
                }
                Some(()) = OptionFuture::from(report_at.map(tokio::time::sleep_until)) => {
                    self.feed.state.send_modify(|state| state.report_at = None);
                    on_lost();
                }
            }
        }
    }
}
