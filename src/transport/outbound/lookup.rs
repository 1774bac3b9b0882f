//! Asks the system's resolver for a name, on a thread of its own, because a lookup cannot be cancelled.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use tokio::sync::oneshot;

use crate::address_book::host_names::HostName;

pub(crate) type Lookup = oneshot::Receiver<io::Result<Vec<SocketAddr>>>;

pub(crate) fn start(HostName { host, port }: HostName) -> io::Result<Lookup> {
    let (answer, lookup) = oneshot::channel();
    std::thread::Builder::new().name("aspen-resolve".to_owned()).spawn(move || {
        answer.send((host, port).to_socket_addrs().map(Iterator::collect)).ok();
    })?;
    Ok(lookup)
}
