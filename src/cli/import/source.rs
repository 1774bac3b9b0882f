//! The store that is copied: an etcd, or whatever else answers the JSON form of its API, which needs no more than HTTP.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use aspen_client::printable;
use aspen_client::tls::Connector;
use aspen_client::{Address, AnyConnector};
use aspen_model::{Event, KeyRange, KeyValue};
use aspen_transport::secret_file::{self, Secret};
use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use hyper::{Request, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::args::ImportArgs;
use crate::error::CliError;

/// Time for the head of an answer, and again for its body.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest answer. It holds the largest key that a cluster takes, or the ids of its most leases.
pub(super) const ANSWER_MAX_BYTES: usize = 24 * 1024 * 1024;

/// Leases that are looked up at a time.
const LOOKUPS_MAX_COUNT: usize = 16;

/// The old store.
pub(super) struct Old {
    client: Client<AnyConnector, Full<Bytes>>,
    address: Address,
    pub(super) url: String,
    /// A user's name and password.
    login: Option<(String, Secret)>,
    /// Present while the source has authentication enabled.
    token: RefCell<Option<String>>,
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
    pub(super) create_revision: u64,
    #[serde(deserialize_with = "number")]
    pub(super) mod_revision: u64,
    #[serde(deserialize_with = "number")]
    pub(super) version: u64,
}

/// The put that made a key what it is.
impl From<OldKey> for Event {
    fn from(old: OldKey) -> Self {
        let kv = KeyValue {
            key: old.key,
            create_revision: old.create_revision.cast_signed(),
            mod_revision: old.mod_revision.cast_signed(),
            version: old.version.cast_signed(),
            value: old.value,
            lease: old.lease.cast_signed(),
        };
        Self { kv: Some(kv), ..Self::default() }
    }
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
    header: Header,
    pub(super) kvs: Vec<OldKey>,
    pub(super) more: bool,
    #[serde(deserialize_with = "number")]
    pub(super) count: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OldLease {
    #[serde(rename = "ID", deserialize_with = "number")]
    id: u64,
    /// 0 if the lease has ended.
    #[serde(rename = "grantedTTL", deserialize_with = "number")]
    granted_ttl: u64,
    keys: Vec<Base64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct OldLeases {
    leases: Vec<OldLease>,
}

#[derive(Debug, Deserialize)]
struct Base64(#[serde(deserialize_with = "bytes")] Bytes);

#[derive(Deserialize)]
struct Login {
    token: String,
}

pub(super) fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    let text = String::deserialize(deserializer)?;
    BASE64.decode(text.as_bytes()).map(Bytes::from).map_err(serde::de::Error::custom)
}

/// Reads a number of 64 bits. The id of a lease may be negative.
pub(super) fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => {
            text.parse().or_else(|_| text.parse().map(i64::cast_unsigned)).map_err(serde::de::Error::custom)
        }
        other => Ok(other.as_u64().unwrap_or(0)),
    }
}

/// An answer with a status other than success.
struct Refusal {
    status: StatusCode,
    message: String,
}

impl Old {
    pub(super) fn new(args: &ImportArgs, connector: Connector) -> Result<Self, CliError> {
        let password = args.source_password_file.as_deref().map(|path| secret_file::read(path, None));
        Ok(Self {
            client: Client::builder(TokioExecutor::new()).build(AnyConnector(connector)),
            address: args.old.clone(),
            url: args.old.to_string(),
            login: args.source_user.clone().zip(password.transpose()?),
            token: RefCell::default(),
        })
    }

    pub(super) fn failed(&self, reason: impl std::fmt::Display) -> CliError {
        CliError::OldStore {
            url: self.url.clone(),
            reason: printable::excerpt(reason.to_string().as_bytes()),
        }
    }

    /// Gets a token, if a user was given and the source has authentication enabled.
    pub(super) async fn log_in(&self) -> Result<(), CliError> {
        let Some((name, password)) = &self.login else { return Ok(()) };
        let login = json!({ "name": name, "password": password.expose() });
        let token = match self.post("auth/authenticate", &login, None).await? {
            Ok(body) => Some(self.parse::<Login>(body).await?.ok_or_else(|| self.too_large())?.token),
            Err(refusal) if refusal.message.contains("authentication is not enabled") => None,
            Err(refusal) => {
                // etcdctl takes NAME:PASSWORD.
                let name =
                    name.split_once(':').map_or_else(|| name.clone(), |(name, _)| format!("{name}:***"));
                return Err(self.failed(format!("cannot log in as {name}: {}", refusal.message)));
            }
        };
        self.token.replace(token);
        Ok(())
    }

    pub(super) fn is_logged_in(&self) -> bool {
        self.token.borrow().is_some()
    }

    /// The first keys of a range as of a revision; none if they are more than `ANSWER_MAX_BYTES`.
    pub(super) async fn page(
        &self,
        range: &KeyRange,
        revision: u64,
        limit: u64,
    ) -> Result<Option<Page>, CliError> {
        let page = json!({
            "key": BASE64.encode(&range.key), "range_end": BASE64.encode(&range.range_end),
            "limit": limit, "revision": revision.to_string(),
        });
        self.parse(self.open("kv/range", &page).await?).await
    }

    /// A key as of a revision.
    pub(super) async fn key(&self, key: Bytes, revision: u64) -> Result<Option<OldKey>, CliError> {
        Ok(self.page(&KeyRange::key(key), revision, 1).await?.ok_or_else(|| self.too_large())?.kvs.pop())
    }

    /// The source's cluster, and the revision of its last change.
    pub(super) async fn header(&self) -> Result<Header, CliError> {
        let page: Page =
            self.ask("kv/range", json!({ "key": "AA==", "range_end": "", "count_only": true })).await?;
        Ok(page.header)
    }

    pub(super) async fn lease_ids(&self) -> Result<Vec<u64>, CliError> {
        let listed: OldLeases = self.ask("lease/leases", json!({})).await?;
        Ok(listed.leases.iter().map(|lease| lease.id).collect())
    }

    /// The time to live with which a lease was granted, in seconds; none if it has ended.
    pub(super) async fn lease_ttl_s(&self, lease: u64) -> Result<Option<u64>, CliError> {
        let lease: OldLease =
            self.ask("lease/timetolive", json!({ "ID": lease.cast_signed().to_string() })).await?;
        Ok(Some(lease.granted_ttl).filter(|ttl_s| *ttl_s > 0))
    }

    /// The same for many leases, without those that have ended.
    pub(super) async fn lease_ttls_s(&self, leases: Vec<u64>) -> Result<BTreeMap<u64, u64>, CliError> {
        let look_up = async |lease| Ok(self.lease_ttl_s(lease).await?.map(|ttl_s| (lease, ttl_s)));
        let found = stream::iter(leases).map(look_up).buffer_unordered(LOOKUPS_MAX_COUNT);
        found.try_filter_map(|found| std::future::ready(Ok(found))).try_collect().await
    }

    /// The keys that a lease has now.
    pub(super) async fn lease_keys(&self, lease: u64) -> Result<Vec<Bytes>, CliError> {
        let asked = json!({ "ID": lease.cast_signed().to_string(), "keys": true });
        let lease: OldLease = self.ask("lease/timetolive", asked).await?;
        Ok(lease.keys.into_iter().map(|Base64(key)| key).collect())
    }

    pub(super) async fn ask<A: DeserializeOwned>(&self, path: &str, body: Value) -> Result<A, CliError> {
        self.parse(self.open(path, &body).await?).await?.ok_or_else(|| self.too_large())
    }

    /// Sends a request, and again after a new login if the token has expired. Returns the body of a success.
    pub(super) async fn open(&self, path: &str, body: &Value) -> Result<Incoming, CliError> {
        let token = || self.token.borrow().clone();
        let mut answer = self.post(path, body, token()).await?;
        let is_stale = |refusal: &Refusal| {
            refusal.status == StatusCode::UNAUTHORIZED || refusal.message.contains("auth store is old")
        };
        if self.is_logged_in() && answer.as_ref().is_err_and(is_stale) {
            self.log_in().await?;
            answer = self.post(path, body, token()).await?;
        }
        answer.map_err(|Refusal { status, message }| self.failed(format!("{status}: {message}")))
    }

    async fn post(
        &self,
        path: &str,
        body: &Value,
        token: Option<String>,
    ) -> Result<Result<Incoming, Refusal>, CliError> {
        let mut request = Request::post(self.address.uri(&format!("/v3/{path}")));
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(Full::from(body.to_string())).map_err(|error| self.failed(error))?;
        let response = tokio::time::timeout(ANSWER_TIMEOUT, self.client.request(request)).await;
        let response = response.map_err(|_| self.failed("the request timed out"))?;
        let response = response.map_err(|error| self.failed(error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(Ok(response.into_body()));
        }
        let body = self.collect(response.into_body()).await?.unwrap_or_default();
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = error["message"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        Ok(Err(Refusal { status, message: message.trim().to_owned() }))
    }

    /// Reads an answer; none if it is too large.
    async fn parse<A: DeserializeOwned>(&self, body: Incoming) -> Result<Option<A>, CliError> {
        let parsed = self.collect(body).await?.map(|body| serde_json::from_slice(&body));
        parsed.transpose().map_err(|error| self.failed(error))
    }

    async fn collect(&self, mut body: Incoming) -> Result<Option<BytesMut>, CliError> {
        let collected = async {
            let mut bytes = BytesMut::new();
            while let Some(frame) = body.frame().await {
                bytes.extend_from_slice(
                    &frame.map_err(|error| self.failed(error))?.into_data().unwrap_or_default(),
                );
                if bytes.len() > ANSWER_MAX_BYTES {
                    return Ok(None);
                }
            }
            Ok(Some(bytes))
        };
        tokio::time::timeout(ANSWER_TIMEOUT, collected)
            .await
            .map_err(|_| self.failed("the response timed out"))?
    }

    pub(super) fn too_large(&self) -> CliError {
        self.failed(format!("a response is larger than {} MiB", ANSWER_MAX_BYTES >> 20))
    }
}
