//! Connects to a node's Unix socket. If permission is denied, the error says who may use the socket.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use tokio::fs;
use tokio::net::UnixStream;

use crate::unreached::DENIED;

/// Pause before the single retry after a "permission denied" error. The error may be temporary, because a
/// starting node sets the socket's group and mode just after creating it.
const DENIAL_RETRY_MS: u64 = 50;

/// The group write bit of a file mode. On a Unix socket, it lets the group's members connect.
const GROUP_WRITE: u32 = 0o020;

pub(super) async fn connect(path: &str) -> io::Result<UnixStream> {
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            tokio::time::sleep(Duration::from_millis(DENIAL_RETRY_MS)).await;
        }
        opened => return opened,
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(io::Error::new(error.kind(), format!("{DENIED}: {}", who_may(path).await)))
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

    #[test]
    fn a_group_is_found_by_its_whole_number() {
        let groups = "root:x:0:\n\nwheel:x:99:990\naspen-clients:x:990:ann,bob\n";
        let names = ["990", "0", "9"].map(|gid| group_name(groups, gid));
        assert_eq!(names, [Some("aspen-clients"), Some("root"), None]);
    }
}
