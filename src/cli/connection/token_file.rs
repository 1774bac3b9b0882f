//! The file of a token that is being replaced. The new token waits beside it, in a pending file whose name
//! says which client of which cluster it is for:
//!
//! ```text
//! app/token
//! app/token.app.7ab6271e-ca92-46c2-865a-39464a5ce2dd.new
//! ```
//!
//! # Invariants
//!
//! A pending file is complete and durable from the moment it has its name.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{self, Path, PathBuf};

use aspen_client::ClientError;
use aspen_model::{ClusterId, code};
use tempfile::NamedTempFile;

pub(crate) struct TokenFile {
    pub path: PathBuf,
    pub pending: PathBuf,
    /// The directory of both files. Its lock keeps a second rotation out.
    directory: File,
}

impl TokenFile {
    /// Creates the file's directory if it is missing, and locks it.
    pub fn open(path: &Path, client: &str, cluster_id: Option<ClusterId>) -> io::Result<Self> {
        // Replace the target of a symbolic link, because a program may read that target.
        let path = path.canonicalize().or_else(|_| path::absolute(path))?;
        let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let directory = File::open(directory)?;
        // Other errors mean that the file system cannot lock a directory.
        if let Err(TryLockError::WouldBlock) = directory.try_lock() {
            return Err(io::Error::other("another rotation is using that directory"));
        }
        let cluster_id = cluster_id.map(|id| id.to_string()).unwrap_or_default();
        let pending = path.with_added_extension(format!("{}.{cluster_id}.new", client.replace('/', "%")));
        Ok(Self { path, pending, directory })
    }

    /// Whether the token file was already there when the pending file was made. If it was copied here later,
    /// it may hold the successor of the pending token.
    pub fn predates_pending(&self) -> bool {
        let modified = |path: &Path| path.metadata().and_then(|metadata| metadata.modified());
        matches!((modified(&self.path), modified(&self.pending)), (Ok(old), Ok(pending)) if old <= pending)
    }

    /// Writes the pending file, with the owner and the mode of the file that it will replace. An earlier
    /// pending file is overwritten.
    pub fn save_pending(&self, token: &str) -> io::Result<()> {
        let mut draft = NamedTempFile::new_in(self.path.parent().expect("the file is in a directory"))?;
        draft.write_all(format!("{token}\n").as_bytes())?;
        if let Ok(old) = self.path.metadata() {
            fchown(draft.as_file(), Some(old.uid()), Some(old.gid()))?;
            draft.as_file().set_permissions(old.permissions())?;
        }
        draft.as_file().sync_all()?;
        draft.persist(&self.pending)?;
        self.directory.sync_all()
    }

    /// Replaces the old token with the pending one.
    pub fn commit(&self) -> io::Result<()> {
        fs::rename(&self.pending, &self.path)?;
        self.directory.sync_all()
    }
}

/// Finds a pending file beside the token file `path`, and returns it with its client's name.
pub(crate) fn find_pending(path: &Path) -> Option<(PathBuf, String)> {
    let path = path.canonicalize().ok()?;
    let start = format!("{}.", path.file_name()?.to_str()?);
    path.parent()?.read_dir().ok()?.flatten().find_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let (client, cluster_id) = name.strip_prefix(&start)?.strip_suffix(".new")?.rsplit_once('.')?;
        cluster_id.parse::<ClusterId>().is_ok().then(|| (entry.path(), client.to_owned()))
    })
}

/// Whether the cluster does not accept the token or the login of the request.
pub(crate) fn refuses_credentials(error: &ClientError) -> bool {
    matches!(error.code(), code::UNAUTHORIZED | code::UNAUTHENTICATED | code::NOT_ADMITTED)
}
