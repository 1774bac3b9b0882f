//! The node's secret key: where it is found, and how it is made.
//!
//! The key is the node's identity on the network. The node looks for it in the configured file, then among
//! systemd's credentials, then in the data directory, where the first start generates it.
//! `aspen_store::metadata` checks whether the data directory belongs to this key. The secret must never be
//! logged or printed, and never be replaced once it is stored.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use aspen_model::PublicKey;
use aspen_store::files::disk::{self, Disk, RealDisk};
use data_encoding::HEXLOWER;
use iroh::SecretKey;

use crate::secret_file::{self, SecretFileError};

/// The key's name in the data directory, and among systemd's credentials. It must stay stable.
pub const SECRET_KEY_FILE_NAME: &str = "iroh-secret-key";

/// A node's secret key, and the path of the file that holds it.
#[derive(Clone, Debug)]
pub struct Identity {
    secret_key: SecretKey,
    path: PathBuf,
}

/// Why a node's secret key cannot be read or created.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file with a key cannot be used.
    #[error(transparent)]
    SecretFile(#[from] SecretFileError),
    /// The file does not hold a valid key.
    #[error(
        "the secret key file {} does not hold a valid secret key (64 hex digits). Restore it from a backup. A new key from `aspen-node keygen --out FILE` makes this a different node",
        path.display()
    )]
    NotAKey { path: PathBuf },
    /// The file for a new key already exists.
    #[error("{} already exists and was not overwritten. Move it away, or choose another path", path.display())]
    Exists { path: PathBuf },
    /// The directory's file system ignores private permissions, so other users could read a new key.
    #[error(
        "cannot keep a secret key in {}: its file system shows a private file with mode {mode:04o}. Mount it so that only the owner can read files, or create a key on another file system with `aspen-node keygen --out FILE`, and name it in secret_key_file (for `aspen connect`, in --key-file)",
        dir.display()
    )]
    FixedModes {
        dir: PathBuf,
        /// The permissions that the file got.
        mode: u32,
    },
    /// A new key cannot be written.
    #[error("cannot write the secret key file {}: {source}. Check the directory, its owner and free space", path.display())]
    Write {
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl Identity {
    /// Reads the node's secret key from `secret_key_file`, or else from systemd's credentials, or else from
    /// the data directory. If there is none, generates one in the data directory. The caller must hold that
    /// directory's lock.
    ///
    /// # Errors
    ///
    /// [`IdentityError`] if the key file is unusable or holds no valid key, or if a new key cannot be
    /// written.
    pub fn resolve(
        data_dir: &Path,
        secret_key_file: Option<&Path>,
        credentials_dir: Option<&Path>,
    ) -> Result<Self, IdentityError> {
        match Self::find(data_dir, secret_key_file, credentials_dir)? {
            Some(identity) => Ok(identity),
            None => Self::generate_in(data_dir),
        }
    }

    /// Like [`Identity::resolve`], but returns `None` instead of making a key.
    pub fn find(
        data_dir: &Path,
        secret_key_file: Option<&Path>,
        credentials_dir: Option<&Path>,
    ) -> Result<Option<Self>, IdentityError> {
        if let Some(configured) = Self::configured(secret_key_file, credentials_dir)? {
            return Ok(Some(configured));
        }
        // Pass the data directory as the credentials directory, because the permission check allows group
        // access to files in a credentials directory. The key file needs this exception on Kubernetes, which
        // grants a pod's `fsGroup` access at each mount.
        match Self::read(data_dir.join(SECRET_KEY_FILE_NAME), Some(data_dir)) {
            Err(IdentityError::SecretFile(SecretFileError::Read { source, .. }))
                if source.kind() == io::ErrorKind::NotFound =>
            {
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    /// Like [`Identity::find`], but looks only in `secret_key_file` and among systemd's credentials, and not
    /// in the data directory.
    pub fn configured(
        secret_key_file: Option<&Path>,
        credentials_dir: Option<&Path>,
    ) -> Result<Option<Self>, IdentityError> {
        let credential = credentials_dir.map(|dir| dir.join(SECRET_KEY_FILE_NAME));
        let path = secret_key_file.map(Path::to_owned).or(credential.filter(|path| path.exists()));
        path.map(|path| Self::read(path, credentials_dir)).transpose()
    }

    fn read(path: PathBuf, credentials_dir: Option<&Path>) -> Result<Self, IdentityError> {
        let secret = secret_file::read(&path, credentials_dir)?;
        match secret.to_key() {
            Some(secret_key) => Ok(Self { secret_key, path }),
            None => Err(IdentityError::NotAKey { path }),
        }
    }

    /// Generates a secret key file in `dir`, and reads it back to check its permissions. If the file system
    /// exposes the file to other users, the file is removed and an error is returned. Without the check, only
    /// the node's next start would fail.
    fn generate_in(dir: &Path) -> Result<Self, IdentityError> {
        let new = Self::generate(dir.join(SECRET_KEY_FILE_NAME))?;
        match Self::read(new.path, Some(dir)) {
            Err(IdentityError::SecretFile(SecretFileError::Exposed { path, mode })) => {
                fs::remove_file(path).ok();
                Err(IdentityError::FixedModes { dir: dir.to_owned(), mode })
            }
            read => read,
        }
    }

    fn generate(path: PathBuf) -> Result<Self, IdentityError> {
        let secret_key = SecretKey::generate();
        write_new(&path, &secret_key)?;
        Ok(Self { secret_key, path })
    }

    /// Returns the secret key, with which the iroh endpoint authenticates this node.
    pub fn secret_key(&self) -> &SecretKey {
        &self.secret_key
    }

    /// The public key, by which others identify the node.
    pub fn public_key(&self) -> PublicKey {
        PublicKey(*self.secret_key.public().as_bytes())
    }

    /// The file that holds the key.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Generates a secret key, writes it to the new file `out`, and returns the public key.
///
/// # Errors
///
/// [`IdentityError`] if `out` already exists or cannot be written.
pub fn keygen(out: &Path) -> Result<PublicKey, IdentityError> {
    Identity::generate(out.to_owned()).map(|identity| identity.public_key())
}

/// Writes the key atomically, so that a crash cannot leave a file that looks like a corrupt key.
fn write_new(path: &Path, secret_key: &SecretKey) -> Result<(), IdentityError> {
    let failed = |source: io::Error| match source.kind() {
        io::ErrorKind::AlreadyExists => IdentityError::Exists { path: path.to_owned() },
        _ => IdentityError::Write { path: path.to_owned(), source },
    };
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".new");
    let unfinished = PathBuf::from(unfinished);
    disk::remove_if_there(&RealDisk, &unfinished).map_err(failed)?;
    let written = write_private(&unfinished, secret_key).and_then(|()| rename_new(&unfinished, path));
    disk::remove_if_there(&RealDisk, &unfinished).map_err(failed)?;
    written.map_err(failed)?;
    RealDisk.sync_dir(disk::parent(path)).map_err(failed)
}

/// Gives the file `from` the name `to`, and fails if `to` already exists. It creates a hard link, which makes
/// that check atomic, and leaves `from` for the caller to remove. Many network file systems lack hard links,
/// so there it checks first and then renames.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    if fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    match fs::symlink_metadata(to) {
        Ok(_) => Err(io::ErrorKind::AlreadyExists.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(from, to),
        Err(error) => Err(error),
    }
}

fn write_private(path: &Path, secret_key: &SecretKey) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{}", HEXLOWER.encode(&secret_key.to_bytes()))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    #[test]
    fn a_first_start_makes_a_private_key_and_later_ones_find_it() {
        let dir = tempfile::tempdir().unwrap();
        let first = Identity::resolve(dir.path(), None, None).unwrap();
        assert_eq!(fs::metadata(first.path()).unwrap().mode() & 0o7777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing unfinished is left");
        let second = Identity::resolve(dir.path(), None, None).unwrap();
        assert_eq!(first.public_key(), second.public_key());
    }

    #[test]
    fn what_a_crash_left_unfinished_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("iroh-secret-key.new"), "").unwrap();
        assert!(Identity::resolve(dir.path(), None, None).is_ok());
    }

    #[test]
    fn a_configured_file_wins_over_a_credential_and_that_over_the_data_directory() {
        let [data, credentials, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let in_data = Identity::resolve(data.path(), None, None).unwrap().public_key();
        let resolve = |file: Option<&Path>| {
            Identity::resolve(data.path(), file, Some(credentials.path())).unwrap().public_key()
        };
        assert_eq!(resolve(None), in_data, "an empty credentials directory is passed over");
        let credential = keygen(&credentials.path().join(SECRET_KEY_FILE_NAME)).unwrap();
        assert_eq!(resolve(None), credential);
        let file = other.path().join("key");
        let configured = keygen(&file).unwrap();
        assert_eq!(resolve(Some(&file)), configured);
    }

    #[test]
    fn a_key_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("key");
        keygen(&out).unwrap();
        let before = fs::read(&out).unwrap();
        let error = keygen(&out).unwrap_err();
        assert!(matches!(error, IdentityError::Exists { .. }), "{error}");
        assert_eq!(fs::read(&out).unwrap(), before);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn files_that_hold_no_key_stop_the_node_and_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(SECRET_KEY_FILE_NAME);
        for text in ["", "garbage\n", &"0".repeat(63), &"0".repeat(66)] {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            let error = Identity::resolve(dir.path(), None, None).unwrap_err();
            assert!(error.to_string().contains(&path.display().to_string()), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn the_group_may_have_access_only_to_the_key_of_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(SECRET_KEY_FILE_NAME);
        let key = keygen(&path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o660)).unwrap();
        assert_eq!(Identity::resolve(dir.path(), None, None).unwrap().public_key(), key);
        assert!(Identity::resolve(dir.path(), Some(&path), None).is_err());
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(SECRET_KEY_FILE_NAME);
        keygen(&path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let error = Identity::resolve(dir.path(), None, None).unwrap_err();
        assert!(error.to_string().contains("0644"), "{error}");
    }

    #[test]
    fn the_secret_is_never_shown() {
        let dir = tempfile::tempdir().unwrap();
        let identity = Identity::resolve(dir.path(), None, None).unwrap();
        let secret = fs::read_to_string(identity.path()).unwrap();
        assert!(!format!("{identity:?}").contains(secret.trim()));
    }

    #[test]
    fn a_directory_that_is_missing_is_named() {
        let error = keygen(Path::new("/nonexistent/key")).unwrap_err();
        assert!(error.to_string().contains("/nonexistent/key"), "{error}");
    }
}
