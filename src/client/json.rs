//! Reads and writes values as JSON.

use aspen_model::{KeyValue, Reply};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::json_value::{decode, encode};
use crate::{ClientError, KvClient};

/// A key's decoded value, and its revisions. [`KvClient::get_json`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JsonEntry<T> {
    /// The decoded value.
    pub value: T,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that last changed the key, for [`KvClient::put_json_if_unchanged`].
    pub mod_revision: i64,
    /// The number of writes to the key, counting the write that created it.
    pub version: i64,
    /// The ID of the key's lease, if it has one.
    pub lease_id: Option<u64>,
}

impl KvClient {
    /// Reads a key like [`Self::get`], and decodes its value from JSON.
    ///
    /// # Errors
    /// [`ClientError::Json`] if the value is no valid `T`. For the others, see [`ClientError`].
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<JsonEntry<T>>, ClientError> {
        let Some(kv) = self.get(key).await? else { return Ok(None) };
        let KeyValue { create_revision, mod_revision, version, .. } = kv;
        let (value, lease_id) = (decode(&kv)?, kv.lease_id());
        Ok(Some(JsonEntry { value, create_revision, mod_revision, version, lease_id }))
    }

    /// Like [`Self::put`], but encodes the value as JSON.
    ///
    /// # Errors
    /// [`ClientError::Json`] if the value has no JSON form. For the others, see [`ClientError`].
    pub async fn put_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Reply, ClientError> {
        let value = encode(key.as_ref(), value)?;
        self.put(key, value).await
    }

    /// Like [`Self::create`], but encodes the value as JSON.
    ///
    /// # Errors
    /// Those of [`Self::create`] and [`Self::put_json`].
    pub async fn create_json(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
    ) -> Result<Reply, ClientError> {
        self.put_json_if_unchanged(key, value, 0).await
    }

    /// Like [`Self::put_if_unchanged`], but encodes the value as JSON.
    ///
    /// ```no_run
    /// # async fn example(client: aspen_client::KvClient) -> Result<(), Box<dyn std::error::Error>> {
    /// client.create_json("/app/admins", &["ann"]).await?;
    /// let mut admins = client.get_json::<Vec<String>>("/app/admins").await?.ok_or("the key is missing")?;
    /// admins.value.push("bob".to_owned());
    /// client.put_json_if_unchanged("/app/admins", &admins.value, admins.mod_revision).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Those of [`Self::put_if_unchanged`] and [`Self::put_json`].
    pub async fn put_json_if_unchanged(
        &self,
        key: impl AsRef<[u8]>,
        value: &(impl Serialize + ?Sized),
        mod_revision: i64,
    ) -> Result<Reply, ClientError> {
        let value = encode(key.as_ref(), value)?;
        self.put_if_unchanged(key, value, mod_revision).await
    }
}
