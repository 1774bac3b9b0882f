//! A client's connection that the peer port hands to the client port.

use std::net::SocketAddr;

use aspen_model::PublicKey;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;

/// The two directions of a connection, whatever carries it.
pub type Halves = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

/// A connection that came through `aspen connect`.
pub struct Tunneled {
    /// Its bytes.
    pub halves: Halves,
    /// The key of the client.
    pub key: PublicKey,
    /// The address at which programs reach that client.
    pub listen: SocketAddr,
}
