//! Changes a value that other clients change too, by a compare-and-swap.
//!
//! # Invariants
//!
//! Only a failed comparison is retried, because only that proves that the write had no effect.

use std::time::Duration;

use aspen_model::KeyValue;
use backon::BackoffBuilder;
use bytes::Bytes;

use super::request::Deadline;
use super::retry::backoff;
use super::txn::{self, Txn};
use super::{ClientError, KvClient};

/// Pause after the first failed comparison, which is about the time of one write. It doubles with each
/// further one.
const BACKOFF_MIN: Duration = Duration::from_millis(5);

/// Longest pause, before jitter is added. It lets hundreds of writers take turns.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

impl KvClient {
    /// Replaces a key's value with a function of that value, without losing a concurrent change. Returns the
    /// key as it was written.
    ///
    /// `change` gets the current value, or `None` if the key does not exist. If it returns `None`, nothing is
    /// written, and the result is `None` too. If another client changes the key first, `change` is called
    /// again after a pause, so it should have no side effects. The key keeps its lease, and so its time of
    /// expiry.
    ///
    /// ```no_run
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
    /// let add_one = |old: Option<&[u8]>| {
    ///     let count: u64 = str::from_utf8(old.unwrap_or(b"0")).ok()?.parse().ok()?;
    ///     Some((count + 1).to_string())
    /// };
    /// match client.update("/app/visits", add_one).await? {
    ///     Some(written) => println!("counted at revision {}", written.mod_revision),
    ///     None => println!("the key holds no number"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. If the [outcome is unknown](ClientError::is_outcome_unknown), the change may have
    /// been applied once, and calling again may apply it twice. The same holds for a cancelled call. If the
    /// key keeps changing for the client's whole timeout, the error is [`ClientError::Contended`].
    pub async fn update<V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<KeyValue>, ClientError> {
        Ok(self.try_update(key, |old| change(old).ok_or(())).await?.ok())
    }

    /// Like [`Self::update`], for a function that can fail. If `change` fails, nothing is written, and the
    /// inner result is its error.
    ///
    /// ```no_run
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), Box<dyn std::error::Error>> {
    /// let double = |old: Option<&[u8]>| {
    ///     serde_json::from_slice::<u64>(old.unwrap_or(b"1")).map(|limit| (limit * 2).to_string())
    /// };
    /// let written = client.try_update("/app/limit", double).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of [`Self::update`].
    pub async fn try_update<V: AsRef<[u8]>, E>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Result<V, E>,
    ) -> Result<Result<KeyValue, E>, ClientError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let deadline = Deadline::after(self.inner.timeout);
        let mut pauses = backoff(BACKOFF_MIN, BACKOFF_MAX).build();
        while !deadline.has_passed() {
            let old = self.get(&key).await?;
            let value = match change(old.as_ref().map(|kv| &*kv.value)) {
                Ok(value) => Bytes::copy_from_slice(value.as_ref()),
                Err(error) => return Ok(Err(error)),
            };
            // A key that does not exist compares as changed at revision 0.
            let new = KeyValue { key: key.clone(), value, ..old.unwrap_or_default() };
            if let Some(written) = self.swap(new).await? {
                return Ok(Ok(written));
            }
            tokio::time::sleep(pauses.next().expect("the pauses have no end")).await;
        }
        Err(ClientError::Contended { key, waited_ms: deadline.waited_ms() })
    }

    /// Writes the value and the lease of `kv`, unless the key has changed since `kv.mod_revision`. Returns
    /// the key as it was written.
    async fn swap(&self, kv: KeyValue) -> Result<Option<KeyValue>, ClientError> {
        let put = txn::put_with_lease(&kv.key, &kv.value, kv.lease.cast_unsigned());
        let swap = Txn::new().when([txn::is_unchanged(&kv.key, kv.mod_revision)]).then([put]);
        let reply = self.txn(swap).await?;
        let create_revision = if kv.version == 0 { reply.revision } else { kv.create_revision };
        let written =
            KeyValue { create_revision, mod_revision: reply.revision, version: kv.version + 1, ..kv };
        Ok(reply.succeeded().then_some(written))
    }
}
