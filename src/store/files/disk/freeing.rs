//! Frees the disk space of large deleted files by truncating them gradually. It must never truncate a file
//! that is still linked in a directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Instant;

/// A removed file up to this length is freed at once, and a longer one is truncated in steps. The value is
/// far above the length of a Raft log segment file, so those files are never truncated. They must not be,
/// because a second handle may still read them.
pub(super) const FREE_AT_ONCE_MAX_BYTES: u64 = 128 * 1024 * 1024;

/// Bytes that one step truncates from a large removed file. Freeing this much takes a few milliseconds.
pub(super) const FREE_STEP_BYTES: u64 = 16 * 1024 * 1024;

/// Frees the space of a large unlinked file by truncating it in steps, with a pause after each. Freeing
/// gigabytes at once would keep the file system's journal and the disk's discard (TRIM) operations busy, and
/// so delay the Raft log's syncs. Truncating fails if the file is open only for reading.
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

/// Frees the space of a large database file that a rename in `dir` has replaced. A background thread
/// truncates the file in steps, or frees it at once if the disk is short of space. Does nothing for a small
/// or still linked file.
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
    // The file is freed on a new thread, because the caller may hold the state's locks, and may be outside
    // any async runtime.
    crate::runtime::threads::spawn("state-free", free).map(drop)
}
