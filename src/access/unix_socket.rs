//! The Unix socket on which a node accepts clients.
//!
//! # Invariants
//! * No client can connect before the file has its group and its mode.
//! * The only files that are removed are a socket on which no process listens, and the node's own.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixSocket, UnixStream};

use crate::listener::BACKLOG_MAX_COUNT;

/// A listening socket. Dropping it removes its file.
#[derive(Debug)]
pub struct SocketFile {
    /// Accepts the clients.
    pub listener: UnixListener,
    path: PathBuf,
    inode: u64,
}

/// Why a socket cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Another kind of file has the path.
    #[error("the path exists and is not a socket; move that file, or set unix_socket to another path")]
    NotASocket,
    /// The socket has a listener.
    #[error("another process listens there; stop it, or set unix_socket to another path")]
    InUse,
    /// No group has this name.
    #[error("/etc/group has no group {0:?}; create it, or set unix_socket_group to its number")]
    UnknownGroup(String),
    /// The system refused the group.
    #[error(
        "its group cannot be set: {0}; add the node's user to unix_socket_group, or set Group= in its systemd unit"
    )]
    Group(io::Error),
    /// The system refused the path.
    #[error("{0}; check that its directory exists, and that the node's user may write there")]
    Io(#[from] io::Error),
}

impl SocketFile {
    /// Creates the socket, in place of one that a killed process has left. `group` is a name or a number.
    ///
    /// # Errors
    /// If the path or the group cannot be used.
    pub async fn listen(path: &Path, mode: u32, group: Option<&str>) -> Result<Self, SocketError> {
        let gid = group.map(group_id).transpose()?;
        remove_stale(path).await?;
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let file = fs::symlink_metadata(path)?;
        // The systemd unit forbids this call, even if it changes nothing.
        if gid.is_some_and(|gid| gid != file.gid()) {
            lchown(path, None, gid).map_err(SocketError::Group)?;
        }
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        Ok(Self { listener: socket.listen(BACKLOG_MAX_COUNT)?, path: path.to_owned(), inode: file.ino() })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            fs::remove_file(&self.path).ok();
        }
    }
}

async fn remove_stale(path: &Path) -> Result<(), SocketError> {
    let Ok(file) = fs::symlink_metadata(path) else { return Ok(()) };
    if !file.file_type().is_socket() {
        return Err(SocketError::NotASocket);
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(fs::remove_file(path)?),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error.into()),
        _ => Err(SocketError::InUse),
    }
}

/// Reads the file itself, because the static programs cannot load the C library's name services.
fn group_id(group: &str) -> Result<u32, SocketError> {
    let by_name = || {
        let groups = fs::read_to_string("/etc/group").ok()?;
        let line = groups.lines().find(|line| line.split(':').next() == Some(group))?;
        line.split(':').nth(2)?.parse().ok()
    };
    group.parse().ok().or_else(by_name).ok_or_else(|| SocketError::UnknownGroup(group.to_owned()))
}
