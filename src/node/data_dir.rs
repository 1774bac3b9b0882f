//! Creates and locks the data directory, and refuses a directory that has unrelated files and no Aspen data.
//!
//! Two processes must never write to the same data directory, and a node must never write into a directory
//! that is used for something else. The functions here block briefly on disk I/O.

mod modes;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aspen_store::files::disk::{self, Disk, EMERGENCY_RESERVE_FILE, LockedFile, RealDisk};
use aspen_store::runtime::threads;
use rustix::fs::{Access, Mode, OFlags};
use rustix::io::Errno;

use super::identity::SECRET_KEY_FILE_NAME;

/// The name of the file to which the node writes its own ticket (its ID, key and addresses) for scripts to
/// read. The name must stay stable.
pub const ENDPOINT_FILE_NAME: &str = "endpoint";

/// The name of the socket by which the commands that a host lends out reach its node. The name must stay
/// stable, because a command may be of a newer build than the running node.
pub(crate) const COMMAND_SOCKET_NAME: &str = "commands.sock";

/// The name of the socket on which a starting node tells those commands what it waits for. It must stay
/// stable.
pub(crate) const WAITING_SOCKET_NAME: &str = "waiting.sock";

const LOCK_FILE_NAME: &str = "lock";

/// The subdirectory of the data directory in which an embedded Hiqlite node keeps its data. The name must
/// stay stable.
pub const HIQLITE_DIR: &str = "hiqlite";

/// The file names that identify a directory as an Aspen data directory. They must stay stable.
const OWN_NAMES: &[&str] = &[
    "metadata.redb",
    "raft-log",
    "state.redb",
    SECRET_KEY_FILE_NAME,
    HIQLITE_DIR,
    "in-memory",
    "admission",
    "admission.moved",
];

/// File names that are ignored when deciding whether a directory is Aspen's or is used for something else.
/// Aspen or a freshly formatted file system creates them, but they do not prove that the directory holds
/// Aspen data.
const NEUTRAL_NAMES: &[&str] = &[
    LOCK_FILE_NAME,
    ENDPOINT_FILE_NAME,
    COMMAND_SOCKET_NAME,
    WAITING_SOCKET_NAME,
    "endpoint.new",
    "in-memory.new",
    "iroh-secret-key.new",
    "quorum-history",
    "quorum-history.new",
    "snapshots",
    "set-aside",
    "admission.new",
    "secret-fingerprint",
    EMERGENCY_RESERVE_FILE,
    "lost+found",
];

/// A data directory that this node has locked. The lock lasts until this value is dropped and all threads of
/// the node have ended.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    _lock: Arc<LockedFile>,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory does not exist.
    #[error("data_dir {} does not exist", path.display())]
    Missing { path: PathBuf },
    /// The path is not a directory.
    #[error("data_dir {} is not a directory. Set data_dir to a directory", path.display())]
    NotADirectory { path: PathBuf },
    /// The directory holds files, but no Aspen data.
    #[error(
        "data_dir {} contains '{found}' and no Aspen data, so it was not touched. Set data_dir to an empty or new directory",
        path.display()
    )]
    Foreign {
        path: PathBuf,
        /// The name of one of the files that were found in it.
        found: String,
    },
    /// Another process has locked the directory.
    #[error(
        "data_dir {} is in use by {}, or give this node its own directory",
        path.display(),
        holder(*pid)
    )]
    InUse {
        path: PathBuf,
        /// The ID of the process that holds the lock, if it is known.
        pid: Option<u32>,
    },
    /// The path is on a read-only file system.
    #[error("cannot write to {}: the file system is read-only. Mount it writable, or move data_dir", path.display())]
    ReadOnly {
        /// The path that could not be written.
        path: PathBuf,
    },
    /// The process lacks permission.
    #[error(
        "cannot use {}: permission denied. The user that runs the node must own data_dir",
        path.display()
    )]
    Denied {
        /// The path to which access was denied.
        path: PathBuf,
    },
    /// The disk is full.
    #[error("cannot write to {}: no space is left. Free disk space or inodes, or move data_dir", path.display())]
    Full {
        /// The path that could not be written.
        path: PathBuf,
    },
    /// The command runs as root, and cannot switch to the user who owns the data directory.
    #[error(
        "data_dir {} belongs to user {uid}, and root cannot switch to that user: {source}. Run this command as that user",
        path.display()
    )]
    CannotSwitchUser {
        path: PathBuf,
        /// The user ID of the directory's owner.
        uid: u32,
        source: io::Error,
    },
    /// The command runs as root on a directory that root owns, but that other users can write to. This is
    /// unsafe, because they could plant links there, which root would follow.
    #[error(
        "data_dir {} belongs to root, but other users can write to it. Run `chmod go-w {}`, then check it for files that others created. If its file system has fixed modes, run this command as another user",
        path.display(), aspen_store::suggest::quoted(path)
    )]
    WritableByOthers { path: PathBuf },
    /// The directory has disappeared while the node was running.
    #[error(
        "data_dir {} was removed, replaced or unmounted while the node was running, so further writes would be lost. Put the directory back before you restart the node. If it is lost and the settings list the members, just start the node, and it joins again. Otherwise run `aspen member remove ID` and `aspen ticket new` on another member, then start this node on an empty directory with `--join TICKET`",
        path.display()
    )]
    Gone { path: PathBuf },
    /// The node that uses this directory last ran with `storage = "memory"`, so the directory has no data to
    /// verify, repair or recover.
    #[error(
        "the node that uses {} was last started with storage = \"memory\", so there is nothing to verify, repair or recover: its keys, log and votes are lost when it exits. If it is still running, `aspen backup FILE` saves its keys",
        path.display()
    )]
    InMemory { path: PathBuf },
    /// Any other I/O error.
    #[error("cannot use {}: {source}", path.display())]
    Io {
        /// The path on which the operation failed.
        path: PathBuf,
        source: io::Error,
    },
}

/// Says who holds the lock of a directory, and how to end that.
fn holder(pid: Option<u32>) -> String {
    match pid {
        Some(pid) if pid == std::process::id() => format!("a node in this process ({pid}). Stop that node"),
        Some(pid) => format!("process {pid}. Stop that process"),
        None => "another process. Stop that process".to_owned(),
    }
}

impl DataDirError {
    pub(super) fn of(path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly { path },
            io::ErrorKind::PermissionDenied => Self::Denied { path },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { path },
            _ => Self::Io { path, source },
        }
    }
}

impl DataDir {
    /// Creates the directory if it is missing, locks it, and makes what it holds private.
    ///
    /// # Errors
    /// [`DataDirError`], if it cannot be created or locked, or holds files but no Aspen data.
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        create(path, |dir| RealDisk.sync_dir(dir))?;
        refuse_foreign(path)?;
        let dir = find(path)?;
        let lock = Arc::new(LockedFile(lock(&dir, path)?));
        modes::make_private(&dir, path);
        // Other threads may keep the log and the state database open after this value is dropped.
        threads::keep_until_ended(lock.clone());
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Runs the checks of [`DataDir::open`] without changing anything. Unlike `open`, it accepts a directory
    /// that another process has locked.
    pub(crate) fn check(path: &Path) -> Result<(), DataDirError> {
        let existing = match find(path) {
            Ok(_) => refuse_foreign(path).map(|()| path)?,
            Err(DataDirError::Missing { .. }) => {
                disk::parent(missing_directories(path).last().unwrap_or(&path))
            }
            Err(error) => return Err(error),
        };
        rustix::fs::access(existing, Access::WRITE_OK | Access::EXEC_OK)
            .map_err(|error| DataDirError::of(path, error.into()))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the node's ticket (its ID, key and addresses) to the file `endpoint`, for scripts to read. The
    /// file is replaced atomically.
    ///
    /// # Errors
    ///
    /// [`DataDirError`], if the file cannot be written.
    pub fn write_endpoint_file(&self, ticket: &str) -> Result<(), DataDirError> {
        write_endpoint_file(&self.path, ticket)
    }
}

/// Detects that the data directory was removed or replaced while the node runs. The check is needed because
/// files that are already open stay writable after their removal, so writes would succeed and then be lost.
#[derive(Clone, Debug)]
pub(super) struct Presence {
    dir: PathBuf,
    file: PathBuf,
    id: (u64, u64),
}

impl Presence {
    /// Records the device and inode of `file_name` in `dir`, which `ensure` later compares against. The node
    /// must never replace that file while it runs.
    pub(super) fn of(dir: &Path, file_name: &str) -> Result<Self, DataDirError> {
        let file = dir.join(file_name);
        let found = fs::symlink_metadata(&file).map_err(|source| DataDirError::of(&file, source))?;
        Ok(Self { dir: dir.to_owned(), file, id: (found.dev(), found.ino()) })
    }

    /// Fails if the data directory is gone: the recorded file is missing, or a different file has its path.
    /// Other I/O errors are ignored, because they do not prove that the directory is gone.
    pub(super) fn ensure(&self) -> Result<(), DataDirError> {
        let is_there = match fs::symlink_metadata(&self.file) {
            Ok(found) => (found.dev(), found.ino()) == self.id,
            Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        };
        if is_there { Ok(()) } else { Err(DataDirError::Gone { path: self.dir.clone() }) }
    }
}

/// Writes this node's ticket into the file `endpoint` in `dir`. The caller must hold the directory's lock.
pub(super) fn write_endpoint_file(dir: &Path, ticket: &str) -> Result<(), DataDirError> {
    let path = dir.join(ENDPOINT_FILE_NAME);
    if fs::read_to_string(&path).is_ok_and(|written| written.trim_end() == ticket) {
        return Ok(());
    }
    let written = disk::replace_file(&RealDisk, &path, format!("{ticket}\n").as_bytes());
    if written.is_err() {
        fs::remove_file(disk::replacement_path(&path)).ok();
    }
    written.map_err(|source| DataDirError::of(&path, source))
}

/// Creates the directory `path` and any missing ancestors. To make them durable, it calls `sync_dir` on the
/// parent of each directory in the path. Otherwise a power cut could lose the data directory, and the
/// acknowledged writes in it. The syncs are repeated at every start until the directory holds a node's data.
fn create(path: &Path, sync_dir: impl Fn(&Path) -> io::Result<()>) -> Result<(), DataDirError> {
    let missing = missing_directories(path);
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {}
        Ok(_) => return Err(DataDirError::NotADirectory { path: path.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound && path.is_symlink() => {
            let reason = "it is a link to a directory that does not exist. Create that directory";
            return Err(DataDirError::of(path, io::Error::other(reason)));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            created.map_err(|source| DataDirError::of(path, source))?;
        }
        Err(source) => return Err(DataDirError::of(path, source)),
    }
    if OWN_NAMES.iter().any(|own| path.join(own).exists()) {
        return Ok(());
    }
    // Sync from the outermost directory inwards, because a directory is lost in a crash if its parent is.
    let named: Vec<&Path> = named_directories(path).filter(|dir| dir.file_name().is_some()).collect();
    for dir in named.into_iter().rev() {
        let parent = disk::parent(dir);
        match sync_dir(parent) {
            // A failed sync is an error only if this call created `dir`. If `dir` already existed, the sync
            // is a precaution: an earlier start may have created it and been killed before syncing. A parent
            // that this process cannot sync suggests that another user created `dir`, so the failure is
            // ignored.
            Err(source) if missing.contains(&dir) => return Err(DataDirError::of(parent, source)),
            _ => {}
        }
    }
    Ok(())
}

/// Returns `path` followed by its ancestors, innermost first. For a relative path, only the ancestors that
/// are written in the path are included.
fn named_directories(path: &Path) -> impl Iterator<Item = &Path> {
    path.ancestors().take_while(|dir| !dir.as_os_str().is_empty())
}

/// Returns `path` and its ancestors, innermost first, up to but excluding the first one that exists.
fn missing_directories(path: &Path) -> Vec<&Path> {
    named_directories(path).take_while(|dir| matches!(dir.try_exists(), Ok(false))).collect()
}

fn refuse_foreign(path: &Path) -> Result<(), DataDirError> {
    let failed = |source| DataDirError::of(path, source);
    let mut foreign = None;
    for entry in fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        if OWN_NAMES.iter().any(|own| name == *own) {
            return Ok(());
        }
        if !NEUTRAL_NAMES.iter().any(|neutral| name == *neutral) {
            foreign = Some(name);
        }
    }
    match foreign {
        Some(name) => {
            Err(DataDirError::Foreign { path: path.to_owned(), found: name.to_string_lossy().into_owned() })
        }
        None => Ok(()),
    }
}

/// Opens a directory that must exist.
pub(super) fn find(path: &Path) -> Result<File, DataDirError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match rustix::fs::open(path, flags, Mode::empty()) {
        Ok(dir) => Ok(dir.into()),
        Err(Errno::NOTDIR) => Err(DataDirError::NotADirectory { path: path.to_owned() }),
        Err(Errno::NOENT) => Err(DataDirError::Missing { path: path.to_owned() }),
        Err(error) => Err(DataDirError::of(path, error.into())),
    }
}

/// Takes an exclusive lock on the data directory's lock file, and writes this process's ID into the file.
/// `dir` is the open directory, and `path` is used only in errors. The kernel releases the lock when the
/// process exits, even if it is killed.
pub(super) fn lock(dir: &File, path: &Path) -> Result<File, DataDirError> {
    let failed = |source| DataDirError::of(&path.join(LOCK_FILE_NAME), source);
    let mut file = open_lock(dir, OFlags::RDWR | OFlags::CREATE).map_err(failed)?;
    file.try_lock().map_err(|error| not_locked(path, &file, error))?;
    // Write the process ID over the old content, and truncate only afterwards. Truncating first would free
    // the file's space, which a full disk might not give back.
    let pid = format!("{}\n", std::process::id());
    match file.write_all(pid.as_bytes()).and_then(|()| file.set_len(pid.len() as u64)) {
        // Ignore a full disk. The lock works without the process ID, which only lets other processes report
        // who holds it.
        Err(full) if full.kind() == io::ErrorKind::StorageFull => Ok(file),
        written => written.map(|()| file).map_err(failed),
    }
}

/// Like [`lock`], but takes a shared lock, and neither creates nor writes the lock file. Returns `None` if
/// there is no lock file, as in a copied data directory on which no node has run.
#[cfg(any(feature = "offline-commands", test))]
pub(super) fn lock_if_there(dir: &File, path: &Path) -> Result<Option<File>, DataDirError> {
    match open_lock(dir, OFlags::RDONLY) {
        // Take a shared lock, because the file is open read-only, and NFS grants an exclusive lock only on a
        // file that is open for writing.
        Ok(file) => match file.try_lock_shared() {
            Ok(()) => Ok(Some(file)),
            Err(error) => Err(not_locked(path, &file, error)),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(DataDirError::of(&path.join(LOCK_FILE_NAME), source)),
    }
}

/// Opens the lock file, which must be a regular file. A symbolic link is refused, because writing the process
/// ID would overwrite the link's target.
fn open_lock(dir: &File, access: OFlags) -> io::Result<File> {
    let strange = || io::Error::other("it is not a regular file. Remove it");
    let is_linked = || {
        rustix::fs::statat(dir, LOCK_FILE_NAME, rustix::fs::AtFlags::SYMLINK_NOFOLLOW)
            .is_ok_and(|stat| stat.st_nlink > 1)
    };
    // With `NONBLOCK`, the call does not hang if the lock file turns out to be a named pipe.
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match rustix::fs::openat(dir, LOCK_FILE_NAME, flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => File::from(file),
        Err(Errno::LOOP) => return Err(strange()),
        // Return a specific error if the inaccessible lock file is a hard link. The usual "permission denied"
        // error advises changing the owner. Following that advice would give the linked file, which belongs
        // to another user, to the node's user.
        Err(Errno::ACCESS) if is_linked() => {
            return Err(io::Error::other("it is a hard link to a file of another user. Remove it"));
        }
        Err(error) => return Err(error.into()),
    };
    if file.metadata()?.is_file() { Ok(file) } else { Err(strange()) }
}

fn not_locked(dir: &Path, file: &File, error: TryLockError) -> DataDirError {
    match error {
        TryLockError::WouldBlock => DataDirError::InUse { path: dir.to_owned(), pid: read_pid(file) },
        TryLockError::Error(source) => DataDirError::of(&dir.join(LOCK_FILE_NAME), source),
    }
}

fn read_pid(file: &File) -> Option<u32> {
    /// The maximum length of the lock file's content: the digits of the largest process ID, plus a line feed.
    const PID_MAX_BYTES: u64 = 11;
    let mut text = String::new();
    file.take(PID_MAX_BYTES).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_directory_is_made_for_its_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let data = DataDir::open(&path).unwrap();
        assert_eq!(fs::metadata(data.path()).unwrap().mode() & 0o777, 0o700);
    }

    #[test]
    fn every_created_directory_is_made_durable_in_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let synced = |path: &Path| {
            let synced = std::cell::RefCell::new(Vec::new());
            create(path, |dir| {
                synced.borrow_mut().push(dir.to_owned());
                // Fails as it would for another user's directory.
                if dir.starts_with(path.parent().unwrap()) {
                    Ok(())
                } else {
                    Err(io::ErrorKind::PermissionDenied.into())
                }
            })
            .unwrap();
            synced.into_inner()
        };
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        let path = dir.path().join("a/b/c");
        let names = [dir.path().to_owned(), dir.path().join("a"), dir.path().join("a/b")];
        let first = synced(&path);
        assert!(first.ends_with(&names) && first[0] == Path::new("/"), "{first:?}");
        assert_eq!(synced(&path), first, "whoever made it may have been killed");
        fs::write(path.join(OWN_NAMES[0]), "").unwrap();
        assert_eq!(synced(&path), Vec::<PathBuf>::new(), "it was durable before there was data");
    }

    #[test]
    fn a_directory_whose_name_may_be_lost_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let error = create(&dir.path().join("a/b"), |_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
        assert!(error.to_string().contains("no space is left"), "{error}");
    }

    #[test]
    fn a_second_process_is_refused_with_the_first_ones_id_until_the_first_one_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let _locked = DataDir::open(dir.path()).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, DataDirError::InUse { pid: Some(pid), .. } if pid == std::process::id()));
        assert!(error.to_string().contains(&std::process::id().to_string()), "{error}");
    }

    #[test]
    fn a_directory_that_is_only_read_is_locked_if_a_node_has_run_there() {
        let dir = tempfile::tempdir().unwrap();
        let open = find(dir.path()).unwrap();
        assert!(lock_if_there(&open, dir.path()).unwrap().is_none());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let held = lock(&open, dir.path()).unwrap();
        let error = lock_if_there(&open, dir.path()).unwrap_err();
        assert!(matches!(error, DataDirError::InUse { .. }), "{error}");
        drop(held);
        let _reading = lock_if_there(&open, dir.path()).unwrap().unwrap();
        assert!(matches!(lock(&open, dir.path()), Err(DataDirError::InUse { .. })));
    }

    #[test]
    fn a_link_or_a_pipe_in_the_place_of_the_lock_is_refused_and_not_followed() {
        let place = tempfile::tempdir().unwrap();
        let other = place.path().join("other");
        fs::write(&other, "precious").unwrap();
        let make: [fn(&Path, &Path); 2] = [
            |other, lock| std::os::unix::fs::symlink(other, lock).unwrap(),
            |_, lock| rustix::fs::mkfifoat(rustix::fs::CWD, lock, Mode::RUSR | Mode::WUSR).unwrap(),
        ];
        for make in make {
            let dir = tempfile::tempdir_in(place.path()).unwrap();
            make(&other, &dir.path().join(LOCK_FILE_NAME));
            let refused = DataDir::open(dir.path()).unwrap_err();
            assert!(refused.to_string().contains("lock: it is not a regular file"), "{refused}");
            let open = find(dir.path()).unwrap();
            assert!(lock_if_there(&open, dir.path()).is_err());
            assert_eq!(fs::read_to_string(&other).unwrap(), "precious");
        }
    }

    #[test]
    fn what_a_killed_process_left_in_the_lock_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(LOCK_FILE_NAME), "1234567890\n").unwrap();
        let _data = DataDir::open(dir.path()).unwrap();
        let text = fs::read_to_string(dir.path().join(LOCK_FILE_NAME)).unwrap();
        assert_eq!(text, format!("{}\n", std::process::id()));
    }

    #[test]
    fn a_foreign_directory_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.tex"), "").unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(error.to_string().contains("thesis.tex"), "{error}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_own_directory_may_hold_other_things_too() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("notes.txt"), "").unwrap();
        fs::write(dir.path().join("metadata.redb"), "").unwrap();
        assert!(DataDir::open(dir.path()).is_ok());
    }

    #[test]
    fn a_new_file_system_is_an_empty_directory() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("lost+found")).unwrap();
        assert!(DataDir::open(dir.path()).is_ok());
    }

    #[test]
    fn a_leftover_fingerprint_of_the_secret_is_not_foreign() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("secret-fingerprint"), "1\n").unwrap();
        assert!(DataDir::open(dir.path()).is_ok());
    }

    #[test]
    fn a_file_in_the_place_of_the_directory_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "").unwrap();
        let error = DataDir::open(&path).unwrap_err();
        assert!(matches!(error, DataDirError::NotADirectory { .. }), "{error}");
    }

    #[test]
    fn disk_errors_are_distinguished() {
        let of = |kind: io::ErrorKind| DataDirError::of(Path::new("/data"), kind.into()).to_string();
        assert!(of(io::ErrorKind::ReadOnlyFilesystem).contains("read-only"));
        assert!(of(io::ErrorKind::PermissionDenied).contains("must own data_dir"));
        assert!(of(io::ErrorKind::StorageFull).contains("no space is left"));
        assert!(of(io::ErrorKind::TimedOut).contains("/data"));
    }

    #[test]
    fn the_endpoint_file_is_replaced_completely() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        for ticket in ["a-long-ticket", "short"] {
            data.write_endpoint_file(ticket).unwrap();
            let text = fs::read_to_string(dir.path().join(ENDPOINT_FILE_NAME)).unwrap();
            assert_eq!(text, format!("{ticket}\n"));
        }
        assert!(!dir.path().join("endpoint.new").exists());
    }
}
