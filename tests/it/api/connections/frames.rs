//! An HTTP/2 client that writes its frames by hand. Libraries send neither an invalid `:authority` nor exact
//! bursts.

use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

use crate::support::PATIENCE;

pub const DATA: u8 = 0x0;
const HEADERS: u8 = 0x1;
pub const RST_STREAM: u8 = 0x3;
const SETTINGS: u8 = 0x4;
const PING: u8 = 0x6;
const GOAWAY: u8 = 0x7;
pub const WINDOW_UPDATE: u8 = 0x8;

pub const END_STREAM: u8 = 0x1;
const ACK: u8 = 0x1;
const END_HEADERS: u8 = 0x4;

/// The window that the client grants, which no test fills.
const WINDOW_BYTES: u32 = 1 << 30;

trait Transport: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Transport for T {}

pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

pub struct Client {
    io: BufStream<Box<dyn Transport>>,
    next_stream: u32,
    /// What the node lets a new stream send.
    pub stream_window_bytes: u32,
    /// The entries that this client has put into the node's HPACK table, the oldest first. They all fit.
    table: Vec<(String, String)>,
}

/// A message with gRPC's prefix.
pub fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &u32::try_from(message.len()).unwrap().to_be_bytes()[..], message].concat()
}

impl Client {
    pub async fn connect(addr: SocketAddr) -> Self {
        let stream = TcpStream::connect(addr).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Self::over(stream).await
    }

    /// Returns once the settings and the connection window of the node have arrived.
    pub async fn over(io: impl AsyncRead + AsyncWrite + Unpin + 'static) -> Self {
        let mut client = Self {
            io: BufStream::new(Box::new(io)),
            next_stream: 1,
            stream_window_bytes: 0,
            table: Vec::new(),
        };
        client.io.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        client.send(SETTINGS, 0, 0, &[&[0, 4], &WINDOW_BYTES.to_be_bytes()[..]].concat()).await;
        client.send(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes()).await;
        let settings = client.receive().await;
        assert_eq!(settings.kind, SETTINGS);
        let window = settings.payload.chunks(6).find_map(|setting| setting.strip_prefix(&[0, 4])).unwrap();
        client.stream_window_bytes = u32::from_be_bytes(window.try_into().unwrap());
        client.send(SETTINGS, ACK, 0, &[]).await;
        while client.receive().await.kind != WINDOW_UPDATE {}
        client
    }

    /// Buffers a frame.
    pub async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let [.., a, b, c] = payload.len().to_be_bytes();
        let frame = [&[a, b, c, kind, flags], &stream.to_be_bytes()[..], payload].concat();
        self.io.write_all(&frame).await.expect("the connection is open");
    }

    pub async fn flush(&mut self) {
        self.io.flush().await.expect("the connection is open");
    }

    /// Sends what is buffered, and returns the next frame, which must not be a GOAWAY.
    pub async fn receive(&mut self) -> Frame {
        let frame = self.receive_any().await;
        assert_ne!(frame.kind, GOAWAY, "the node ends the connection: {}", frame.payload.escape_ascii());
        frame
    }

    /// Waits until the node announces that it will close the connection.
    pub async fn await_goaway(&mut self) {
        while self.receive_any().await.kind != GOAWAY {}
    }

    async fn receive_any(&mut self) -> Frame {
        self.flush().await;
        let mut head = [0; 9];
        let read = tokio::time::timeout(PATIENCE, self.io.read_exact(&mut head)).await;
        read.expect("the node answers in time").expect("the connection is open");
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.io.read_exact(&mut payload).await.unwrap();
        Frame { kind, flags, stream: u32::from_be_bytes(stream), payload }
    }

    /// Opens a stream for a POST. Like Go's client, it sends each field once and refers to it afterwards.
    pub async fn open(&mut self, authority: &str, path: &str, headers: &[(&str, &str)]) -> u32 {
        let mut block = vec![0x83, 0x86];
        for (name, value) in [(":path", path), (":authority", authority)].iter().chain(headers) {
            let entry = ((*name).to_owned(), (*value).to_owned());
            if let Some(age) = self.table.iter().rev().position(|known| *known == entry) {
                block.push(0x80 + 62 + u8::try_from(age).unwrap());
                continue;
            }
            block.push(0x40);
            for text in [name, value] {
                block.push(u8::try_from(text.len()).unwrap());
                block.extend(text.bytes());
            }
            self.table.push(entry);
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        self.send(HEADERS, END_HEADERS, stream, &block).await;
        stream
    }

    pub async fn open_grpc(&mut self, authority: &str, method: &str) -> u32 {
        let headers = [("content-type", "application/grpc"), ("te", "trailers")];
        self.open(authority, &format!("/etcdserverpb.{method}"), &headers).await
    }

    /// Reads until a stream ends, and returns its body.
    pub async fn body_of(&mut self, stream: u32) -> Vec<u8> {
        let mut body = Vec::new();
        loop {
            let frame = self.receive().await;
            if frame.stream != stream {
                continue;
            }
            assert_ne!(frame.kind, RST_STREAM, "the node resets the stream: {:?}", frame.payload);
            if frame.kind == DATA {
                body.extend(frame.payload);
            }
            if frame.flags & END_STREAM != 0 {
                return body;
            }
        }
    }

    /// Reads the key `a` by gRPC, whose value must be `found`.
    pub async fn assert_reads(&mut self, authority: &str) {
        let stream = self.open_grpc(authority, "KV/Range").await;
        self.send(DATA, END_STREAM, stream, &framed(b"\x0a\x01a")).await;
        let body = self.body_of(stream).await.escape_ascii().to_string();
        assert!(body.contains("found"), "authority '{authority}': {body}");
    }

    /// Waits for the answer to a ping.
    pub async fn ping(&mut self, number: u64) {
        self.send(PING, 0, 0, &number.to_be_bytes()).await;
        loop {
            let frame = self.receive().await;
            if (frame.kind, frame.flags) == (PING, ACK) {
                return assert_eq!(frame.payload, number.to_be_bytes());
            }
        }
    }
}
