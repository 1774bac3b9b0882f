//! Lists one level of keys for completion, as if `/` separated directories.
//!
//! # Invariants
//! A listing reads no values, and ends after [`NAMES_MAX_COUNT`] names or [`LIST_TIMEOUT`].

use std::time::Duration;

use aspen_client::KvClient;
use aspen_model::{KeyRange, RangeRequest, next_key};
use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

/// Maximum number of names in a listing for Tab completion. More would not fit on a screen.
const NAMES_MAX_COUNT: usize = 90;

/// Maximum number of keys per range request. Larger pages would gain little, because most keys of a page may
/// be in the same directory, and so yield only one name.
const PAGE_KEYS: i64 = 100;

/// Timeout of a listing. It is short, because the shell does not respond to the keyboard meanwhile.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// One level of the keys under a prefix, like a directory listing. Each key is cut after the first `/` that
/// follows the prefix: under `a/`, the key `a/b/c` is listed as `a/b/`.
#[derive(Default)]
pub(super) struct Level {
    pub(super) names: Vec<Bytes>,
    /// False if a limit or an error ended the listing.
    pub(super) is_complete: bool,
}

pub(super) async fn list(client: &KvClient, prefix: &[u8]) -> Level {
    let deadline = Instant::now() + LIST_TIMEOUT;
    let range = KeyRange::prefix(prefix);
    // Use a serializable (possibly stale) read, so that completion also works without a quorum.
    let mut request = RangeRequest { limit: PAGE_KEYS, keys_only: true, serializable: true, ..range.into() };
    let mut names = Vec::new();
    while let Ok(Ok(page)) = timeout_at(deadline, client.read(request.clone())).await {
        for kv in page.range.kvs {
            let slash = kv.key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
            let name = kv.key.slice(..slash.map_or(kv.key.len(), |slash| prefix.len() + slash + 1));
            // Start the next page after this name. If the name is a directory, skip all keys in it.
            request.key = if slash.is_some() { KeyRange::prefix(&name).range_end } else { next_key(&name) };
            names.push(name);
        }
        names.dedup();
        if names.len() > NAMES_MAX_COUNT {
            names.truncate(NAMES_MAX_COUNT);
            break;
        }
        if !page.range.more {
            return Level { names, is_complete: true };
        }
    }
    Level { names, is_complete: false }
}
