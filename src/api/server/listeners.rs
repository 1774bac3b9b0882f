//! The sockets on which clients connect.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use aspen_access::unix_socket::SocketFile;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::mpsc;

/// A socket on which the node listens for clients.
pub enum ClientListener {
    /// A TCP socket that has TLS if the node has a certificate.
    Tcp(TcpListener),
    /// A TCP socket that never has TLS.
    PlainTcp(TcpListener),
    /// A Unix socket without TLS. The permissions of its file decide who may connect.
    Unix(SocketFile),
    /// The Unix socket of the commands that a host lends out. Only the node's user and root may connect.
    Private(SocketFile),
    /// The connections in memory that the program which embeds the node opens.
    InProcess(mpsc::Receiver<DuplexStream>),
}

/// A newly accepted connection. The variant says which kind of listener accepted it.
pub(super) enum Accepted {
    Tcp(TcpStream),
    PlainTcp(TcpStream),
    Unix(UnixStream),
    Private(UnixStream),
    InProcess(DuplexStream),
}

impl ClientListener {
    /// Returns the stream of accepted connections. Each comes with the address under which the
    /// connection limits count it: the client's address, or the loopback address if it has none.
    pub(super) fn incoming(self) -> BoxStream<'static, io::Result<(Accepted, SocketAddr)>> {
        let this_machine = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        stream::unfold(self, move |mut listener| async move {
            let accepted = match &mut listener {
                Self::Tcp(tcp) => tcp.accept().await.map(|(new, addr)| (Accepted::Tcp(new), addr)),
                Self::PlainTcp(tcp) => tcp.accept().await.map(|(new, addr)| (Accepted::PlainTcp(new), addr)),
                Self::Unix(file) => file.accept().await.map(|new| (Accepted::Unix(new), this_machine)),
                Self::Private(file) => file.accept().await.map(|new| (Accepted::Private(new), this_machine)),
                Self::InProcess(opened) => Ok((Accepted::InProcess(opened.recv().await?), this_machine)),
            };
            Some((accepted, listener))
        })
        .boxed()
    }
}
