//! Working in a stopped node's data directory with the rights of its owner.
//!
//! Root runs `verify`, `repair` and `recover` on a directory that the node can write to. Whoever has taken the node over
//! can leave links there, symbolic and hard ones, and swap them at any moment; root would read, empty or give away
//! what they lead to. So root becomes the owner before it touches anything in the directory.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::data_dir::{DataDirError, find};

/// Makes a directory the working directory of this process, and gives up root's rights for those of the directory's
/// owner. The path may lead through directories that the owner may not enter, such as `/var/lib/private`: what is in
/// the directory has relative paths from now on.
///
/// Only the calling thread, and those that it starts later, change their user. It must be called before there are
/// others.
///
/// # Errors
/// [`DataDirError`], where there is no such directory, or its owner cannot be become.
pub(crate) fn enter(path: &Path) -> Result<File, DataDirError> {
    let dir = find(path)?;
    let failed = |source: io::Error| DataDirError::of(path, source);
    rustix::process::fchdir(&dir).map_err(|error| failed(error.into()))?;
    let found = dir.metadata().map_err(failed)?;
    if !rustix::process::geteuid().is_root() {
        return Ok(dir);
    }
    if found.uid() != 0 {
        become_user(found.uid(), found.gid()).map_err(|source| DataDirError::NotAsOwner {
            path: path.to_owned(),
            uid: found.uid(),
            source,
        })?;
    } else if found.mode() & WRITABLE_BY_ALL != 0
        || (found.gid() != 0 && found.mode() & WRITABLE_BY_GROUP != 0)
    {
        return Err(DataDirError::OpenToAll { path: path.to_owned() });
    }
    Ok(dir)
}

/// The right of everybody to write, in a file's mode.
const WRITABLE_BY_ALL: u32 = 0o002;

/// The right of the file's group to write.
const WRITABLE_BY_GROUP: u32 = 0o020;

/// Gives up root's rights for good.
#[cfg(target_os = "linux")]
fn become_user(uid: u32, gid: u32) -> io::Result<()> {
    use rustix::process::{Gid, Uid};
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_gid(Gid::from_raw(gid))?;
    rustix::thread::set_thread_uid(Uid::from_raw(uid))?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn become_user(_uid: u32, _gid: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
