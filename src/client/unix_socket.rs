//! Connects to a node's Unix socket. If permission is denied, the error says who may use the socket.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::fs;
use tokio::net::UnixStream;

use crate::system::{DirectoryAlias, is_socket_path};
use crate::unreached::Denial;

/// Pause before the single retry after a "permission denied" error. The error may be temporary, because a
/// starting node sets the socket's group and mode just after creating it.
const DENIAL_RETRY_MS: u64 = 50;

/// The group write bit of a file mode. On a Unix socket, it lets the group's members connect.
const GROUP_WRITE: u32 = 0o020;

/// A path to a socket file that fits into a socket's address, which holds about 100 bytes.
pub struct ShortPath {
    /// The path, which is valid as long as this value lives.
    pub path: PathBuf,
    _directory: Option<DirectoryAlias>,
}

impl ShortPath {
    /// Returns `path` if it fits. Otherwise it gives the directory a short name.
    ///
    /// # Errors
    /// If the directory cannot be opened.
    pub fn of(path: &Path) -> io::Result<Self> {
        let too_long = path.parent().zip(path.file_name()).filter(|_| !is_socket_path(path));
        let Some((directory, name)) = too_long else {
            return Ok(Self { path: path.to_owned(), _directory: None });
        };
        let directory = DirectoryAlias::of(directory)?;
        let path = directory.join(name.as_ref());
        Ok(Self { path, _directory: Some(directory) })
    }
}

async fn connect_once(path: &str) -> io::Result<UnixStream> {
    let short = ShortPath::of(Path::new(path))?;
    UnixStream::connect(&short.path).await
}

pub(super) async fn connect(path: &str) -> io::Result<UnixStream> {
    match connect_once(path).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            tokio::time::sleep(Duration::from_millis(DENIAL_RETRY_MS)).await;
        }
        opened => return opened,
    }
    match connect_once(path).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(io::Error::new(error.kind(), Denial(who_may(path).await)))
        }
        opened => opened,
    }
}

async fn who_may(path: &str) -> String {
    let Ok(file) = fs::metadata(path).await else { return "its directory cannot be entered".to_owned() };
    if file.mode() & GROUP_WRITE == 0 {
        return format!("only its owner, uid {}, may", file.uid());
    }
    // Look up the group's name in `/etc/group` directly, because a static binary cannot load the C library's
    // name services.
    let groups = fs::read_to_string("/etc/group").await.unwrap_or_default();
    let gid = file.gid().to_string();
    format!("it is for the group {}", group_name(&groups, &gid).unwrap_or(&gid))
}

fn group_name<'a>(groups: &'a str, gid: &str) -> Option<&'a str> {
    groups.lines().find(|line| line.split(':').nth(2) == Some(gid))?.split(':').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_is_reached_at_a_path_of_any_length() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("long".repeat(40));
        std::fs::create_dir(&directory).unwrap();
        let path = directory.join("socket");
        let short = ShortPath::of(&path).unwrap();
        let _listener = tokio::net::UnixListener::bind(&short.path).unwrap();
        drop(short);
        assert!(path.exists());
        connect(path.to_str().unwrap()).await.unwrap();
    }

    #[test]
    fn a_group_is_found_by_its_whole_number() {
        let groups = "root:x:0:\n\nwheel:x:99:990\naspen-clients:x:990:ann,bob\n";
        let names = ["990", "0", "9"].map(|gid| group_name(groups, gid));
        assert_eq!(names, [Some("aspen-clients"), Some("root"), None]);
    }
}
