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

use crate::error::CliError;

/// How often the partial file of a backup is opened. Each attempt but the last can fail because another
/// backup to the same file ended at that moment.
const PARTIAL_OPENS_MAX_COUNT: usize = 10;

/// Behind the name of a file that is not whole yet.
pub(super) const PARTIAL: &str = ".partial";

/// A file that is not complete yet. It is removed unless it is kept. Whoever holds the lock on the file that has
/// the name is the only one who writes to it, renames it or removes it.
pub(super) struct Partial {
    path: PathBuf,
    file: Option<File>,
}

impl Partial {
    pub(super) fn create(of: &Path) -> Result<Self, CliError> {
        let mut name = OsString::from(of);
        name.push(PARTIAL);
        let path = PathBuf::from(name);
        for _ in 0..PARTIAL_OPENS_MAX_COUNT {
            match lock(&path) {
                Ok(Some(file)) => return Ok(Self { path, file: Some(file) }),
                // Another backup has ended in between, and took the name from the file that was opened.
                Ok(None) => {}
                Err(TryLockError::WouldBlock) => break,
                Err(TryLockError::Error(source)) => return Err(CliError::OutputFile { path, source }),
            }
        }
        Err(CliError::BackupUnderWay { path: of.to_owned() })
    }

    pub(super) fn write(&mut self, piece: &[u8]) -> Result<(), CliError> {
        let written = self.file.as_mut().expect("it is open until it is kept").write_all(piece);
        written.map_err(|source| CliError::OutputFile { path: self.path.clone(), source })
    }

    /// Gives it its name, once it is on the disk.
    pub(super) fn keep(mut self, path: &Path) -> Result<(), CliError> {
        let file = self.file.take().expect("it is open until it is kept");
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let keep = || -> io::Result<()> {
            file.sync_all()?;
            fs::rename(&self.path, path)?;
            File::open(dir)?.sync_all()
        };
        keep().map_err(|source| {
            fs::remove_file(&self.path).ok();
            CliError::OutputFile { path: path.to_owned(), source }
        })
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if self.file.is_some() {
            fs::remove_file(&self.path).ok();
        }
    }
}

/// Removes an incomplete file unless a backup is writing it. Its name must be one that no later backup uses.
pub(super) fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    // An empty file may belong to a backup that is about to lock it.
    if file.metadata()?.len() > 0 && file.try_lock().is_ok() {
        fs::remove_file(path)?;
    }
    Ok(())
}

/// Opens a file, empties it once it is locked, and gives it if it has the name still.
fn lock(path: &Path) -> Result<Option<File>, TryLockError> {
    // For its owner alone: all that the cluster holds is in it.
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open(path);
    let file = file.map_err(TryLockError::Error)?;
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
    file.set_len(0).map_err(TryLockError::Error)?;
    Ok(Some(file))
}

#[cfg(test)]
mod tests {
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
