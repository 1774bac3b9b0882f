//! The socket on which a node or `aspen connect` accepts clients.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket};

/// Connections that may wait to be accepted. The default of 128 overflows when the clients of a dead member all arrive at
/// once, and each dropped one waits a second before it tries again.
const BACKLOG_MAX_COUNT: u32 = 4_096;

/// Opens a socket for clients.
///
/// # Errors
/// If the address cannot be used.
pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG_MAX_COUNT)
}
