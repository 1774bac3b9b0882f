//! Asks the kernel for the free space and the type of the data directory's file system.

use std::io;
use std::path::Path;

use aspen_store::files::disk::Capacity;
use aspen_store::state::disk_space::Probe;

/// Returns a function that measures the disk space of a directory. On a network file system, it blocks until
/// the server answers.
pub(crate) fn probe(dir: &Path) -> Probe {
    let dir = dir.to_owned();
    Box::new(move || capacity(&dir))
}

/// The type of a directory's file system, such as tmpfs, if that file system keeps its files only in memory. Otherwise `None`.
pub(crate) fn volatile_kind(dir: &Path) -> Option<&'static str> {
    // Compare `f_type` with the magic numbers from statfs(2). Its width and sign depend on the platform, so use only its low 32 bits.
    match i128::from(rustix::fs::statfs(dir).ok()?.f_type) & 0xffff_ffff {
        0x0102_1994 => Some("tmpfs"),
        0x8584_58f6 => Some("ramfs"),
        _ => None,
    }
}

fn capacity(dir: &Path) -> io::Result<Capacity> {
    let found = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    // Count only the blocks that are available to unprivileged users, even if the node runs as root. Root cannot use its
    // reserved blocks in a user namespace or on NFS.
    Ok(Capacity { total_bytes: bytes(found.f_blocks), free_bytes: bytes(found.f_bavail) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_of_a_directory_has_a_size_and_an_absent_one_is_an_error() {
        let capacity = probe(Path::new("/"))().unwrap();
        assert!(capacity.total_bytes > 0 && capacity.free_bytes <= capacity.total_bytes, "{capacity:?}");
        assert!(probe(Path::new("/nowhere/at/all"))().is_err());
    }
}
