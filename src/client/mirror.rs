//! A live copy of the keys with a prefix.
//!
//! A task lists the keys at one revision, and then applies the changes of a watch. Whenever that watch is in
//! doubt, the task marks the copy as out of touch and lists the keys again.
//!
//! # Invariants
//!
//! - Every published view equals the cluster's state at the view's revision.
//! - Views share all entries that they have in common, so a change costs the logarithm of the number of keys.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aspen_model::{EventType, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::{ClientError, JsonError, KvClient, json_value};

/// Pause before the keys are listed again. It limits the load of a copy whose watch keeps failing.
const RELOAD_PAUSE_MS: u64 = 1_000;

type Decode<T> = fn(&KeyValue) -> Result<T, JsonError>;

/// A copy of the keys with a prefix, which a task keeps up to date until the last clone is dropped.
///
/// The copy continues through failovers and outages, and reloads itself after a compaction or a restore. It
/// only ever shows states that the cluster has had, with whole transactions. It follows the cluster with a
/// short delay, so it may not yet show a write that has just returned. To wait for a write that has changed a
/// key with the prefix, compare [`View::revision`] with the write's revision. Other writes do not advance a
/// view's revision. All keys of the prefix must fit in memory.
///
/// ```no_run
/// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
/// #[derive(serde::Deserialize)]
/// struct Backend {
///     weight: u32,
/// }
///
/// let mut backends = client.mirror_json::<Backend>("backends/").await?;
/// loop {
///     let view = backends.view();
///     let total: u32 = view.iter().map(|(_key, backend)| backend.weight).sum();
///     println!("total weight {total}, in touch: {}", view.is_in_touch());
///     for (_key, error) in view.invalid() {
///         eprintln!("{error}");
///     }
///     backends.changed().await;
/// }
/// # }
/// ```
pub struct Mirror<T> {
    views: watch::Receiver<View<T>>,
    /// Dropping the set ends the task.
    task: Arc<JoinSet<()>>,
}

/// The keys of a [`Mirror`] at one revision. A view never changes, and is cheap to clone and to keep.
pub struct View<T> {
    revision: Revision,
    values: RedBlackTreeMapSync<Bytes, T>,
    invalid: RedBlackTreeMapSync<Bytes, JsonError>,
    is_in_touch: bool,
    error: Option<Arc<ClientError>>,
}

impl KvClient {
    /// Loads the keys that begin with `prefix`, and returns a copy of them that stays up to date.
    ///
    /// # Errors
    ///
    /// The errors of a read, if the keys cannot be loaded. Later failures show in [`View::is_in_touch`].
    pub async fn mirror(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror<Bytes>, ClientError> {
        self.start_mirror(prefix.as_ref(), |kv| Ok(kv.value.clone())).await
    }

    /// Like [`Self::mirror`], but decodes each value from JSON. A value that is no valid `T` is reported by
    /// [`View::invalid`], and does not affect other keys.
    ///
    /// # Errors
    /// Those of [`Self::mirror`].
    pub async fn mirror_json<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Mirror<T>, ClientError> {
        self.start_mirror(prefix.as_ref(), json_value::decode).await
    }

    async fn start_mirror<T: Send + Sync + 'static>(
        &self,
        prefix: &[u8],
        decode: Decode<T>,
    ) -> Result<Mirror<T>, ClientError> {
        let source = Source { client: self.clone(), prefix: prefix.to_vec(), decode };
        let (sender, views) = watch::channel(Box::pin(source.load()).await?);
        let mut task = JoinSet::new();
        task.spawn(Box::pin(source.run(Publisher(sender))));
        Ok(Mirror { views, task: Arc::new(task) })
    }
}

impl<T> Mirror<T> {
    /// Returns the newest state of the copy. It asks no member and copies no keys.
    pub fn view(&self) -> View<T> {
        self.views.borrow().clone()
    }

    /// Waits until a key has changed, or the copy has lost or regained touch with the cluster. Returns at
    /// once if that has happened since the previous call returned, or since the copy was loaded. Several
    /// changes may be reported as one. The future can be dropped at any time.
    pub async fn changed(&mut self) {
        if self.views.changed().await.is_err() {
            // The task has ended with its runtime, so the last view stays.
            std::future::pending::<()>().await;
        }
    }
}

impl<T> View<T> {
    /// The revision at which the cluster had exactly these keys and values.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the value of `key`, which includes the prefix. Returns `None` if the key does not exist, or if
    /// its value is [invalid](Self::invalid).
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&T> {
        self.values.get(key.as_ref())
    }

    /// The keys that have valid values, with those values, in key order. The keys include the prefix.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Bytes, &T)> {
        self.values.iter()
    }

    /// The keys whose values cannot be decoded, with the reasons, in key order.
    pub fn invalid(&self) -> impl ExactSizeIterator<Item = (&Bytes, &JsonError)> {
        self.invalid.iter()
    }

    /// Whether the copy was following the cluster when this view was taken. If not, the view shows the last
    /// known state, and the copy keeps trying to reload.
    ///
    /// The copy notices within about 15 s that no member with a quorum serves it, or that its member lags. So
    /// even a view that is in touch can be that old, plus the time of a suspend or the backlog of a slow
    /// decoder. A write that depends on it needs a comparison.
    pub fn is_in_touch(&self) -> bool {
        self.is_in_touch
    }

    /// The latest error of a copy that is out of touch, once a call has failed.
    ///
    /// Unless it [is an outage](ClientError::is_outage) or has the code `compacted`, the copy needs help. For
    /// example, its permission was revoked. After a disaster recovery the cluster has a new ID, and the
    /// program must build a new client with that ID, for example in `ASPEN_CLUSTER_ID`, and a new copy.
    pub fn error(&self) -> Option<&ClientError> {
        self.error.as_deref()
    }

    fn put(&mut self, kv: KeyValue, decode: Decode<T>) {
        self.delete(&kv.key);
        match decode(&kv) {
            Ok(value) => self.values.insert_mut(kv.key, value),
            Err(error) => self.invalid.insert_mut(kv.key, error),
        }
    }

    fn delete(&mut self, key: &Bytes) {
        self.values.remove_mut(key);
        self.invalid.remove_mut(key);
    }
}

// Deriving `Clone` would require it of `T`.
impl<T> Clone for Mirror<T> {
    fn clone(&self) -> Self {
        Self { views: self.views.clone(), task: self.task.clone() }
    }
}

impl<T> Clone for View<T> {
    fn clone(&self) -> Self {
        Self {
            values: self.values.clone(),
            invalid: self.invalid.clone(),
            error: self.error.clone(),
            ..*self
        }
    }
}

/// The values are left out, because they may be secrets.
impl<T> fmt::Debug for View<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut view = f.debug_struct("View");
        view.field("revision", &self.revision).field("is_in_touch", &self.is_in_touch).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Mirror").field(&self.view()).finish()
    }
}

/// The task's end of the channel of views. If the task ends, for example by a panic in a decoder, the copy is
/// out of touch.
struct Publisher<T>(watch::Sender<View<T>>);

impl<T> Publisher<T> {
    fn lose_touch(&self, error: Option<ClientError>) {
        self.0.send_if_modified(|view| {
            let is_new = view.is_in_touch
                || view.error().map(ClientError::code) != error.as_ref().map(ClientError::code);
            (view.is_in_touch, view.error) = (false, error.map(Arc::new));
            is_new
        });
    }
}

impl<T> Drop for Publisher<T> {
    fn drop(&mut self) {
        self.lose_touch(None);
    }
}

/// Where the keys of a copy come from.
struct Source<T> {
    client: KvClient,
    prefix: Vec<u8>,
    decode: Decode<T>,
}

impl<T> Source<T> {
    async fn run(self, publisher: Publisher<T>) {
        loop {
            publisher.lose_touch(self.follow(&publisher).await.err());
            loop {
                tokio::time::sleep(Duration::from_millis(RELOAD_PAUSE_MS)).await;
                match self.load().await {
                    Ok(view) => break drop(publisher.0.send_replace(view)),
                    Err(error) => publisher.lose_touch(Some(error)),
                }
            }
        }
    }

    /// Applies changes to the published view. Returns when the watch fails, finds no member, or lags.
    async fn follow(&self, publisher: &Publisher<T>) -> Result<(), ClientError> {
        let mut view = publisher.0.borrow().clone();
        let mut watch = self.client.watch_after(&KeyRange::prefix(&self.prefix), view.revision)?;
        let (lost, mut lagged) = (Notify::new(), watch.leave_lagging_member());
        loop {
            let changes = tokio::select! {
                changes = watch.next_reporting(|| lost.notify_one()) => changes?,
                () = lost.notified() => return Ok(()),
                () = &mut lagged => return Ok(()),
            };
            for event in changes.events {
                match (event.r#type(), event.kv.unwrap_or_default()) {
                    (EventType::Put, kv) => view.put(kv, self.decode),
                    (EventType::Delete, kv) => view.delete(&kv.key),
                }
            }
            view.revision = changes.revision;
            publisher.0.send_replace(view.clone());
        }
    }

    async fn load(&self) -> Result<View<T>, ClientError> {
        let empty = View {
            revision: Revision::default(),
            values: RedBlackTreeMapSync::new_sync(),
            invalid: RedBlackTreeMapSync::new_sync(),
            is_in_touch: true,
            error: None,
        };
        let pages = self.client.pages(&self.prefix);
        let (view, revision) = pages.fold(empty, |view, kv| view.put(kv, self.decode)).await?;
        Ok(View { revision, ..view })
    }
}
