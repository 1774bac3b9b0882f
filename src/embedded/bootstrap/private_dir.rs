//! A temporary directory for nodes that the program has given none.

use std::fs::{self, Permissions};
use std::io::ErrorKind::DirectoryNotEmpty;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use super::error::{Error, ErrorKind};

/// The most attempts to remove a directory in which nodes still run. A stopping node creates only a few
/// files.
const REMOVAL_ATTEMPTS_COUNT: usize = 100;

/// A temporary directory that only this user may enter. Each node in it holds a reference until it has ended,
/// and the last reference removes the directory.
#[derive(Debug)]
pub(crate) struct PrivateDir(TempDir);

/// Removes a [`PrivateDir`] when it is dropped, without waiting for the nodes in it. The process may exit
/// before they have stopped, as it does after its last test.
#[derive(Debug)]
pub(crate) struct RemoveOnDrop(pub(crate) Arc<PrivateDir>);

impl PrivateDir {
    pub(crate) fn create() -> Result<Arc<Self>, Error> {
        let created =
            tempfile::Builder::new().prefix("aspen-").permissions(Permissions::from_mode(0o700)).tempdir();
        let failed = |error| {
            let message =
                format!("cannot create a temporary directory: {error}. Set TMPDIR to a writable one");
            Error::new(ErrorKind::Failed, message)
        };
        Ok(Arc::new(Self(created.map_err(failed)?)))
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl RemoveOnDrop {
    pub(crate) fn remove(&self) {
        // An attempt fails if a stopping node has created a file meanwhile. The node can create none in a
        // directory that is gone, so the attempts make progress.
        for _ in 0..REMOVAL_ATTEMPTS_COUNT {
            if !fs::remove_dir_all(self.0.path()).is_err_and(|error| error.kind() == DirectoryNotEmpty) {
                return;
            }
        }
    }
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        self.remove();
    }
}
