//! Uploads an object from memory in a single PUT request. The request includes the content's MD5, which the
//! store verifies.

use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use md5::{Digest, Md5};
use rusty_s3::S3Action;

use super::object::Object;
use super::retry::Activity;
use crate::error::storage::StorageError;

/// Timeout of the first attempt at a PUT request, not counting the time allowed for sending the body. Each
/// further attempt gets this many seconds more. The timeout is short, because a backup chain falls behind the
/// cluster while an upload hangs.
const ATTEMPT_TIMEOUT_S: u64 = 4;

/// The slowest transfer rate that an attempt's timeout allows for.
const RATE_MIN_BYTES_PER_S: u64 = 64 * 1024;

const CONTENT_MD5: &str = "content-md5";

impl Object {
    pub async fn put(&self, content: Bytes) -> Result<(), StorageError> {
        let digest = BASE64.encode(&Md5::digest(&content));
        let (bucket, credentials, key) = self.address();
        let mut action = bucket.put_object(credentials, key);
        action.headers_mut().insert(CONTENT_MD5, digest.as_str());
        let mut timeout_s = content.len() as u64 / RATE_MIN_BYTES_PER_S;
        let attempt = || {
            timeout_s += ATTEMPT_TIMEOUT_S;
            let request = self.sign(&action).timeout(Duration::from_secs(timeout_s));
            self.send(request.header(CONTENT_MD5, &digest).body(content.clone()))
        };
        self.retry_long("upload", &Activity::begin(content.len()), attempt).await.map(drop)
    }
}
