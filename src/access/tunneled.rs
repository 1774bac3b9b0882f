//! A client connection that `aspen connect` tunnels to the node's peer port. The node serves it like a
//! connection to its client port.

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
    /// The client's public key.
    pub key: PublicKey,
    /// The address on which the client's `aspen connect` process listens for applications.
    pub listen: SocketAddr,
}
