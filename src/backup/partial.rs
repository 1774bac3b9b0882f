//! A backup file that is being written.
//!
//! # Invariants
//! - A file has its final name only if all of it is on the disk.
//! - An incomplete file is written by one backup alone, which holds a lock on it.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::error::Error;

/// The most attempts to create and lock the partial file of a backup. Several may be needed: one attempt may
/// only remove a stale file, and an attempt fails if another backup to the same path ends at that moment.
const PARTIAL_OPENS_MAX_COUNT: usize = 10;

/// The suffix of a file that is not complete yet.
pub const PARTIAL: &str = ".partial";

/// A backup file that is still being written. Dropping this value removes the file, unless `keep` has renamed
/// it. Only the process that holds the file's lock writes, renames or removes it.
pub struct Partial {
    path: PathBuf,
    file: Option<File>,
}

impl Partial {
    pub fn create(of: &Path) -> Result<Self, Error> {
        let mut name = OsString::from(of);
        name.push(PARTIAL);
        let path = PathBuf::from(name);
        for _ in 0..PARTIAL_OPENS_MAX_COUNT {
            match lock(&path) {
                Ok(Some(file)) => return Ok(Self { path, file: Some(file) }),
                // Try again: a stale file was removed, or another backup has finished and renamed or removed
                // the opened file.
                Ok(None) => {}
                Err(TryLockError::WouldBlock) => break,
                Err(TryLockError::Error(source)) => return Err(Error::OutputFile { path, source }),
            }
        }
        Err(Error::BackupInProgress { path: of.to_owned() })
    }

    pub fn file(&self) -> &File {
        self.file.as_ref().expect("it is open until it is kept")
    }

    pub fn write(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let written = self.file().write_all(chunk);
        written.map_err(|source| Error::OutputFile { path: self.path.clone(), source })
    }

    /// Syncs the file, and renames it to `path`.
    pub fn keep(mut self, path: &Path) -> Result<(), Error> {
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut keep = || -> io::Result<()> {
            self.file().sync_all()?;
            fs::rename(&self.path, path)?;
            // Do not remove the partial file's path on drop. After the rename, another backup may create a
            // file there.
            self.file = None;
            File::open(dir)?.sync_all()
        };
        keep().map_err(|source| Error::OutputFile { path: path.to_owned(), source })
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if self.file.is_some() {
            fs::remove_file(&self.path).ok();
        }
    }
}

/// Removes the incomplete backup file at `path`, unless a running backup holds its lock or the file is empty.
/// The caller must ensure that no later backup will use this path.
pub fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let file = open_existing(path)?;
    // Leave an empty file alone, because a backup may have just created it and not locked it yet.
    if file.metadata()?.len() > 0 && file.try_lock().is_ok() {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Opens an existing file in order to lock it. It refuses a named pipe, whose open would block, and a
/// dangling link, which has nothing to lock.
fn open_existing(path: &Path) -> io::Result<File> {
    if !fs::symlink_metadata(path)?.is_file() && !path.is_file() {
        return Err(io::Error::other("it exists and is not a regular file; remove it"));
    }
    OpenOptions::new().write(true).open(path)
}

/// Creates and locks the file at `path`. Returns `None` if the caller must try again. That happens if another
/// process has renamed or removed the file, or if this call has removed a stale file left by an earlier
/// backup. A stale file is not reused, because other users may be able to read it.
fn lock(path: &Path) -> Result<Option<File>, TryLockError> {
    // Only the owner may read the file, because it has all of the cluster's data.
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let is_new = created.is_ok();
    let opened = match created {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => match open_existing(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            existing => existing,
        },
        created => created,
    };
    let file = opened.map_err(TryLockError::Error)?;
    file.try_lock()?;
    let has_name = || -> io::Result<bool> {
        let locked = file.metadata()?;
        match fs::metadata(path) {
            Ok(named) => Ok((named.dev(), named.ino()) == (locked.dev(), locked.ino())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    };
    if !has_name().map_err(TryLockError::Error)? {
        return Ok(None);
    }
    if !is_new {
        fs::remove_file(path).map_err(TryLockError::Error)?;
    }
    Ok(is_new.then_some(file))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::process::Command;

    use super::*;

    #[test]
    fn backup_to_a_file_that_another_one_writes_is_refused_and_leaves_the_other_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("monday");
        let partial = dir.path().join("monday.partial");
        fs::write(&partial, "of a backup that was killed").unwrap();
        let mut first = Partial::create(&path).unwrap();
        first.write(b"one").unwrap();
        let refused = Partial::create(&path).err().expect("it is refused");
        assert_eq!(refused.to_string(), format!("another backup to {} is in progress", path.display()));
        first.write(b" and two").unwrap();
        assert_eq!(fs::read(&partial).unwrap(), b"one and two");
        first.keep(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"one and two");

        drop(Partial::create(&path).unwrap());
        assert!(!partial.exists() && path.exists(), "only what is not whole is removed");
    }

    #[test]
    fn stale_file_passes_on_neither_its_mode_nor_its_other_names() {
        for link in [fs::hard_link, symlink] {
            let dir = tempfile::tempdir().unwrap();
            let [path, partial, other] =
                ["monday", "monday.partial", "other"].map(|name| dir.path().join(name));
            fs::write(&other, "public").unwrap();
            fs::set_permissions(&other, fs::Permissions::from_mode(0o644)).unwrap();
            link(other.clone(), partial).unwrap();
            let mut backup = Partial::create(&path).unwrap();
            backup.write(b"secret").unwrap();
            backup.keep(&path).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
            assert_eq!(fs::read(&other).unwrap(), b"public");
        }
    }

    #[test]
    fn dangling_link_or_named_pipe_in_the_way_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        symlink(path("nothing"), path("link.partial")).unwrap();
        assert!(Command::new("mkfifo").arg(path("pipe.partial")).status().unwrap().success());
        for name in ["link", "pipe"] {
            let Err(Error::OutputFile { source, .. }) = Partial::create(&path(name)) else {
                panic!("the {name} was not refused as a file");
            };
            assert_eq!(source.to_string(), "it exists and is not a regular file; remove it");
        }
        assert!(!path("nothing").exists());
    }

    #[test]
    fn many_backups_to_one_file_never_mix() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("monday");
        let write = |mark: u8| {
            for _ in 0..100 {
                let Ok(mut partial) = Partial::create(&path) else { continue };
                partial.write(&[mark; 100]).unwrap();
                partial.write(&[mark; 100]).unwrap();
                partial.keep(&path).unwrap();
                let kept = fs::read(&path).unwrap();
                assert!(kept.len() == 200 && kept.iter().all(|byte| *byte == kept[0]), "{kept:?}");
            }
        };
        std::thread::scope(|scope| {
            (0..4).for_each(|mark| drop(scope.spawn(move || write(mark))));
        });
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
