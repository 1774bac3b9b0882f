//! Resolves host names with the system's resolver. Each lookup runs on its own thread, because it cannot be
//! cancelled.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use tokio::sync::oneshot;

/// A receiver for the result of a host name lookup in progress.
pub type Lookup = oneshot::Receiver<io::Result<Vec<SocketAddr>>>;

/// Starts resolving `host` on a new thread, and returns a receiver for the resulting socket addresses.
///
/// # Errors
///
/// If the thread cannot be started.
pub fn start(host: String, port: u16) -> io::Result<Lookup> {
    let (answer, lookup) = oneshot::channel();
    std::thread::Builder::new().name("aspen-resolve".to_owned()).spawn(move || {
        answer.send((host, port).to_socket_addrs().map(Iterator::collect)).ok();
    })?;
    Ok(lookup)
}
