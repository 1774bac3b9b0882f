//! The first pass of an import. It reads every key of the source etcd before anything is written, and checks
//! that the destination cluster can store them all.

use aspen_client::{KvClient, printable};
use aspen_model::{KeyValue, KvError, Request, code, limits};
use bytesize::ByteSize;

use super::pages::Pages;
use super::source::SourceStore;
use crate::Error;
use crate::restore::catalog::{Support, lacks_permission, large_key_warning};

/// Maximum number of a key's leading bytes that an error message shows.
const SHOWN_KEY_MAX_BYTES: usize = 80;

/// Factor by which the imported data's size is multiplied to estimate the disk space needed. A member stores
/// the data twice: in its database, and in its Raft log or snapshot.
const COPIES_COUNT: u64 = 2;

/// Reads all keys of the source, and checks that the destination cluster can store them. Fails if a key and
/// its value are too large, or if a member has too little free disk space.
pub(super) async fn fits(client: &KvClient, source: &SourceStore<'_>, support: Support) -> Result<(), Error> {
    let (mut bytes, mut largest_bytes) = (0, 0);
    let mut pages = Pages::new(source, source.revision().await?, "check");
    while let Some(page) = pages.next().await? {
        for kv in page {
            ensure_storable(&kv, support).map_err(|error| {
                let start = printable::bytes(&kv.key[..kv.key.len().min(SHOWN_KEY_MAX_BYTES)]);
                Error::refused(
                    error.code(),
                    format!("cannot import the key that begins with {start}: {error}"),
                    "change or delete that key in the source, and try again with an empty cluster",
                )
            })?;
            // The key counts twice, because a member's database stores it once in the index and once with the
            // value.
            bytes += (2 * kv.key.len() + kv.value.len() + limits::KV_OVERHEAD_BYTES) as u64;
            largest_bytes = largest_bytes.max(kv.key.len() + kv.value.len());
        }
    }
    ensure_disk_space(client, COPIES_COUNT * bytes).await?;
    if let Some(warning) = large_key_warning(largest_bytes) {
        source.progress.note(&warning);
    }
    Ok(())
}

fn ensure_storable(kv: &KeyValue, support: Support) -> Result<(), KvError> {
    if support == Support::Lacking {
        return Request::put(&kv.key, kv.value.clone()).ensure_within_first_version();
    }
    let (bytes, max_bytes) = (kv.key.len() + kv.value.len(), limits::REQUEST_CEILING_BYTES);
    if bytes > max_bytes { Err(KvError::RequestTooLarge { bytes, max_bytes }) } else { Ok(()) }
}

/// Fails if a member has less than `needed_bytes` of free disk space, not counting the space that it must
/// keep free. Members that do not respond are skipped, because they take no part in the import. The check is
/// also skipped if the user lacks permission to read the cluster overview.
async fn ensure_disk_space(client: &KvClient, needed_bytes: u64) -> Result<(), Error> {
    let overview = match client.admin().inspect_cluster().await {
        Err(error) if lacks_permission(&error) => return Ok(()),
        overview => overview?,
    };
    let others =
        overview.nodes.iter().map(|node| (node.node_id, node.report.as_ref().and_then(|it| it.disk)));
    for (node_id, disk) in others.chain([(overview.status.node_id, overview.status.disk)]) {
        let Some((free_bytes, reserve_bytes)) = disk.and_then(|disk| disk.free_bytes.zip(disk.reserve_bytes))
        else {
            continue;
        };
        let available_bytes = free_bytes.saturating_sub(reserve_bytes);
        if available_bytes < needed_bytes {
            let (needed, available) = (ByteSize(needed_bytes), ByteSize(available_bytes));
            let message = format!(
                "the source needs about {needed} on each member, but node {node_id} has {available} available; nothing was imported"
            );
            return Err(Error::refused(
                code::DISK_FULL,
                message,
                "give that member more disk space, and try again",
            ));
        }
    }
    Ok(())
}
