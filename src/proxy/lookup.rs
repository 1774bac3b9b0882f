//! Asks the system's resolver for a name, on a thread of its own, because a lookup cannot be cancelled.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

use tokio::sync::oneshot;

/// The answer of a lookup in progress.
pub type Lookup = oneshot::Receiver<io::Result<Vec<SocketAddr>>>;

/// Starts a lookup.
///
/// # Errors
/// If no thread can be started.
pub fn start(host: String, port: u16) -> io::Result<Lookup> {
    let (answer, lookup) = oneshot::channel();
    std::thread::Builder::new().name("aspen-resolve".to_owned()).spawn(move || {
        answer.send((host, port).to_socket_addrs().map(Iterator::collect)).ok();
    })?;
    Ok(lookup)
}
