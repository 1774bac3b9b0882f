//! A peer's stand-in at the loopback relay: a client of that relay, under the peer's key, without a socket.
//!
//! The relay's library keeps the client's side of its encoding private, so this file reads and writes the
//! frames:
//!
//! ```text
//! datagram   type  key (32 bytes)  ECN  contents
//! batch      type  key (32 bytes)  ECN  segment size (2 bytes, big-endian)  contents
//! ping       type  8 bytes, which the pong repeats
//! ```
//!
//! Congestion marks are not passed on, because relays are reached over TCP.

use std::num::NonZeroU16;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes};
use futures::{Sink, Stream};
use iroh::EndpointId;
use iroh_relay::KeyCache;
use iroh_relay::http::ProtocolVersion;
use iroh_relay::protos::common::FrameType;
use iroh_relay::protos::relay::Datagrams;
use iroh_relay::protos::streams::StreamError;
use iroh_relay::server::client::Config;
use iroh_relay::server::streams::RelayedStream;
use iroh_relay::server::{Metrics, OnDisconnectGuard, RelayService};
use tokio::sync::mpsc;

/// The maximum number of frames from one remote peer that may wait for delivery to the loopback relay.
/// Further frames are dropped.
const QUEUE_MAX_COUNT: usize = 256;

/// Size of a datagram frame's header after the type byte: the key and the ECN byte.
const HEADER_BYTES: usize = EndpointId::LENGTH + 1;

/// An in-process client of the loopback relay that represents one remote peer. Dropping it disconnects it
/// from that relay.
pub(super) struct StandIn(mpsc::Sender<Bytes>);

impl StandIn {
    /// Registers an in-process client with the loopback relay `service`, under the key of `peer`. `send` is
    /// called with the datagrams that iroh addresses to that peer.
    pub(super) fn register(
        service: &RelayService,
        metrics: Arc<Metrics>,
        peer: EndpointId,
        send: impl Fn(Datagrams) + Send + 'static,
    ) -> Self {
        let (queue, queued) = mpsc::channel(QUEUE_MAX_COUNT);
        let frames = Frames { queued, queue: queue.downgrade(), send: Box::new(send) };
        let stream = RelayedStream::new(frames, KeyCache::new(1));
        let config = Config::new(OnDisconnectGuard::empty(peer), stream, ProtocolVersion::V2);
        service.clients().register(config, metrics);
        Self(queue)
    }

    /// Passes the peer's datagrams to the endpoint `to`, or drops them if the queue is full.
    pub(super) fn deliver(&self, to: EndpointId, datagrams: &Datagrams) {
        // Skip empty datagrams, because the loopback relay would disconnect iroh if it had to deliver one.
        if !datagrams.contents.is_empty() {
            self.0.try_send(encode(to, datagrams)).ok();
        }
    }

    /// Whether the loopback relay has disconnected this in-process client, which then can no longer deliver
    /// its peer's datagrams.
    pub(super) fn has_ended(&self) -> bool {
        self.0.is_closed()
    }
}

fn encode(to: EndpointId, Datagrams { segment_size, contents, .. }: &Datagrams) -> Bytes {
    let mut frame = Vec::with_capacity(1 + HEADER_BYTES + 2 + contents.len());
    frame.put_u8(match segment_size {
        Some(_) => FrameType::ClientToRelayDatagramBatch as u8,
        None => FrameType::ClientToRelayDatagram as u8,
    });
    frame.put_slice(to.as_bytes());
    frame.put_u8(0);
    if let Some(size) = segment_size {
        frame.put_u16(size.get());
    }
    frame.put_slice(contents);
    frame.into()
}

/// Extracts the datagrams from a frame that the loopback relay has sent. Returns `None` for any other kind of
/// frame, or a truncated one.
fn decode(mut frame: Bytes) -> Option<Datagrams> {
    let kind = frame.try_get_u8().ok()?;
    let is_batch = kind == FrameType::RelayToClientDatagramBatch as u8;
    if !is_batch && kind != FrameType::RelayToClientDatagram as u8 || frame.len() < HEADER_BYTES {
        return None;
    }
    frame.advance(HEADER_BYTES);
    let segment_size = if is_batch { NonZeroU16::new(frame.try_get_u16().ok()?) } else { None };
    Some(Datagrams { ecn: None, segment_size, contents: frame })
}

/// The in-memory channel over which the loopback relay exchanges frames with a stand-in. It replaces the
/// WebSocket that a real relay client would use.
struct Frames {
    queued: mpsc::Receiver<Bytes>,
    queue: mpsc::WeakSender<Bytes>,
    send: Box<dyn Fn(Datagrams) + Send>,
}

impl Stream for Frames {
    type Item = Result<Bytes, StreamError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.queued.poll_recv(context).map(|frame| frame.map(Ok))
    }
}

impl Sink<Bytes> for Frames {
    type Error = StreamError;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, frame: Bytes) -> Result<(), StreamError> {
        if let Some(data) = frame.strip_prefix(&[FrameType::Ping as u8]) {
            let pong = [&[FrameType::Pong as u8], data].concat();
            self.queue.upgrade().and_then(|queue| queue.try_send(pong.into()).ok());
        } else if let Some(datagrams) = decode(frame) {
            (self.send)(datagrams);
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{SinkExt, StreamExt};
    use iroh::SecretKey;
    use iroh_relay::protos::relay::{ClientToRelayMsg, RelayToClientMsg, Status};
    use tokio::time::timeout;

    use super::*;
    use crate::network::outbound::Outbound;
    use crate::network::relay_mux::RelayMux;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn datagrams_and_batches_pass_between_a_stand_in_and_the_client_of_iroh() {
        let mux =
            RelayMux::start(SecretKey::from_bytes(&[1; 32]), None, Outbound::without_relays()).await.unwrap();
        let peer = SecretKey::from_bytes(&[2; 32]).public();
        let (sender, mut received) = mpsc::unbounded_channel();
        let send = move |datagrams| sender.send(datagrams).unwrap();
        let stand_in = StandIn::register(&mux.service, mux.metrics.clone(), peer, send);
        let mut client = Box::pin((mux.client)(mux.url.clone()).connect()).await.unwrap();
        for segment_size in [None, NonZeroU16::new(258)] {
            let sent = Datagrams { ecn: None, segment_size, contents: (0..=255).cycle().take(600).collect() };
            let message = ClientToRelayMsg::Datagrams { dst_endpoint_id: peer, datagrams: sent.clone() };
            client.send(message).await.unwrap();
            assert_eq!(timeout(TIMEOUT, received.recv()).await.unwrap().unwrap(), sent);

            stand_in.deliver(mux.own, &sent);
            let message = timeout(TIMEOUT, client.next()).await.unwrap().unwrap().unwrap();
            assert_eq!(message, RelayToClientMsg::Datagrams { remote_endpoint_id: peer, datagrams: sent });
        }
    }

    #[tokio::test]
    async fn a_ping_of_the_relay_is_answered_and_its_notices_are_ignored() {
        let (queue, queued) = mpsc::channel(QUEUE_MAX_COUNT);
        let send = Box::new(|datagrams: Datagrams| panic!("no datagram was sent: {datagrams:?}"));
        let mut relay =
            RelayedStream::new(Frames { queued, queue: queue.downgrade(), send }, KeyCache::new(1));
        for message in [
            RelayToClientMsg::EndpointGone(SecretKey::from_bytes(&[2; 32]).public()),
            RelayToClientMsg::Restarting { reconnect_in: TIMEOUT, try_for: TIMEOUT },
            RelayToClientMsg::Status(Status::Healthy),
            RelayToClientMsg::Pong([0; 8]),
            RelayToClientMsg::Ping(*b"12345678"),
        ] {
            relay.send(message).await.unwrap();
        }
        drop(queue);
        let answers: Vec<_> = relay.map(Result::unwrap).collect().await;
        assert_eq!(answers, [ClientToRelayMsg::Pong(*b"12345678")]);
    }
}
