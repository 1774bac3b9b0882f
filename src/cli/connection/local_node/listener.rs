//! Decides whether a listener on this machine may get the local node's token without TLS. While the node is
//! stopped, any user can listen at its port.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use aspen_access::peer_uid::{self, SocketOwner};
use aspen_client::listener_check::{ListenerCheck, OwnerLookup};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connection::local_node::LocalNode;

pub(crate) const CHECK: ListenerCheck = ListenerCheck { owner_of, is_trusted };

/// The data directory of `aspen.service`.
const UNIT_DATA_DIR: &str = "/var/lib/aspen";

/// The runtime directory of `aspen.service`, which belongs to the node's user while the unit runs.
const UNIT_RUNTIME_DIR: &str = "/run/aspen";

/// The user `nobody`. If systemd maps the IDs of a dynamic user's data directory, this one owns it outside
/// the unit.
const NOBODY: u32 = 65_534;

/// How long the listener may take to accept a connection. It is as long as connecting may take.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The other end of a connection has no owner until the listener has accepted it, so the lookup waits.
fn owner_of(stream: &TcpStream) -> OwnerLookup {
    let owner = SocketOwner::of(stream);
    let unaccepted = |_| io::Error::new(ErrorKind::TimedOut, "it has not accepted the connection");
    Box::pin(async move {
        let owner = owner?;
        timeout(ACCEPT_TIMEOUT, owner.user()).await.map_err(unaccepted)?
    })
}

/// Trusts root, the owner of the node's data directory, and this command's own user, who has the token
/// anyway. The owner is read for each connection, because a dynamic user can change at a restart.
fn is_trusted(user: u32) -> bool {
    let owns = |dir: &Path| dir.is_absolute() && dir.metadata().is_ok_and(|found| found.uid() == user);
    let owns_data_dir = || LocalNode::find().is_ok_and(|node| node.data_dir.as_deref().is_some_and(owns));
    if peer_uid::is_operator(user) {
        true
    } else if LocalNode::is_of_unit() {
        owns(Path::new(UNIT_RUNTIME_DIR))
            || user != NOBODY && (owns(Path::new(UNIT_DATA_DIR)) || owns_data_dir())
    } else {
        owns_data_dir()
    }
}
