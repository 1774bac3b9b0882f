//! A temporary directory for nodes that the program has given none.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use super::error::{Error, ErrorKind};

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

    pub(crate) fn remove_on_drop(self: Arc<Self>) -> RemoveOnDrop {
        RemoveOnDrop(self)
    }
}

impl RemoveOnDrop {
    pub(crate) fn remove(&self) {
        // A stopping node can create a file meanwhile. The last reference then removes the rest.
        fs::remove_dir_all(self.0.path()).ok();
    }
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        self.remove();
    }
}
