//! Reads the values that a few changed keys had at the start of a period, for `aspen history --diff`.
//!
//! Paging through the range suits many keys. If a few are scattered over a large range, each would cost a
//! page.

use std::collections::{BTreeMap, BTreeSet};

use aspen_client::{ClientError, KvClient};
use aspen_model::{KeyRange, RangeRequest, Revision};
use bytes::Bytes;
use futures::{StreamExt, stream};

/// More keys than this are read in pages, which then need far fewer requests.
pub(super) const KEYS_MAX_COUNT: usize = 1_000;

/// Maximum number of concurrent reads. Each needs a connection.
const READS_MAX_COUNT: usize = 16;

/// Values that exceed this size together are read in pages, so that the memory stays bounded.
const VALUES_MAX_BYTES: usize = 64 << 20;

/// Returns the values of those `keys` that existed at `revision`, or `None` if they are too many or too
/// large.
pub(super) async fn read(
    client: &KvClient,
    keys: BTreeSet<Bytes>,
    revision: Revision,
) -> Result<Option<BTreeMap<Bytes, Bytes>>, ClientError> {
    if keys.len() > KEYS_MAX_COUNT {
        return Ok(None);
    }
    let requests = keys.into_iter().map(|key| RangeRequest::from(KeyRange::owned_key(key)));
    let mut replies = stream::iter(requests)
        .map(|request| client.read_at(request, revision))
        .buffer_unordered(READS_MAX_COUNT);
    let mut values = BTreeMap::new();
    let mut size_bytes = 0;
    while let Some(reply) = replies.next().await {
        for row in reply?.range.kvs {
            size_bytes += row.value.len();
            values.insert(row.key, row.value);
        }
        if size_bytes > VALUES_MAX_BYTES {
            return Ok(None);
        }
    }
    Ok(Some(values))
}
