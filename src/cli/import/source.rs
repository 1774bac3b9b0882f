//! The store that is copied: an etcd, or whatever else answers the JSON form of its API, which needs no more than HTTP.

use std::time::Duration;

use aspen_client::Address;
use aspen_client::tls::Connector;
use aspen_model::KeyRange;
use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::error::CliError;

/// Keys that are read at a time.
const PAGE_KEYS: u64 = 500;

/// Time for an answer of the old store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The old store.
pub(super) struct Old {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    pub(super) url: String,
}

/// A key of the old store. Its API puts numbers into strings.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct OldKey {
    #[serde(deserialize_with = "bytes")]
    pub(super) key: Bytes,
    #[serde(deserialize_with = "bytes")]
    pub(super) value: Bytes,
    #[serde(deserialize_with = "number")]
    pub(super) lease: u64,
    #[serde(deserialize_with = "number")]
    pub(super) mod_revision: u64,
}

/// The store's cluster, and its revision when it answered, whatever the answer is about.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Header {
    #[serde(deserialize_with = "number")]
    pub(super) cluster_id: u64,
    #[serde(deserialize_with = "number")]
    pub(super) revision: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Page {
    pub(super) header: Header,
    pub(super) kvs: Vec<OldKey>,
    pub(super) more: bool,
    #[serde(deserialize_with = "number")]
    pub(super) count: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OldLease {
    #[serde(rename = "grantedTTL", deserialize_with = "number")]
    granted_ttl: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Told {
    result: OldChanges,
    error: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OldChanges {
    canceled: bool,
    cancel_reason: String,
    /// Set if changes that were asked for are gone.
    #[serde(deserialize_with = "number")]
    compact_revision: u64,
    events: Vec<OldEvent>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct OldEvent {
    r#type: String,
    pub(super) kv: OldKey,
}

impl OldEvent {
    pub(super) fn is_deletion(&self) -> bool {
        self.r#type == "DELETE"
    }
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let text = String::deserialize(deserializer)?;
    BASE64.decode(text.as_bytes()).map(Bytes::from).map_err(serde::de::Error::custom)
}

/// Reads a number of 64 bits. The id of a lease may be negative.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => {
            text.parse().or_else(|_| text.parse().map(i64::cast_unsigned)).map_err(serde::de::Error::custom)
        }
        other => Ok(other.as_u64().unwrap_or(0)),
    }
}

impl Old {
    pub(super) fn new(address: &Address, Connector(connector): Connector) -> Self {
        Self { client: Client::builder(TokioExecutor::new()).build(connector), url: address.to_string() }
    }

    pub(super) fn failed(&self, reason: impl std::fmt::Display) -> CliError {
        CliError::OldStore { url: self.url.clone(), reason: reason.to_string() }
    }

    /// The first keys of a range, as of a revision; 0 stands for the newest one.
    pub(super) async fn page(&self, range: &KeyRange, revision: u64) -> Result<Page, CliError> {
        let page = json!({
            "key": BASE64.encode(&range.key), "range_end": BASE64.encode(&range.range_end),
            "limit": PAGE_KEYS, "revision": revision.to_string(),
        });
        self.ask("kv/range", page).await
    }

    /// The revision of the last change.
    pub(super) async fn revision(&self) -> Result<u64, CliError> {
        Ok(self.page(&KeyRange::key("\0"), 0).await?.header.revision)
    }

    /// The time to live with which a lease was granted, in seconds; 0 if it has ended.
    pub(super) async fn lease_ttl_s(&self, lease: u64) -> Result<u64, CliError> {
        let lease: OldLease =
            self.ask("lease/timetolive", json!({ "ID": lease.cast_signed().to_string() })).await?;
        Ok(lease.granted_ttl)
    }

    /// Watches all keys from a revision on.
    pub(super) async fn watch(&self, from: u64) -> Result<OldWatch, CliError> {
        let create = json!({ "create_request": {
            "key": "AA==", "range_end": "AA==", "start_revision": from.to_string(),
        }});
        let body = self.open("watch", &create).await?.into_body();
        Ok(OldWatch { body, input: BytesMut::new() })
    }

    async fn open(&self, path: &str, body: &Value) -> Result<Response<Incoming>, CliError> {
        let request = Request::post(format!("{}/v3/{path}", self.url));
        let request = request.body(Full::from(body.to_string())).map_err(|error| self.failed(error))?;
        let response = tokio::time::timeout(ANSWER_TIMEOUT, self.client.request(request)).await;
        let response = response.map_err(|_| self.failed("the request timed out"))?;
        let response = response.map_err(|error| self.failed(error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        let body = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        Err(self.failed(format!("{status}: {}", String::from_utf8_lossy(&body).trim())))
    }

    async fn ask<A: DeserializeOwned>(&self, path: &str, body: Value) -> Result<A, CliError> {
        let body = self.open(path, &body).await?.into_body().collect();
        let body = tokio::time::timeout(ANSWER_TIMEOUT, body)
            .await
            .map_err(|_| self.failed("the response timed out"))?;
        let body = body.map_err(|error| self.failed(error))?.to_bytes();
        serde_json::from_slice(&body).map_err(|error| self.failed(error))
    }
}

/// A watch of all keys of the old store.
pub(super) struct OldWatch {
    body: Incoming,
    input: BytesMut,
}

impl OldWatch {
    /// The next changes: all those of one revision, or of several. It waits for them as long as it takes, and can be
    /// dropped at any time.
    pub(super) async fn next(&mut self, old: &Old) -> Result<Vec<OldEvent>, CliError> {
        let ended = || old.failed("the source closed the watch");
        loop {
            while let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line = self.input.split_to(end + 1);
                let told: Told = serde_json::from_slice(&line).map_err(|error| old.failed(error))?;
                if let Some(error) = told.error {
                    return Err(old.failed(format!("the source closed the watch: {error}")));
                }
                if told.result.canceled {
                    let OldChanges { cancel_reason, compact_revision, .. } = told.result;
                    return Err(old.failed(match compact_revision {
                        0 => format!("the source closed the watch: {cancel_reason}"),
                        oldest => format!(
                            "the source compacted changes before revision {oldest} that were not imported yet"
                        ),
                    }));
                }
                if !told.result.events.is_empty() {
                    return Ok(told.result.events);
                }
            }
            let frame = self.body.frame().await.ok_or_else(ended)?.map_err(|error| old.failed(error))?;
            self.input.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }
}
