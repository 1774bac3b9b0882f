//! What differs between Linux and other Unix systems.

use std::fs::File;
use std::io;

/// Syncs the bytes that were written so far, and drops them from the page cache.
#[cfg(all(target_os = "linux", not(plain_unix)))]
pub(crate) fn sync(file: &File) -> io::Result<()> {
    use rustix::fs::{Advice, FsWord, fadvise, fstatfs};

    const FUSE_SUPER_MAGIC: FsWord = 0x6573_5546;
    // Do not sync on a FUSE file system. It may be a mounted object store, which may upload the entire file
    // at each sync.
    if fstatfs(file).is_ok_and(|system| system.f_type == FUSE_SUPER_MAGIC) {
        return Ok(());
    }
    // Read the length before the sync, so that only synced pages are dropped from the cache. More bytes are
    // written during the sync, and they stay cached until the next sync.
    let synced_bytes = std::num::NonZeroU64::new(file.metadata()?.len());
    file.sync_data()?;
    fadvise(file, 0, synced_bytes, Advice::DontNeed).ok();
    Ok(())
}

/// Syncs the bytes that were written so far.
#[cfg(any(not(target_os = "linux"), plain_unix))]
pub(crate) fn sync(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes all changes below an open directory durable. It is much faster than a sync of each file.
#[cfg(all(target_os = "linux", not(plain_unix)))]
pub(crate) fn sync_tree(directory: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(directory)?)
}

/// Makes all changes below an open directory durable.
#[cfg(any(not(target_os = "linux"), plain_unix))]
pub(crate) fn sync_tree(directory: &File) -> io::Result<()> {
    rustix::fs::sync();
    directory.sync_all()
}
