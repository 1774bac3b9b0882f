//! A client connection that arrives on the peer port, tunneled by `aspen connect`, and is then served by the client port.

use std::net::SocketAddr;

use aspen_model::PublicKey;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;

/// The read half and the write half of a connection, over any transport.
pub type Halves = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

/// A connection that came through `aspen connect`.
pub struct Tunneled {
    /// The byte streams from and to the client.
    pub halves: Halves,
    /// The key of the client.
    pub key: PublicKey,
    /// The address on which the client's `aspen connect` process listens for applications.
    pub listen: SocketAddr,
}
