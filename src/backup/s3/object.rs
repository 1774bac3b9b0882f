//! `Object` is a handle to one key in an S3 bucket. It signs and sends requests for that key. This file also
//! implements the requests whose bodies fit into memory: checking for existence, and deleting.
//!
//! # Invariants
//!
//! Each attempt has a timeout and a fresh signature, and a request is retried for a limited time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use reqwest::header::RANGE;
use reqwest::{Method, RequestBuilder, Response};
use rusty_s3::{Bucket, Credentials, S3Action};

use super::response::{self, RESPONSE_TIMEOUT_MS};
use super::retry::{Activity, Limits};
use super::route::Route;
use super::settings;
use crate::access::S3Settings;
use crate::error::storage::{Failure, StorageError};

/// How long the signature of an S3 request is valid. It equals the clock skew that S3 stores allow.
const SIGNATURE_VALID_S: u64 = 15 * 60;

struct Store {
    bucket: Bucket,
    credentials: Credentials,
    route: Route,
    limits: Limits,
}

/// An object, or a directory if its key is empty or ends with a slash. Clones share their connections.
#[derive(Clone)]
pub struct Object {
    store: Arc<Store>,
    key: String,
}

impl Object {
    /// Creates a handle to `key` in `bucket`. It loads the endpoint, credentials and proxy settings, but does
    /// not connect to the store.
    pub fn new(bucket: &str, key: &str, args: &S3Settings) -> Result<Self, StorageError> {
        let bucket = settings::bucket(bucket, args, &settings::of_process)?;
        let credentials = settings::credentials(args, &settings::of_process)?;
        let route = settings::route(&bucket, args, &settings::of_process)?;
        let limits = Limits(args.timeout);
        Ok(Self { store: Arc::new(Store { bucket, credentials, route, limits }), key: key.to_owned() })
    }

    pub fn url(&self) -> String {
        format!("s3://{}/{}", self.store.bucket.name(), self.key)
    }

    pub fn is_directory(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    pub fn append(&self, text: &str) -> Self {
        Self { store: self.store.clone(), key: format!("{}{text}", self.key) }
    }

    /// The directory that the object is in.
    pub fn directory(&self) -> Self {
        Self { store: self.store.clone(), key: self.key.trim_end_matches(|c| c != '/').to_owned() }
    }

    /// Returns the bucket, credentials and key, which `rusty_s3` needs to build a request for this object.
    pub(super) fn address(&self) -> (&Bucket, Option<&Credentials>, &str) {
        (&self.store.bucket, Some(&self.store.credentials), &self.key)
    }

    /// Builds a signed HTTP request for `action`. The request has no timeout, so the caller must apply one.
    pub(super) fn sign<'a, A: S3Action<'a>>(&self, action: &A) -> RequestBuilder {
        let method: Method = A::METHOD.to_str().parse().expect("it is an HTTP method");
        self.store.route.client.request(method, action.sign(Duration::from_secs(SIGNATURE_VALID_S)))
    }

    /// Builds a signed HTTP request for `action`, with a timeout of `RESPONSE_TIMEOUT_MS`. Use it only if the
    /// request and its response are small.
    pub(super) fn request<'a>(&self, action: &impl S3Action<'a>) -> RequestBuilder {
        self.sign(action).timeout(Duration::from_millis(RESPONSE_TIMEOUT_MS))
    }

    /// Sends `request` once, and returns the response. An HTTP status other than 2xx becomes a `Failure`.
    pub(super) fn send(&self, request: RequestBuilder) -> BoxFuture<'_, Result<Response, Failure>> {
        Box::pin(async move { response::success(self.store.route.send(request).await?).await })
    }

    /// Repeats `attempt` while its failure is transient, up to a time limit. `verb` describes the operation
    /// on this object, for the error message.
    pub(super) async fn retry<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        verb: &str,
        attempt: impl FnMut() -> F,
    ) -> Result<T, StorageError> {
        self.retry_long(verb, &Activity::begin(0), attempt).await
    }

    /// Like [`Self::retry`], but for a request that has a large body or takes the store a long time.
    /// `activity` extends the timeout by the time needed to send the body, and restarts the timeout when the
    /// store shows progress.
    pub(super) async fn retry_long<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        verb: &str,
        activity: &Activity,
        attempt: impl FnMut() -> F,
    ) -> Result<T, StorageError> {
        Box::pin(self.limits().retry(activity, attempt)).await.map_err(|failure| self.failed(verb, failure))
    }

    pub(super) fn limits(&self) -> Limits {
        self.store.limits
    }

    pub(super) fn failed(&self, verb: &str, failure: Failure) -> StorageError {
        let endpoint = self.store.bucket.base_url().origin().ascii_serialization();
        StorageError::Request { operation: format!("{verb} {}", self.url()), endpoint, failure }
    }

    /// Whether the object exists. The check is a GET of one byte, because a HEAD response has no body, and so
    /// would not say why a request was refused.
    pub async fn exists(&self) -> Result<bool, StorageError> {
        let (bucket, credentials, key) = self.address();
        let action = bucket.get_object(credentials, key);
        self.retry("look for", || async {
            match self.send(self.request(&action).header(RANGE, "bytes=0-0")).await {
                // Status 416 (range not satisfiable) means that the object exists, but is empty.
                Ok(_) | Err(Failure::Refused { status: 416, .. }) => Ok(true),
                Err(failure) if failure.is_absent() => Ok(false),
                Err(failure) => Err(failure),
            }
        })
        .await
    }

    pub async fn delete(&self) -> Result<(), StorageError> {
        let (bucket, credentials, key) = self.address();
        let action = bucket.delete_object(credentials, key);
        self.retry("delete", || async {
            match self.send(self.request(&action)).await {
                Err(failure) if !failure.is_absent() => Err(failure),
                _ => Ok(()),
            }
        })
        .await
    }
}
