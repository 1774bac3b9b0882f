//! Frees the disk space of large deleted files by truncating them gradually. It must never truncate a file that is still linked
//! in a directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

/// Length up to which a removed file is freed at once, instead of truncated in steps. It is far above the length of the log's
/// segments, which must not be truncated because a second handle may still read them.
pub(super) const FREE_AT_ONCE_MAX_BYTES: u64 = 128 * 1024 * 1024;

/// Bytes of a larger file that are freed at a time. It takes a few milliseconds.
pub(super) const FREE_STEP_BYTES: u64 = 16 * 1024 * 1024;

/// Truncates a large unlinked file in steps. Freeing gigabytes at once would delay the Raft log's syncs, by keeping the file
/// system's journal and the disk's discards busy. It fails for a file that is open only for reading.
pub(super) fn free_in_steps(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    let mut length = metadata.len();
    while metadata.nlink() == 0 && length > FREE_AT_ONCE_MAX_BYTES {
        let began = Instant::now();
        length -= FREE_STEP_BYTES;
        file.set_len(length)?;
        file.sync_all()?;
        std::thread::sleep(began.elapsed());
    }
    Ok(())
}

/// Frees a large database that another file has replaced in `dir`. It is freed in steps, unless the disk is
/// short of space.
pub(super) fn free_replaced(file: &File, dir: &Path) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 || metadata.len() <= FREE_AT_ONCE_MAX_BYTES {
        return Ok(());
    }
    let file = file.try_clone()?;
    let dir = dir.to_owned();
    let free = move || {
        // The rename is synced first, so that a power cut cannot bring back a truncated file.
        File::open(dir)?.sync_all()?;
        let disk = rustix::fs::fstatvfs(&file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < metadata.len() {
            Ok(())
        } else {
            free_in_steps(&file)
        }
    };
    // The file is freed on a new thread, because the caller may hold the state's locks, and may be outside any async runtime.
    std::thread::Builder::new().name("state-free".to_owned()).spawn(free).map(drop)
}
