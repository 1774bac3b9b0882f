//! The UDP socket of a key scan.
//!
//! noq's own socket lets the kernel join 64 datagrams (GRO), so each of its endpoints allocates a receive
//! buffer of 3 MB. A node runs many scans at once, and their freed buffers would stay in its heap. This
//! socket receives single datagrams, for which 47 kB are enough.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use noq::udp::{RecvMeta, Transmit};
use noq::{AsyncUdpSocket, Endpoint, EndpointConfig, TokioRuntime, UdpSender};
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;

/// Binds a QUIC endpoint that can only dial.
pub(super) async fn bind(addr: SocketAddr) -> io::Result<Endpoint> {
    let socket = Box::new(PlainSocket(Arc::new(UdpSocket::bind(addr).await?)));
    Endpoint::new_with_abstract_socket(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))
}

#[derive(Clone, Debug)]
struct PlainSocket(Arc<UdpSocket>);

impl AsyncUdpSocket for PlainSocket {
    fn create_sender(&self) -> Pin<Box<dyn UdpSender>> {
        Box::pin(self.clone())
    }

    fn poll_recv(
        &mut self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut datagram = ReadBuf::new(&mut buffers[0]);
        let meta = &mut metas[0];
        meta.addr = ready!(self.0.poll_recv_from(context, &mut datagram))?;
        meta.len = datagram.filled().len();
        meta.stride = meta.len;
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl UdpSender for PlainSocket {
    fn poll_send(
        self: Pin<&mut Self>,
        transmit: &Transmit<'_>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        // As with noq's own socket, a datagram that cannot be sent counts as lost, and QUIC repeats it.
        self.0.poll_send_to(context, transmit.contents, transmit.destination).map(|_| Ok(()))
    }
}
